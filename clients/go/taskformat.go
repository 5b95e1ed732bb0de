package conclave

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"unicode/utf8"
)

// TaskName returns the name of the task in the body of a [Job] or [NewJob], or "" if it is not a task.
// It parses the body, and is meant for middleware.
func TaskName(body []byte) string {
	name, _, _ := decodeTask(body)
	return name
}

// encodeArgs takes a pointer, which also finds a MarshalJSON that needs one.
func encodeArgs[Args any](args *Args) ([]byte, error) {
	encoded, err := encodeJSON(args)
	if err != nil {
		return nil, err
	} else if isNull(encoded) {
		return []byte("{}"), nil
	} else if encoded[0] != '{' {
		return nil, fmt.Errorf("%T does not encode as a JSON object", *args)
	}
	return encoded, nil
}

func encodeTask(name string, args []byte) ([]byte, error) {
	return encodeJSON(struct {
		Task string          `json:"task"`
		Args json.RawMessage `json:"args"`
	}{name, args})
}

// decodeTask returns a body's task name, and its arguments as JSON of any type but null.
func decodeTask(body []byte) (name string, args []byte, err error) {
	// A struct would also take "Task" and "ARGS", which are other keys.
	var keys map[string]json.RawMessage
	if !utf8.Valid(body) || json.Unmarshal(body, &keys) != nil || keys == nil {
		return "", nil, errors.New("its body is not a JSON object in UTF-8")
	} else if json.Unmarshal(keys["task"], &name) != nil || name == "" {
		return "", nil, errors.New(`its body has no name under "task"`)
	}
	if args = keys["args"]; args == nil || isNull(args) {
		args = []byte("{}")
	}
	return name, args, nil
}

// taskHeadBytes is how much of a body is read to learn its task. A job that has finished keeps only 100 bytes.
const taskHeadBytes = 1024

// mayBeTask reports whether the start of a body has this task's name, or ends before it shows any.
func mayBeTask(head []byte, name string) bool {
	decoder := newDecoder(head)
	token, err := decoder.Token()
	if err == nil && token != json.Delim('{') {
		return false
	}
	for err == nil {
		var value any
		if token, err = decoder.Token(); token == json.Delim('}') {
			return false
		} else if err == nil {
			err = decoder.Decode(&value)
		}
		if err == nil && token == "task" {
			return value == name
		}
	}
	return err == io.EOF || err == io.ErrUnexpectedEOF
}

// encodeResult does not panic, since that would run a finished task again.
func encodeResult[Result any](result *Result) (encoded []byte, err error) {
	if _, isNone := any(result).(*struct{}); isNone {
		return []byte("null"), nil
	}
	defer func() {
		if panicked := recover(); panicked != nil {
			encoded, err = nil, fmt.Errorf("its encoding panicked: %v", panicked)
		}
	}()
	return encodeJSON(result)
}

func decodeResult(encoded []byte, result any) error {
	if !json.Valid(encoded) { // A decoder would ignore what follows the first value.
		return errors.New("it is not JSON")
	}
	return newDecoder(encoded).Decode(result)
}

// encodeJSON leaves <, > and & readable in listings, and encodes nil slices and maps as empty ones.
func encodeJSON(value any) ([]byte, error) {
	var encoded bytes.Buffer
	encoder := json.NewEncoder(&encoded)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return nil, err
	} else if !utf8.Valid(encoded.Bytes()) {
		return nil, errors.New("a MarshalJSON method returned invalid UTF-8")
	}
	return replaceNils(bytes.TrimSuffix(encoded.Bytes(), []byte("\n")), reflect.ValueOf(value)), nil
}

// newDecoder keeps integers exact where the type is an interface, which would get a float64.
func newDecoder(encoded []byte) *json.Decoder {
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber()
	return decoder
}

func isNull(encoded []byte) bool { return string(encoded) == "null" }
