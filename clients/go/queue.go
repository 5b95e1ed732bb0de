package conclave

import (
	"context"

	pb "conclave.example/conclave/conclavepb"
)

// Queue is a handle to a job queue. Each job is delivered to one worker at a time until it is done.
type Queue struct {
	scope scope
	name  string
	guard *pb.Guard
}

// Queue returns a handle to the queue with this name.
func (sc scope) Queue(name string) Queue { return Queue{scope: sc, name: name} }

// Guarded returns a handle that enqueues and completes jobs only while the guard passes. Its
// worker stops with [ErrNotHolder] once a completion fails the guard. The cluster cannot guard
// Cancel, CancelMatching, RedriveMatching, Configure, Schedule, Unschedule and the changes of a group,
// so the handle rejects them.
func (q Queue) Guarded(guard Guard) Queue {
	q.guard = guard.message()
	return q
}

// rejectGuard keeps a call that has no guard from ignoring that of the handle.
func (q Queue) rejectGuard(method string) error {
	if q.guard != nil {
		return newError(ErrInvalid, "%s cannot be guarded; use a handle without a guard", method)
	}
	return nil
}

// Cancel is short for q.Job(number).Cancel(ctx); see [JobRef.Cancel].
func (q Queue) Cancel(ctx context.Context, number uint64) (bool, error) {
	return q.Job(number).Cancel(ctx)
}

// Info returns the queue's counts and settings. Those of an unused queue are zero. Held, HaltedGroups,
// PausedGroups, RateLimitedGroups and Stopping tell why jobs do not run.
func (q Queue) Info(ctx context.Context) (*pb.QueueInfo, error) {
	if q.name == "" { // The cluster would list all queues.
		return nil, errEmptyQueue()
	}
	request := &pb.ListQueuesRequest{Queue: q.name, WithIdle: true}
	response, err := pb.NewQueueClient(q.scope.client.reading()).List(ctx, request)
	if err != nil {
		return nil, err
	} else if len(response.Queues) == 0 {
		return &pb.QueueInfo{Name: q.name}, nil
	}
	return response.Queues[0], nil
}

func errEmptyQueue() error { return newError("INVALID_NAME", "the queue's name is empty") }
