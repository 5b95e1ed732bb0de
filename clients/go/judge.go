package conclave

import (
	"errors"
	"fmt"
	"reflect"
)

// judge returns what a handler's error means for its job; nil is success. The error's methods are
// the application's and may crash, so the verdict holds only text.
func judge(err error) *verdict {
	if err == nil {
		return nil
	} else if value := reflect.ValueOf(err); value.Kind() == reflect.Pointer && value.IsNil() {
		return verdict{}.saying(fmt.Sprintf("the handler returned a nil %T, which is not a nil error", err), "", nil)
	}
	message, crashed := contain(err.Error)
	if crashed != nil {
		return verdictIn(err).saying(crashed.message(), crashed.place, err)
	}
	return verdictIn(err).saying(message, "", err)
}

func judgeCrash(crashed *crash) *verdict {
	err, _ := crashed.panicked.(error)
	return verdict{}.saying(crashed.message(), crashed.place, err)
}

// saying returns the verdict with a message in the place of its error, and with the causes of err.
func (v verdict) saying(message, place string, err error) *verdict {
	v.error, v.text = errors.New(message), errorText(message, place, err)
	return &v
}

// verdictIn returns the outermost verdict in an error, or zero.
func verdictIn(err error) verdict {
	found, _ := contain(func() verdict {
		for _, link := range chainOf(err) {
			given, isVerdict := link.(*verdict)
			if custom, ok := link.(interface{ As(any) bool }); isVerdict || ok && custom.As(&given) {
				return *given
			}
		}
		return verdict{}
	})
	return found
}
