package conclave

import (
	"cmp"
	"fmt"
	"reflect"
	"unicode/utf8"
)

// inspectDepthMax ends a cycle that the encoder did not meet, since omitzero hid it.
const inspectDepthMax = 100_000

// inspection looks for data that encoding/json changes or drops without an error.
type inspection struct {
	// omitted names the first field that has a value and is not sent, beside others that are. Programs
	// may rely on that, so it is no error.
	omitted string
}

// visit fails if a part of value would not arrive. name is that of the innermost field.
func (in *inspection) visit(value reflect.Value, name string, depth int) error {
	if depth++; depth > inspectDepthMax {
		return fmt.Errorf("%s is nested too deeply", name)
	} else if !value.IsValid() || encodesItself(value) {
		return nil
	}
	switch value.Kind() {
	case reflect.String:
		if !utf8.ValidString(value.String()) {
			return fmt.Errorf("%s has a string that is not UTF-8; use []byte", name)
		}
	case reflect.Pointer, reflect.Interface:
		return in.visit(value.Elem(), name, depth)
	case reflect.Struct:
		return in.visitFields(value, depth)
	case reflect.Map, reflect.Slice, reflect.Array:
		return in.visitMembers(value, name, depth)
	}
	return nil
}

func (in *inspection) visitMembers(value reflect.Value, name string, depth int) error {
	isMap := value.Kind() == reflect.Map
	if !isMap && value.Type().Elem().Kind() <= reflect.Complex128 { // Booleans and numbers are exact.
		return nil
	}
	for key, member := range value.Seq2() {
		if isMap {
			if err := in.visit(key, name, depth); err != nil {
				return err
			}
		}
		if err := in.visit(member, name, depth); err != nil {
			return err
		}
	}
	return nil
}

func (in *inspection) visitFields(value reflect.Value, depth int) error {
	layout := layoutOf(value.Type())
	for _, field := range layout.omitted {
		if member, err := value.FieldByIndexErr(field.Index); err == nil && !member.IsZero() {
			if len(layout.named) == 0 {
				return fmt.Errorf("%v has no exported field, so its value would be lost", value.Type())
			}
			in.omitted = cmp.Or(in.omitted, value.Type().String()+"."+field.Name)
		}
	}
	for _, field := range layout.named {
		member, _ := value.FieldByIndexErr(field.Index) // A nil embedded pointer has no members.
		if err := in.visit(member, field.Name, depth); err != nil {
			return err
		}
	}
	return nil
}
