package conclave

import (
	"bytes"
	"encoding"
	"encoding/json"
	"reflect"
	"strconv"
)

// replaceNils returns the compact JSON of value with an empty collection in place of each null that
// stands for a nil slice or map, since other languages reject null for a list. Editing the JSON
// instead of a copy of the value leaves marshalers, omitted fields and cycles to encoding/json.
func replaceNils(encoded []byte, value reflect.Value) []byte {
	if !value.IsValid() || !bytes.Contains(encoded, []byte("null")) || encodesItself(value) {
		return encoded
	}
	switch kind := value.Kind(); {
	case kind == reflect.Pointer || kind == reflect.Interface:
		return replaceNils(encoded, value.Elem())
	case kind == reflect.Slice && isByte(value.Type().Elem()) && value.IsNil():
		return []byte(`""`)
	case kind == reflect.Slice && value.IsNil():
		return []byte("[]")
	case kind == reflect.Map && value.IsNil():
		return []byte("{}")
	case encoded[0] == '[':
		return replaceInMembers(encoded, func(i int, _ string) reflect.Value { return value.Index(i) })
	case encoded[0] == '{':
		members := membersOf(value)
		return replaceInMembers(encoded, func(_ int, name string) reflect.Value { return members[name] })
	}
	return encoded
}

// replaceInMembers applies replaceNils to each member of a JSON array or object, and keeps their order.
func replaceInMembers(encoded []byte, valueOf func(i int, name string) reflect.Value) []byte {
	var replaced []byte
	decoder, copied := newDecoder(encoded), 0
	opening, _ := decoder.Token()
	for i := 0; decoder.More(); i++ {
		var name string
		if opening == json.Delim('{') {
			key, _ := decoder.Token()
			name, _ = key.(string)
		}
		var member json.RawMessage
		if decoder.Decode(&member) != nil {
			return encoded // It is nested too deeply for any reader.
		}
		end := int(decoder.InputOffset())
		replaced = append(replaced, encoded[copied:end-len(member)]...)
		replaced, copied = append(replaced, replaceNils(member, valueOf(i, name))...), end
	}
	return append(replaced, encoded[copied:]...)
}

// membersOf returns the values in a struct or map by their names in JSON.
func membersOf(value reflect.Value) map[string]reflect.Value {
	members := map[string]reflect.Value{}
	if value.Kind() == reflect.Struct {
		for name, field := range layoutOf(value.Type()).named {
			members[name], _ = value.FieldByIndexErr(field.Index) // A nil embedded pointer has no members.
		}
		return members
	}
	for key, member := range value.Seq2() {
		members[keyName(key)] = member
	}
	return members
}

func keyName(key reflect.Value) string {
	if key.Kind() == reflect.String {
		return string([]rune(key.String())) // As in JSON, each invalid byte becomes U+FFFD.
	} else if marshaler, ok := reflect.TypeAssert[encoding.TextMarshaler](key); ok {
		if key.Kind() == reflect.Pointer && key.IsNil() {
			return ""
		}
		text, _ := marshaler.MarshalText() // It has succeeded for the encoder.
		return string(text)
	} else if key.CanInt() {
		return strconv.FormatInt(key.Int(), 10)
	}
	return strconv.FormatUint(key.Uint(), 10)
}

func encodesItself(value reflect.Value) bool {
	return isMarshaler(value.Type()) || value.CanAddr() && isMarshaler(reflect.PointerTo(value.Type()))
}

// isByte reports whether a slice of t encodes as base64.
func isByte(t reflect.Type) bool {
	return t.Kind() == reflect.Uint8 && !isMarshaler(reflect.PointerTo(t))
}

func isMarshaler(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}
