package conclave

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// layout describes how encoding/json treats the fields of a struct. Their Index leads through
// embedded structs.
type layout struct {
	// named has the fields that are encoded, by their names in JSON.
	named map[string]reflect.StructField
	// omitted has the unexported fields and those that another one hides, unless their tag is "-".
	omitted []reflect.StructField
}

var layouts sync.Map // by type

func layoutOf(t reflect.Type) *layout {
	known, ok := layouts.Load(t)
	if !ok {
		known, _ = layouts.LoadOrStore(t, newLayout(t))
	}
	return known.(*layout)
}

func newLayout(t reflect.Type) *layout {
	var all []reflect.StructField
	fields, ranks := map[string]reflect.StructField{}, map[string]int{}
	var visit func(path []reflect.Type, index []int)
	visit = func(path []reflect.Type, index []int) {
		for field := range path[len(path)-1].Fields() {
			tag, inner := field.Tag.Get("json"), pointee(field.Type)
			tagged, _, _ := strings.Cut(tag, ",")
			isEmbedded := field.Anonymous && inner.Kind() == reflect.Struct
			field.Index = slices.Concat(index, field.Index)
			// The shallowest field gets the name, then one with a tag. After a tie, none does.
			name, rank := cmp.Or(tagged, field.Name), 2*len(path)
			if tagged == "" {
				rank++
			}
			if tag == "-" {
				continue
			} else if isEmbedded && tagged == "" && !slices.Contains(path, inner) {
				visit(append(path, inner), field.Index)
				continue
			}
			switch all = append(all, field); {
			case isEmbedded && tagged == "" || !isEmbedded && !field.IsExported():
			case ranks[name] == 0 || rank < ranks[name]:
				fields[name], ranks[name] = field, rank
			case rank == ranks[name]:
				delete(fields, name)
			}
		}
	}
	visit([]reflect.Type{t}, nil)
	for _, named := range fields {
		all = slices.DeleteFunc(all, func(field reflect.StructField) bool { return slices.Equal(field.Index, named.Index) })
	}
	return &layout{named: fields, omitted: all}
}
