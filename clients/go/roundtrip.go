package conclave

// encoding/json changes or drops some data without an error: a Money{cents: 1999} arrives as 0 cents, and a time.Time
// in an `any` as a string. A task must get what was passed, so its values are searched for such data first.

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
)

// inspectDepthMax ends a cycle that the encoder did not meet, since omitzero hid it.
const inspectDepthMax = 100_000

// inspection is a position in a value that has been encoded without an error.
type inspection struct {
	// name is that of the innermost field.
	name  string
	depth int
	// isUntyped: the value is inside an interface, so the decoder will not know its type.
	isUntyped bool
}

// findDamage fails if a part of the value that pointer refers to would not arrive as it is. name stands for the whole.
func findDamage(pointer any, name string) error {
	return inspection{name: name}.visit(reflect.ValueOf(pointer).Elem())
}

func (in inspection) visit(value reflect.Value) error {
	if in.depth++; in.depth > inspectDepthMax {
		return fmt.Errorf("%s is nested too deeply", in.name)
	} else if !value.IsValid() {
		return nil
	}
	switch kind := value.Kind(); {
	case kind == reflect.Pointer && isNilReference(value.Elem()):
		return fmt.Errorf("%s has a pointer to nil, which would itself arrive as nil", in.name)
	case kind == reflect.Pointer || kind == reflect.Interface:
		in.isUntyped = in.isUntyped || kind == reflect.Interface
		return in.visit(value.Elem())
	case in.isUntyped && needsType(value):
		return fmt.Errorf("%s has a %v in an interface, where it would arrive as another type; declare its type", in.name, value.Type())
	case encodesItself(value):
		return in.visitMarshaler(value)
	case kind == reflect.String && !utf8.ValidString(value.String()):
		return fmt.Errorf("%s has a string that is not UTF-8; use []byte", in.name)
	case kind == reflect.Struct:
		return in.visitFields(value)
	case kind == reflect.Map || kind == reflect.Slice || kind == reflect.Array:
		return in.visitMembers(value)
	}
	return nil
}

// isNilReference leaves out slices and maps, which are sent as empty ones.
func isNilReference(value reflect.Value) bool {
	return (value.Kind() == reflect.Pointer || value.Kind() == reflect.Interface) && value.IsNil()
}

// needsType reports whether a value is more than JSON's strings, numbers, booleans, lists and objects.
func needsType(value reflect.Value) bool {
	switch t := value.Type(); {
	case t == reflect.TypeFor[json.RawMessage]():
		return false
	case t.Kind() == reflect.Struct || encodesItself(value):
		return true
	case t.Kind() == reflect.Map:
		return t.Key().Kind() != reflect.String
	default:
		return t.Kind() == reflect.Slice && isByte(t.Elem())
	}
}

func (in inspection) visitMembers(value reflect.Value) error {
	isMap, element := value.Kind() == reflect.Map, value.Type().Elem()
	if !isMap && element.Kind() <= reflect.Complex128 && !isMarshaler(reflect.PointerTo(element)) {
		return nil // Booleans and numbers are exact.
	}
	for key, member := range value.Seq2() {
		if isMap {
			if err := in.visit(key); err != nil {
				return err
			}
		}
		if err := in.visit(member); err != nil {
			return err
		}
	}
	return nil
}

func (in inspection) visitFields(value reflect.Value) error {
	layout := layoutOf(value.Type())
	for _, field := range layout.omitted {
		if member, err := value.FieldByIndexErr(field.Index); err == nil && !member.IsZero() && !isMessage(value.Type()) {
			return fmt.Errorf(`the field %s of %v has a value, but is not sent; export it under a name of its own, or tag it json:"-"`,
				field.Name, value.Type())
		}
	}
	for _, field := range layout.named {
		member, _ := value.FieldByIndexErr(field.Index) // A nil embedded pointer has no members.
		in.name = field.Name
		if err := in.visit(member); err != nil {
			return err
		}
	}
	return nil
}

// isMessage detects the structs of Protocol Buffers, whose unexported fields are bookkeeping.
func isMessage(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[proto.Message]())
}

// visitMarshaler trusts a type that has its own methods for both directions.
func (in inspection) visitMarshaler(value reflect.Value) error {
	t := value.Type()
	if lost := besideEmbeddedMarshaler(value); lost != "" {
		return fmt.Errorf("the field %s of %v is not sent, since the type encodes as the one that it embeds; give that field a name", lost, t)
	} else if decodesItself(t) || reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return nil
	}
	sent, arrived := jsonOf(value), reflect.New(t)
	if sent != nil && (json.Unmarshal(sent, arrived.Interface()) != nil || !bytes.Equal(jsonOf(arrived), sent)) {
		return fmt.Errorf("%s has a %v, which does not decode from its own JSON; give that type an UnmarshalJSON", in.name, t)
	}
	return nil
}

// besideEmbeddedMarshaler names a field with a value in a struct such as struct{ time.Time; Cents int }, which inherits the
// marshaler of its embedded type.
func besideEmbeddedMarshaler(value reflect.Value) (lost string) {
	if value.Kind() != reflect.Struct {
		return ""
	}
	inherits := false
	for field, member := range value.Fields() {
		if field.Anonymous && encodesItself(member) && bytes.Equal(jsonOf(member), jsonOf(value)) {
			inherits = true
		} else if field.Tag.Get("json") != "-" && !member.IsZero() {
			lost = field.Name
		}
	}
	if !inherits {
		return ""
	}
	return lost
}

// jsonOf returns nil if the value cannot be encoded on its own.
func jsonOf(value reflect.Value) []byte {
	if value.CanAddr() {
		value = value.Addr() // Its marshaler may need a pointer.
	}
	if !value.CanInterface() {
		return nil
	}
	encoded, _ := json.Marshal(value.Interface())
	return encoded
}
