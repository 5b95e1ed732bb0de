package conclave

import (
	"context"

	pb "conclave.example/conclave/conclavepb"
)

// Counter is a handle to a counter. A missing counter reads as 0. Each change applies once, even if
// responses are lost.
type Counter struct {
	scope    scope
	name     string
	guard    *pb.Guard
	min, max *int64
	isBound  bool
}

// Counter returns a handle to the counter with this name.
func (sc scope) Counter(name string) Counter { return Counter{scope: sc, name: name} }

// Guarded returns a handle whose changes apply only while the guard passes.
func (c Counter) Guarded(guard Guard) Counter {
	c.guard = guard.message()
	return c
}

// Within returns a handle whose Add fails with [ErrOutOfBounds] if the sum would be outside these
// inclusive bounds.
func (c Counter) Within(min, max int64) Counter {
	c.min, c.max = &min, &max
	return c
}

// Ephemeral returns a handle that, if it creates the counter, has it deleted with the session.
func (c Counter) Ephemeral() Counter {
	c.isBound = true
	return c
}

// Add adds an amount and returns the new value.
func (c Counter) Add(ctx context.Context, amount int64) (int64, error) {
	response, err := execute(ctx, c.scope, func(r request) (*pb.AddCounterResponse, error) {
		return pb.NewCounterClient(r).Add(ctx, &pb.AddCounterRequest{
			Name: c.name, SessionId: r.session.id, Number: r.number,
			Amount: amount, Min: c.min, Max: c.max, Bound: c.isBound, Guard: c.guard,
		})
	})
	return response.GetValue(), err
}

// Set sets the value.
func (c Counter) Set(ctx context.Context, value int64) error { return c.set(ctx, nil, value) }

// CompareAndSet sets the value if it is expected, and otherwise fails with [ErrNotExpected].
func (c Counter) CompareAndSet(ctx context.Context, expected, value int64) error {
	return c.set(ctx, &expected, value)
}

func (c Counter) set(ctx context.Context, expected *int64, value int64) error {
	_, err := execute(ctx, c.scope, func(r request) (*pb.SetCounterResponse, error) {
		return pb.NewCounterClient(r).Set(ctx, &pb.SetCounterRequest{
			Name: c.name, SessionId: r.session.id, Number: r.number,
			Value: value, Expected: expected, Bound: c.isBound, Guard: c.guard,
		})
	})
	return err
}

// Get returns the value. It is linearizable.
func (c Counter) Get(ctx context.Context) (int64, error) {
	response, err := pb.NewCounterClient(c.scope.client.reading()).Get(ctx, &pb.GetCounterRequest{Name: c.name})
	return response.GetValue(), err
}

// Delete deletes the counter and returns its last value.
func (c Counter) Delete(ctx context.Context) (int64, error) {
	response, err := execute(ctx, c.scope, func(r request) (*pb.DeleteCounterResponse, error) {
		return pb.NewCounterClient(r).Delete(ctx, &pb.DeleteCounterRequest{
			Name: c.name, SessionId: r.session.id, Number: r.number, Guard: c.guard,
		})
	})
	return response.GetValue(), err
}

// Wait waits until the value is at least atLeast, however briefly, and returns that value.
func (c Counter) Wait(ctx context.Context, atLeast int64) (int64, error) {
	s, err := c.scope.session(ctx)
	if err != nil {
		return 0, err
	}
	response, err := await(ctx, s, subject{kind: kindCounter, name: c.name, atLeast: atLeast}, func(ctx context.Context, r request) (*pb.WaitCounterResponse, error) {
		return pb.NewCounterClient(r).Wait(ctx, &pb.WaitCounterRequest{
			Name: c.name, SessionId: s.id, Number: r.number, AtLeast: atLeast, WaitMs: r.waitMs,
		})
	})
	return response.GetValue(), err
}
