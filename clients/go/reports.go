package conclave

import (
	"context"
	"errors"
	"slices"

	pb "conclave.example/conclave/conclavepb"
)

// resultBytesMax is the size of the largest result that the cluster stores.
const resultBytesMax = 64 << 10

// complete acknowledges the job, with its result and the jobs that follow it.
func (j *Job) complete() (err error) {
	defer func() { j.rejection = err }()
	jobs, err := j.queue.messages(j.next...)
	if err != nil {
		return err
	} else if len(jobs) == 0 && j.queue.guard == nil {
		return j.acknowledge(j.ack())
	}
	// It may be rejected as a whole, so it is not merged, and the worker waits for its response.
	return j.completeWith(jobs, j.ack())
}

// ack has the result even if the job had no retention, since the queue's may have been set since.
func (j *Job) ack() *pb.JobResult {
	if j.resultErr != nil || len(j.result) > resultBytesMax {
		return &pb.JobResult{Claim: j.claim, Dropped: true}
	}
	return &pb.JobResult{Claim: j.claim, Result: j.result}
}

// completeWith completes the job in a request of its own, with its guard and the jobs that follow it.
func (j *Job) completeWith(jobs []*pb.NewJob, ack *pb.JobResult) error {
	ctx, traced := context.Background(), j.trace.addTo(jobs)
	return j.outcome(executeIn(ctx, j.queue.scope.fixed, laneReleases, func(r request) (*pb.FinishJobsResponse, error) {
		return sendTraced(traced, jobs, func(jobs []*pb.NewJob) (*pb.FinishJobsResponse, error) {
			finish := finishOf(ack)
			finish.Jobs, finish.Guard = jobs, j.queue.guard
			return sendFinish(ctx, r, finish)
		})
	}))
}

func hasResult(ack *pb.JobResult) bool { return len(ack.Result) > 0 || ack.Dropped }

func finishOf(acks ...*pb.JobResult) *pb.FinishJobsRequest {
	finish := &pb.FinishJobsRequest{}
	for _, ack := range acks {
		if hasResult(ack) {
			finish.Results = append(finish.Results, ack)
		} else {
			finish.Acks = append(finish.Acks, ack.Claim)
		}
	}
	return finish
}

// acknowledge completes the job along with others. Its slot is free once the ack is on its way, so
// the worker's next take does not wait for the response.
func (j *Job) acknowledge(ack *pb.JobResult) error {
	response, _, err := j.queue.scope.fixed.acks.submit(context.Background(), j.queue.name, ack, len(ack.Result), j.freeSlot)
	return j.outcome(response, err)
}

func newAckMerger(s *Session) *merger[*pb.JobResult, *pb.FinishJobsResponse] {
	send := func(ctx context.Context, r request, _ string, acks []*pb.JobResult) (*pb.FinishJobsResponse, error) {
		return sendFinish(ctx, r, finishOf(acks...))
	}
	return newMerger(s, laneReleases, send, func(ack *pb.JobResult) *pb.JobResult { return &pb.JobResult{Claim: ack.Claim} })
}

// confirmStop tells the cluster that no handler runs for a claim that has ended, which frees its place in its group and
// under its queue's concurrency. If that fails, the place is freed after the TTL. The end of a session needs no word.
func (j *Job) confirmStop() {
	if s := j.queue.scope.fixed; s.life.Err() == nil {
		_, _, _ = s.stops.submit(context.Background(), j.queue.name, j.claim, 0, j.freeSlot)
	}
}

func newStopMerger(s *Session) *merger[*pb.JobClaim, *pb.FinishJobsResponse] {
	send := func(ctx context.Context, r request, _ string, claims []*pb.JobClaim) (*pb.FinishJobsResponse, error) {
		return sendFinish(ctx, r, &pb.FinishJobsRequest{Releases: claims})
	}
	return newMerger(s, laneReleases, send, func(claim *pb.JobClaim) *pb.JobClaim { return claim })
}

func (j *Job) fail(v *verdict) error {
	if v.isForGroup {
		j.queue.scope.client.noteDelay("SnoozeGroup", *v.delay)
		return j.snoozeGroup(v.effectiveDelay())
	} else if v.isSnoozed {
		j.queue.scope.client.noteDelay("Snooze", *v.delay)
		return j.snooze(*v.delay)
	}
	nack := &pb.JobNack{Claim: j.claim, Error: v.text, Dead: v.isDead}
	if v.delay != nil {
		j.queue.scope.client.noteDelay("RetryAfter", *v.delay)
		nack.DelayMs = new(millis(*v.delay))
	}
	return j.reportUnfinished(&pb.FinishJobsRequest{Nacks: []*pb.JobNack{nack}})
}

// release requeues the job as if it had never been claimed.
func (j *Job) release() error {
	return j.reportUnfinished(&pb.FinishJobsRequest{Releases: []*pb.JobClaim{j.claim}})
}

// reportUnfinished ends the claim of a job that may run again, and saves its latest progress in the same step.
func (j *Job) reportUnfinished(finish *pb.FinishJobsRequest) error {
	finish.Progress = j.progress.forReport()
	err := j.report(context.Background(), finish)
	if finish.Progress != nil && errors.Is(err, ErrInvalid) {
		// A proxy may limit the size of requests, and the job must not stay claimed over its progress.
		j.queue.scope.client.noteRejectedProgress(err)
		finish.Progress = nil
		return j.report(context.Background(), finish)
	}
	return err
}

// report sends an update of the claim in a request of its own.
func (j *Job) report(ctx context.Context, finish *pb.FinishJobsRequest) error {
	return j.outcome(executeIn(ctx, j.queue.scope.fixed, laneReleases, func(r request) (*pb.FinishJobsResponse, error) {
		response, err := sendFinish(ctx, r, finish)
		r.client.noteDroppedProgress(response)
		return response, err
	}))
}

// outcome returns what the result of a call means for this job.
func (j *Job) outcome(response *pb.FinishJobsResponse, err error) error {
	isOwn := func(stale *pb.JobClaim) bool { return stale.Number == j.claim.Number && stale.Token == j.claim.Token }
	if slices.ContainsFunc(response.GetStale(), isOwn) {
		return newError(ErrClaimLost, "the claim of job %d has ended", j.claim.Number)
	}
	return err
}

func sendFinish(ctx context.Context, r request, finish *pb.FinishJobsRequest) (*pb.FinishJobsResponse, error) {
	if err := r.checkSupport(ctx, finish.Jobs); err != nil {
		return nil, err
	}
	finish.SessionId, finish.Number = r.session.id, r.number
	return pb.NewQueueClient(r).Finish(ctx, finish)
}
