package conclave

// Only a job that is kept has a result. An empty one must not stand in for what the handler has returned, so a caller
// says whether it wants the result, or only the end of the job.

import (
	"context"
	"strconv"

	pb "conclave.example/conclave/conclavepb"
)

// pollMs is the duration of one long poll.
const pollMs = 20_000

// Result is short for q.Job(number).Result(ctx); see [JobRef.Result].
func (q Queue) Result(ctx context.Context, number uint64) ([]byte, error) {
	return q.Job(number).Result(ctx)
}

// Result waits until the job is done and returns its result. It fails like [JobRef.Wait], or with [ErrResultDropped],
// as it does if neither the job nor its queue has a KeepResult.
func (r JobRef) Result(ctx context.Context) ([]byte, error) {
	if _, err := r.find(ctx, 1); err != nil {
		return nil, err
	}
	return r.awaitResult(ctx)
}

// Wait waits until the job is done, whether or not its result is kept. It fails with [ErrJobDead] or [ErrJobCancelled],
// or with [ErrJobNotFound] if the job is already gone; see [JobRef.Status].
func (r JobRef) Wait(ctx context.Context) error {
	_, err := r.find(ctx, 1)
	if err == nil {
		_, err = r.awaitDone(ctx)
	}
	return err
}

// find is like lookUp, but fails if the job is gone.
func (r JobRef) find(ctx context.Context, bodyBytes uint32) (*pb.JobInfo, error) {
	job, err := r.lookUp(ctx, bodyBytes)
	if job == nil && err == nil {
		return nil, r.errGone()
	}
	return job, err
}

func (r JobRef) errGone() error {
	return newError(ErrJobNotFound, "the queue %q has no job %d; a job is found only through its own queue, "+
		"and once it has finished only during its KeepResult", r.queue.name, r.number)
}

// awaitResult needs a job that was found.
func (r JobRef) awaitResult(ctx context.Context) ([]byte, error) {
	done, err := r.awaitDone(ctx)
	switch {
	case err != nil:
		return nil, err
	case done.ResultNotKept:
		return nil, newError(ErrResultDropped, "job %d is done, but its result was not kept; give the job or its queue a KeepResult, "+
			"or wait only for its end with Job(number).Wait", r.number)
	case done.ResultDropped:
		return nil, newError(ErrResultDropped, "job %d is done, but its result was too large, could not be encoded, or is gone", r.number)
	}
	return done.Result, nil
}

// awaitDone needs a job that was found, which also shows that the cluster was reachable. It outlasts outages.
func (r JobRef) awaitDone(ctx context.Context) (*pb.WaitJobResponse, error) {
	client := r.queue.scope.client
	defer client.reportLongWait(subject{kind: kindJob, name: strconv.FormatUint(r.number, 10)})()
	polling := client.polling()
	polling.isMultiplexed = true // Thousands may wait, which would take a stream each.
	for {
		response, err := pb.NewQueueClient(polling).Wait(ctx, &pb.WaitJobRequest{Number: r.number, WaitMs: pollMs})
		if err != nil {
			return nil, err
		}
		switch response.Outcome {
		case pb.WaitJobResponse_PENDING:
		case pb.WaitJobResponse_DONE:
			return response, nil
		case pb.WaitJobResponse_DEAD:
			return nil, newError(ErrJobDead, "%s", response.Error)
		case pb.WaitJobResponse_CANCELLED:
			return nil, newError(ErrJobCancelled, "job %d was cancelled", r.number)
		default:
			return nil, r.errGone()
		}
	}
}
