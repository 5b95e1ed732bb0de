package conclave_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

// argument has one argument of any type.
type argument[T any] struct{ V T }

// isDamaged checks that only a lenient task sends the value, and that the error of another has this text.
func isDamaged[T any](t *testing.T, value T, want string) {
	t.Helper()
	task := conclave.NewTask[argument[T], none]("t", "q")
	err := errOf(task.Job(argument[T]{value}))
	is(t, err, conclave.ErrInvalid)
	contains(t, err, want, "Lenient()")
	must(task.Lenient().Job(argument[T]{value}))(t)
	is(t, errOf(task.Lenient().Strict().Job(argument[T]{value})), conclave.ErrInvalid)
}

// price encodes as something that decodes, without an error, as zero.
type price struct{ cents int }

func (p price) MarshalJSON() ([]byte, error) { return json.Marshal(map[string]int{"cents": p.cents}) }

// alwaysZero hides a cycle from the encoder.
type alwaysZero struct {
	Next *alwaysZero `json:",omitzero"`
}

func (*alwaysZero) IsZero() bool { return true }

func TestArgumentsThatWouldNotArriveAreRejected(t *testing.T) {
	type money struct {
		Currency string
		cents    int
	}
	type payment struct {
		time.Time
		Cents int
	}
	type amount struct{ *big.Int } // Its UnmarshalJSON panics.
	cycle := &alwaysZero{}
	cycle.Next = cycle
	isDamaged(t, map[string][]*letter{"a": {{To: "é"[:1]}}}, "To has a string that is not UTF-8")
	isDamaged(t, map[string]int{"\xff": 1}, "not UTF-8")
	isDamaged(t, money{"EUR", 1999}, "the field cents of")
	isDamaged(t, map[string]big.Int{"a": *big.NewInt(1)}, "of big.Int has a value")
	isDamaged(t, payment{time.Now(), 1999}, "the field Cents of")
	isDamaged(t, price{1999}, "does not decode from its own JSON")
	isDamaged(t, amount{big.NewInt(3)}, "panicked")
	isDamaged(t, new((*int)(nil)), "V has a pointer to nil")
	isDamaged(t, []*any{new(any)}, "V has a pointer to nil")
	isDamaged(t, cycle, "nested too deeply")
	isDamaged[fmt.Stringer](t, time.Nanosecond, "do not decode into their own type")
	for _, untyped := range []any{errors.New("lost"), letter{}, time.Now(), []byte{1}, map[int]int{7: 100}, []any{&letter{}}} {
		isDamaged(t, untyped, "in an interface")
	}
}

func TestArgumentsThatArriveAreAccepted(t *testing.T) {
	type day struct{ time.Time }
	type arguments struct {
		Sent    time.Time
		Day     day
		Sum     big.Int
		Address netip.Addr
		IP      net.IP
		Bytes   []byte
		ByID    map[int]int
		Plain   any
		Message *pb.Guard
		Absent  fmt.Stringer
		Patch   **int
		Items   *[]int
		Unset   struct{ hidden int }
		Skipped string `json:"-"`
		cache   int    `json:"-"`
	}
	message := &pb.Guard{Name: "db"}
	must(proto.Marshal(message))(t) // That sets its unexported fields.
	must(conclave.NewTask[arguments, none]("t", "q").Job(arguments{
		Sent: time.Now(), Day: day{time.Now()}, Sum: *big.NewInt(1), Address: netip.IPv6Loopback(),
		IP: net.IP{10, 0, 0, 1}, Bytes: []byte{0xff}, ByID: map[int]int{7: 100}, Message: message, Skipped: "\xff", cache: 1,
		Patch: new(new(0)), Items: new([]int),
		Plain: map[string]any{"a": []string{"b"}, "n": 1.5, "raw": json.RawMessage("{}"), "none": nil},
	}))(t)
}

func TestOnlyALenientTaskKeepsADamagedResult(t *testing.T) {
	task := conclave.NewTask[none, price]("t", "q")
	run := func(task conclave.Task[none, price]) conclavetest.Outcome {
		route := task.Handle(func(context.Context, *conclave.Job, none) (price, error) { return price{1999}, nil })
		return conclavetest.NewAttempt(must(task.Job(none{}))(t)).Run(t.Context(), conclave.Router(route))
	}
	equal(t, run(task).IsResultDropped, true)
	equal(t, string(run(task.Lenient()).Result), `{"cents":1999}`)
}

func TestNilIsAResult(t *testing.T) {
	task := conclave.NewTask[*none, *letter]("t", "q")
	route := task.Handle(func(context.Context, *conclave.Job, *none) (*letter, error) { return nil, nil })
	outcome := conclavetest.NewAttempt(must(task.Job(nil))(t)).Run(t.Context(), conclave.Router(route))
	equal(t, string(outcome.Result), "null")
}

func TestOnlyAnOptionalArgumentMayBeMissing(t *testing.T) {
	type Extra struct{ Embedded int }
	type arguments struct {
		*Extra
		Pointer *int
		Empty   int `json:"empty,omitempty"`
		Zero    int `json:",omitzero"`
		Items   []int
	}
	router := conclave.Router(conclave.NewTask[arguments, arguments]("t", "q").Handle(echo))
	for args, want := range map[string]conclavetest.State{`{"Items": []}`: conclavetest.Done, `{}`: conclavetest.Dead} {
		job := conclave.NewJob{Body: []byte(`{"task": "t", "args": ` + args + `}`)}
		equal(t, conclavetest.NewAttempt(job).Run(t.Context(), router).State, want)
	}
}
