package conclave

import (
	"context"
	"strconv"

	pb "conclave.example/conclave/conclavepb"
)

// pollMs is the duration of one long poll.
const pollMs = 20_000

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
// Cancel, CancelMatching, RedriveMatching, Configure, SetOrdering, SetUnordered, SetGroupRate, Schedule,
// Unschedule and the changes of a group, so the handle rejects them.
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

// Result waits until a job is done and returns its result, which needs [NewJob.KeepResult]. It fails
// with [ErrJobDead], [ErrJobCancelled], [ErrJobNotFound] or [ErrResultDropped].
//
// It reaches a job of any queue. For a number from outside the program, use [JobRef.Result].
func (q Queue) Result(ctx context.Context, number uint64) ([]byte, error) {
	// The first call fails if the cluster is unreachable. Later ones outlast outages.
	client := q.scope.client
	response, err := pb.NewQueueClient(client.reading()).Wait(ctx, &pb.WaitJobRequest{Number: number})
	defer client.reportLongWait(subject{kind: kindJob, name: strconv.FormatUint(number, 10)})()
	polling := client.polling()
	polling.isMultiplexed = true // Thousands may wait, which would take a stream each.
	for err == nil && response.Outcome == pb.WaitJobResponse_PENDING {
		response, err = pb.NewQueueClient(polling).Wait(ctx, &pb.WaitJobRequest{Number: number, WaitMs: pollMs})
	}
	switch {
	case err != nil:
		return nil, err
	case response.ResultDropped:
		return nil, newError(ErrResultDropped, "job %d is done, but its result was not kept", number)
	case response.Outcome == pb.WaitJobResponse_DONE:
		return response.Result, nil
	case response.Outcome == pb.WaitJobResponse_DEAD:
		return nil, newError(ErrJobDead, "%s", response.Error)
	case response.Outcome == pb.WaitJobResponse_CANCELLED:
		return nil, newError(ErrJobCancelled, "job %d was cancelled", number)
	}
	return nil, errJobNotFound(number)
}

func errJobNotFound(number uint64) error {
	return newError(ErrJobNotFound, "job %d does not exist, or has finished and is not retained", number)
}

// Cancel deletes a job, which ends the context of its handler. It reports whether the job was
// unfinished. A job that is done keeps its key and its result.
//
// It reaches a job of any queue. For a number from outside the program, use [JobRef.Cancel].
func (q Queue) Cancel(ctx context.Context, number uint64) (bool, error) {
	if err := q.rejectGuard("Cancel"); err != nil {
		return false, err
	}
	request := &pb.DeleteJobsRequest{Numbers: []uint64{number}}
	response, err := pb.NewQueueClient(q.scope.client.once()).Cancel(ctx, request)
	return len(response.GetNumbers()) > 0, err
}

// Configure atomically changes the fields that are set; either argument may be nil.
func (q Queue) Configure(ctx context.Context, settings *pb.QueueSettings, policy *pb.QueuePolicy) error {
	if err := q.rejectGuard("Configure"); err != nil {
		return err
	}
	request := &pb.SetQueuePolicyRequest{Queue: q.name, Settings: settings, Policy: policy}
	_, err := pb.NewQueueClient(q.scope.client.once()).SetPolicy(ctx, request)
	return err
}

// SetOrdering atomically changes the fields that are set. HaltOnDead and GroupConcurrency apply to
// jobs that are enqueued from now on. Conflicting settings fail with [ErrInvalid].
func (q Queue) SetOrdering(ctx context.Context, ordering *pb.QueueOrdering) error {
	if err := q.rejectGuard("SetOrdering"); err != nil {
		return err
	}
	request := &pb.SetQueuePolicyRequest{Queue: q.name, Ordering: ordering}
	_, err := pb.NewQueueClient(q.scope.client.once()).SetPolicy(ctx, request)
	return err
}

// SetUnordered makes groups serve only Fair and GroupConcurrency of [Queue.SetOrdering]: a delayed or
// retrying job blocks nothing, and priorities apply within a group. It applies to jobs that are enqueued
// from now on. A group's older, ordered jobs go before them only while they are ready. Turning it on
// fails with [ErrInvalid] under HaltOnDead.
func (q Queue) SetUnordered(ctx context.Context, unordered bool) error {
	if err := q.rejectGuard("SetUnordered"); err != nil {
		return err
	}
	_, err := pb.NewQueueClient(q.scope.client.once()).SetPolicy(ctx, &pb.SetQueuePolicyRequest{Queue: q.name, Unordered: &unordered})
	return err
}

// Info returns the queue's counts and settings. Those of an unused queue are zero. Held, HaltedGroups,
// PausedGroups and RateLimitedGroups tell why jobs do not run.
func (q Queue) Info(ctx context.Context) (*pb.QueueInfo, error) {
	if q.name == "" { // The cluster would list all queues.
		return nil, newError("INVALID_NAME", "the queue's name is empty")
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
