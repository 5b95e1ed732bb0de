package conclave

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
)

// jsonFields returns the fields of a struct by the names that encoding/json gives them. Their Index
// leads through embedded structs.
func jsonFields(t reflect.Type) map[string]reflect.StructField {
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
			switch {
			case tag == "-" || !field.IsExported() && !isEmbedded:
			case isEmbedded && tagged == "":
				if !slices.Contains(path, inner) {
					visit(append(path, inner), field.Index)
				}
			case ranks[name] == 0 || rank < ranks[name]:
				fields[name], ranks[name] = field, rank
			case rank == ranks[name]:
				delete(fields, name)
			}
		}
	}
	visit([]reflect.Type{t}, nil)
	return fields
}
