package conclave

// conclavetest.Drain must run jobs as a worker does, but never wait for one, and learn each outcome. So it
// gets a worker that claims one ready job and stops as soon as that has started.

import (
	"cmp"
	"context"
	"errors"

	"google.golang.org/grpc"

	"conclave.example/conclave/internal/stepping"
)

func init() {
	stepping.WorkOnce = workOnce
	stepping.ConnOf = func(q Queue) grpc.ClientConnInterface { return q.scope.client.Conn() }
	stepping.NameOf = func(q Queue) string { return q.name }
}

// workOnce returns nil if no job can be claimed.
func workOnce(ctx context.Context, q Queue, handler Handler) (*stepping.Attempt, error) {
	w, err := q.scope.newWorker(queueList{q.name}, q.guard, handler, []WorkOption{AbortOn(ctx)})
	if err != nil {
		return nil, err
	}
	reported := w.observeOneAttempt()
	jobs, err := execute(ctx, q.scope, func(r request) ([]*Job, error) {
		r.waitMs = new(uint64)
		return w.sendTake(ctx, r, 1)
	})
	if len(jobs) == 0 {
		return nil, err
	}
	attempt := &stepping.Attempt{Number: jobs[0].Number, Group: jobs[0].Group}
	if err := w.run(ctx, func() error { w.startOnly(jobs[0]); return nil }); err != nil {
		return nil, err
	}
	select {
	case attempt.Err = <-reported:
		if job := jobs[0]; attempt.Err == nil && job.isKept && job.ack().Dropped {
			cause := cmp.Or(job.resultErr, errors.New("it exceeds 64 KiB"))
			attempt.Dropped = newError(ErrResultDropped, "job %d is done, but its result was dropped: %v", job.Number, cause)
		}
	default:
		attempt.Err = newError(ErrClaimLost, "the attempt ended before its handler returned")
	}
	return attempt, nil
}

// startOnly returns once the job's handler has stopped the worker, or the job was given back.
func (w *worker) startOnly(job *Job) {
	job.queue.scope.fixed.chores.add(1)
	w.busy <- struct{}{}
	w.start(job)
	select {
	case <-w.stopped.Done():
	case <-w.unsettled.zero():
	}
}

// observeOneAttempt returns a channel that gets nil if the job was completed, and otherwise why it was not.
func (w *worker) observeOneAttempt() <-chan error {
	handler, reported := w.handler, make(chan error, 1)
	var returned error // A verdict has only its text.
	w.handler = func(ctx context.Context, job *Job) error {
		w.stop() // A running worker would wait for room in a full queue.
		returned = handler(ctx, job)
		return returned
	}
	w.onReport = func(job *Job, failure *verdict, ended error) {
		if failure != nil && returned == nil {
			returned = errors.New(failure.text) // a panic
		}
		if isClaimOver(ended) {
			returned = ended
		}
		reported <- cmp.Or(returned, ended, job.rejection)
	}
	return reported
}
