package conclave

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	// errorBytesMax is the size of the error text that the cluster stores. It has room for
	// messageBytesMin, a place and one cause.
	errorBytesMax   = 1024
	messageBytesMin = 400
	causeBytesMax   = 256
	// chainMax ends a chain whose Unwrap methods keep making new errors.
	chainMax = 10_000
)

// errorText returns what the cluster keeps of a failed attempt: the message, the place, and a line for
// each cause of err whose text is missing. If they do not fit, the innermost causes are kept.
func errorText(message, place string, err error) string {
	causes, _ := contain(func() []string { return causesOf(err) })
	message = cut(message, errorBytesMax)
	if text := message + place + strings.Join(causeLines(message, causes), ""); len(text) <= errorBytesMax {
		return text
	}
	start, tail := cut(message, messageBytesMin), ""
	for _, line := range slices.Backward(causeLines(start, causes)) {
		if len(start)+len(place)+len(line)+len(tail) > errorBytesMax {
			break
		}
		tail = line + tail
	}
	return cut(message, errorBytesMax-len(place)-len(tail)) + place + tail
}

// causeLines omits the causes that the message or the previous line contains, as after %w.
func causeLines(message string, causes []string) (lines []string) {
	previous := ""
	for _, cause := range causes {
		if !strings.Contains(message, cause) && !strings.Contains(previous, cause) {
			lines, previous = append(lines, "\ncaused by: "+cause), cause
		}
	}
	return lines
}

func causesOf(err error) (texts []string) {
	for i, link := range chainOf(err) {
		if i > 0 {
			texts = append(texts, causeText(link))
		}
	}
	return texts
}

func causeText(cause error) (text string) {
	defer func() {
		if recover() != nil {
			text = fmt.Sprintf("a %T whose Error method panics", cause)
		}
	}()
	return strings.Clone(cut(cause.Error(), causeBytesMax)) // A slice would retain the whole text.
}

// chainOf returns err and its causes in the order of [errors.As], which would not survive a cycle.
func chainOf(err error) (chain []error) {
	seen := map[error]bool{}
	var visit func(error)
	visit = func(link error) {
		if link == nil || len(chain) == chainMax {
			return
		} else if reflect.TypeOf(link).Kind() == reflect.Pointer { // Other types may not be comparable.
			if seen[link] {
				return
			}
			seen[link] = true
		}
		chain = append(chain, link)
		for _, cause := range unwrap(link) {
			visit(cause)
		}
	}
	visit(err)
	return chain
}

func unwrap(err error) []error {
	defer ignorePanic()
	switch wrapper := err.(type) {
	case interface{ Unwrap() error }:
		return []error{wrapper.Unwrap()}
	case interface{ Unwrap() []error }:
		return wrapper.Unwrap()
	}
	return nil
}

// cut returns the start of text in at most this many bytes of UTF-8. Other text could not be sent.
func cut(text string, bytes int) string {
	if text = strings.ToValidUTF8(text, "?"); len(text) <= bytes {
		return text
	}
	for !utf8.RuneStart(text[bytes]) {
		bytes--
	}
	return text[:bytes]
}
