package conclave_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"testing"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

type tagged struct{ Tags []string }

// optional encodes itself, but only where it is addressable.
type optional []int

func (*optional) MarshalJSON() ([]byte, error) { return []byte("null"), nil }

// digit is a byte whose slices are arrays.
type digit byte

func (d digit) MarshalText() ([]byte, error) { return fmt.Append(nil, byte(d)), nil }

// counted encodes as the number of its encodings.
type counted struct{ Calls []int }

func (c *counted) MarshalJSON() ([]byte, error) {
	c.Calls = append(c.Calls, 0)
	return json.Marshal(len(c.Calls))
}

// encodesAs checks value as an argument and as a result.
func encodesAs(t *testing.T, value any, want string) {
	t.Helper()
	task := conclave.NewTask[map[string]any, any]("t", "q").Lenient()
	job := must(task.Job(map[string]any{"v": value}))(t)
	equal(t, string(job.Body), `{"task":"t","args":{"v":`+want+`}}`)
	equal(t, string(outcomeOf(t, value).Result), want)
}

func outcomeOf(t *testing.T, result any) conclavetest.Outcome {
	task := conclave.NewTask[none, any]("t", "q").Lenient()
	route := task.Handle(func(context.Context, *conclave.Job, none) (any, error) { return result, nil })
	return conclavetest.NewAttempt(must(task.Job(none{}))(t)).Run(t.Context(), conclave.Router(route))
}

func TestNilSlicesAndMapsEncodeAsEmpty(t *testing.T) {
	encodesAs(t, []string(nil), `[]`)
	encodesAs(t, map[string]int(nil), `{}`)
	encodesAs(t, []byte(nil), `""`)
	encodesAs(t, []digit(nil), `[]`)
	encodesAs(t, new([]int), `[]`)
	encodesAs(t, [2][]int{nil, {1}}, `[[],[1]]`)
	encodesAs(t, []any{nil, "null", []byte{0x9e, 0xe9, 0x65}, &tagged{}, uint64(1<<64 - 1)}, `[null,"null","null",{"Tags":[]},18446744073709551615]`)
	encodesAs(t, map[string][]int{`<"`: nil, "b": {1}}, `{"<\"":[],"b":[1]}`)
	encodesAs(t, map[int]any{10: nil, 9: tagged{}}, `{"10":null,"9":{"Tags":[]}}`)
	encodesAs(t, map[netip.Addr][]int{netip.IPv6Loopback(): nil}, `{"::1":[]}`)
	encodesAs(t, struct{ *tagged }{&tagged{}}, `{"Tags":[]}`)
	encodesAs(t, struct {
		tagged `json:"z"`
		A      map[string]int `json:"a"`
	}{}, `{"z":{"Tags":[]},"a":{}}`)
}

func TestEncodingOfOtherValuesIsUnchanged(t *testing.T) {
	encodesAs(t, (*[]int)(nil), `null`)
	encodesAs(t, struct{ *tagged }{}, `{}`)
	encodesAs(t, []any{json.RawMessage(nil), json.RawMessage(`[null]`), new(optional), optional(nil)}, `[null,[null],null,[]]`)
	encodesAs(t, []optional{nil}, `[null]`)
	encodesAs(t, struct {
		tagged
		Tags  *int
		Empty []int  `json:",omitempty"`
		Zero  []int  `json:",omitzero"`
		Inner tagged `json:",omitzero"`
	}{}, `{"Tags":null}`)

	given := &struct {
		Count counted
		List  []tagged
		Map   map[string][]int
	}{List: []tagged{{}}, Map: map[string][]int{"a": nil}}
	equal(t, string(outcomeOf(t, given).Result), `{"Count":1,"List":[{"Tags":[]}],"Map":{"a":[]}}`)
	equal(t, len(given.Count.Calls) == 1 && given.List[0].Tags == nil && given.Map["a"] == nil, true)
}

func TestEncodingOfACycleFails(t *testing.T) {
	cycle := map[string]any{"list": []int(nil)}
	cycle["self"] = cycle
	is(t, errOf(conclave.NewTask[any, none]("t", "q").Job(cycle)), conclave.ErrInvalid)
	equal(t, outcomeOf(t, cycle).IsResultDropped, true)
}
