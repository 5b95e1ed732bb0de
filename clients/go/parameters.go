package conclave

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// errUnknownArgument matches the error for an argument that a newer release of the task may have.
var errUnknownArgument = errors.New("unknown argument")

// parameters has the named arguments of a task, or is nil if the names are not fixed. Left to itself, encoding/json
// would accept a name in any case, take null for any type, and make a missing argument zero.
type parameters map[string]*parameter

type parameter struct {
	reflect.Type
	isOptional bool
}

func parametersOf(args reflect.Type) parameters {
	if args = pointee(args); args.Kind() != reflect.Struct || decodesItself(args) {
		return nil
	}
	p := parameters{}
	for name, field := range layoutOf(args).named {
		p[name] = &parameter{field.Type, isOptional(args, field)}
	}
	return p
}

// isOptional reports whether a field is a pointer, or may be left out by the encoder.
func isOptional(args reflect.Type, field reflect.StructField) bool {
	for depth := range field.Index {
		if args.FieldByIndex(field.Index[:depth+1]).Type.Kind() == reflect.Pointer { // It may be embedded in one.
			return true
		}
	}
	options := strings.Split(field.Tag.Get("json"), ",")[1:]
	return slices.Contains(options, "omitempty") || slices.Contains(options, "omitzero")
}

// decode fills args from a valid JSON value. Only top-level names must be known, as in the other clients.
func (p parameters) decode(encoded []byte, args any) error {
	var given map[string]json.RawMessage
	if json.Unmarshal(encoded, &given) != nil {
		return errors.New(`"args" is not a JSON object`)
	} else if err := p.check(given); err != nil {
		return err
	}
	return newDecoder(encoded).Decode(args)
}

func (p parameters) check(given map[string]json.RawMessage) error {
	if p == nil {
		return nil
	}
	names := slices.Sorted(maps.Keys(given))
	// Unknown names come first, since the release that knows them may also accept the other arguments.
	for _, name := range names {
		if p[name] == nil {
			return fmt.Errorf("%w %.100q; the arguments are %q", errUnknownArgument, name, slices.Sorted(maps.Keys(p)))
		}
	}
	for _, name := range names {
		if wanted := p[name].Type; isNull(given[name]) && !holdsNull(wanted) {
			return fmt.Errorf("argument %q is null, but its type is %v", name, wanted)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p)) {
		if given[name] == nil && !p[name].isOptional {
			return fmt.Errorf("argument %q is missing; if it is optional, make its field a pointer, or add omitzero to its tag", name)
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
