package conclave

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/internal/offline"
)

// Job is a claimed job. Only Heartbeat and the methods for progress are safe for concurrent use.
type Job struct {
	// Number is never reused in the cluster.
	Number uint64
	// Token is the claim's fencing token, higher than those of the job's earlier claims.
	Token uint64
	// Attempt counts the job's claims, from 1.
	Attempt    uint32
	Body       []byte
	Headers    map[string]string
	Group, Key string
	// Batch is the batch that the job belongs to, if any. Jobs from [Job.Then] join it only if they
	// name it.
	Batch string
	// ScheduledFor is the run time for which a schedule enqueued the job; otherwise zero.
	ScheduledFor time.Time
	// Awaited has the outcomes of the batches in [NewJob.After], sorted by name. A batch that was
	// unknown when the job was enqueued is absent; see [NewJob.AllowEmpty].
	Awaited []BatchOutcome
	// LastAttempt means that the job is dead if this run fails. It can be true in several runs, after a
	// snooze or a stop, and a job can die without its handler. So read it only to handle an error.
	LastAttempt bool
	// Snoozes counts the job's snoozes with a delay since it was enqueued, redriven or replaced, and
	// EnqueuedAt is by the cluster's clock. It is zero if the cluster has not recorded it.
	Snoozes    uint32
	EnqueuedAt time.Time

	queue     Queue // fixed to the session of the claim
	claim     *pb.JobClaim
	attempt   uint32
	heartbeat time.Duration
	progress  *progress
	result    []byte
	resultErr error // why a task's result could not be encoded
	isKept    bool  // whether anyone can read its result
	rejection error // why the last completion failed
	next      []NewJob
	trace     traceContext // for next
	// freeSlot lets the worker take another job. Only its first call counts.
	freeSlot func()
	// offline is set only in the jobs of package conclavetest.
	offline *offline.Claim
}

func newJob(q Queue, taken *pb.TakenJob, heartbeat time.Duration) *Job {
	job := &Job{
		Number: taken.Number, Token: taken.Token, Attempt: taken.Attempt,
		Body: taken.Job.GetBody(), Headers: taken.Job.GetHeaders(), Group: taken.Job.GetGroup(), Key: taken.Job.GetKey(),
		Batch: taken.Job.GetBatch(), ScheduledFor: timeOf(taken.Job.GetScheduledMs()),
		LastAttempt: taken.LastAttempt, Snoozes: taken.Snoozes, EnqueuedAt: timeOf(taken.EnqueuedMs),
		queue: q, claim: &pb.JobClaim{Number: taken.Number, Token: taken.Token},
		attempt: taken.Attempt, heartbeat: heartbeat, isKept: taken.Job.GetResultKeptMs() > 0,
	}
	job.progress = &progress{claim: job.claim, wasAbsent: taken.Progress == nil, value: taken.GetProgress()}
	for _, it := range taken.Job.GetAwaited() {
		job.Awaited = append(job.Awaited, BatchOutcome{Batch: it.Batch, Done: it.Done, Dead: it.Dead, Cancelled: it.Cancelled})
	}
	return job
}

// Queue returns the name of the job's queue.
func (j *Job) Queue() string { return j.queue.name }

func (j *Job) logger() *slog.Logger {
	return j.queue.scope.client.config.Logger.With("queue", j.queue.name, "job", j.claim.Number)
}

// SetResult sets what [Queue.Result] returns if the handler succeeds. Above 64 KiB it is dropped.
func (j *Job) SetResult(result []byte) { j.result, j.resultErr = result, nil }

// Then adds jobs that are enqueued atomically with this job's completion, if the handler succeeds.
// They continue its trace; see [WithTraceContext].
func (j *Job) Then(jobs ...NewJob) { j.next = append(j.next, jobs...) }

// Heartbeat extends the claim by the worker's [HeartbeatTimeout], and does nothing if it has none.
// It fails with [ErrClaimLost] if the claim has ended.
func (j *Job) Heartbeat(ctx context.Context) error {
	if j.offline != nil {
		return j.heartbeatOffline()
	} else if j.heartbeat == 0 {
		return nil
	}
	extension := &pb.JobExtension{Claim: j.claim, TimeoutMs: millis(j.heartbeat)}
	return j.report(ctx, &pb.FinishJobsRequest{Extensions: []*pb.JobExtension{extension}})
}

// verdict is a handler's error that says what becomes of the job.
type verdict struct {
	error
	delay             *time.Duration
	isDead, isSnoozed bool
	// isForGroup: the snooze is that of the job's group.
	isForGroup bool
	// text is what the cluster keeps; see [judge].
	text string
}

func (v *verdict) Unwrap() error { return v.error }

// Permanent wraps a handler's error so that the job is dead at once, without retries.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return &verdict{error: err, isDead: true}
}

// RetryAfter wraps a handler's error so that the job is retried after delay instead of its backoff.
// A delay above 20 years is rejected: the backoff applies, and the job's error says so.
func RetryAfter(delay time.Duration, err error) error {
	if err == nil {
		return nil
	} else if rejection := checkDelay("RetryAfter", delay); rejection != nil {
		return fmt.Errorf("%w; the handler's error: %w", rejection, err)
	}
	return &verdict{error: err, delay: &delay}
}
