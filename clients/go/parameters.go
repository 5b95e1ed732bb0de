package conclave

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// parameters holds the type of each named argument of a task, or is nil if the names are not fixed.
// Left to itself, encoding/json would accept a name in any case, and null for any type.
type parameters map[string]reflect.Type

func parametersOf(args reflect.Type) parameters {
	if args = pointee(args); args.Kind() != reflect.Struct || decodesItself(args) {
		return nil
	}
	p, seen := parameters{}, map[reflect.Type]bool{args: true}
	// Breadth first, since a field hides those of embedded structs.
	for structs := []reflect.Type{args}; len(structs) > 0; structs = structs[1:] {
		for field := range structs[0].Fields() {
			tag, inner := field.Tag.Get("json"), pointee(field.Type)
			name, _, _ := strings.Cut(tag, ",")
			isEmbedded := field.Anonymous && inner.Kind() == reflect.Struct
			switch {
			case tag == "-" || !field.IsExported() && !isEmbedded:
			case isEmbedded && name == "":
				if !seen[inner] {
					structs, seen[inner] = append(structs, inner), true
				}
			case p[cmp.Or(name, field.Name)] == nil:
				p[cmp.Or(name, field.Name)] = field.Type
			}
		}
	}
	return p
}

// decode fills args from a valid JSON value.
func (p parameters) decode(encoded []byte, args any) error {
	var given map[string]json.RawMessage
	if json.Unmarshal(encoded, &given) != nil {
		return errors.New(`"args" is not a JSON object`)
	} else if err := p.check(given); err != nil {
		return err
	}
	decoder := newDecoder(encoded)
	decoder.DisallowUnknownFields()
	return decoder.Decode(args)
}

func (p parameters) check(given map[string]json.RawMessage) error {
	if p == nil {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		if wanted := p[name]; wanted == nil {
			return fmt.Errorf("unknown argument %.100q; the arguments are %q", name, slices.Sorted(maps.Keys(p)))
		} else if isNull(given[name]) && !holdsNull(wanted) {
			return fmt.Errorf("argument %q is null, but its type is %v", name, wanted)
		}
	}
	return nil
}

func holdsObject(t reflect.Type) bool {
	t = pointee(t)
	return t.Kind() == reflect.Struct || t.Kind() == reflect.Map || t == reflect.TypeFor[any]() || decodesItself(t)
}

func holdsNull(t reflect.Type) bool {
	return slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Map, reflect.Slice, reflect.Interface}, t.Kind()) || decodesItself(t)
}

func decodesItself(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]())
}

func pointee(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}
