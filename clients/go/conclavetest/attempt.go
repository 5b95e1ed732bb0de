package conclavetest

import (
	"context"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/internal/offline"
)

var (
	newJob = offline.Job.(func(conclave.NewJob, *offline.Claim) *conclave.Job)
	run    = offline.Run.(func(context.Context, conclave.Handler, *conclave.Job) offline.Report[conclave.NewJob])
)

// State is what a worker would make of a job.
type State string

// The states after an attempt.
const (
	Done State = "done"
	// Failed jobs are retried, if they have attempts left.
	Failed  State = "failed"
	Dead    State = "dead"
	Snoozed State = "snoozed"
	// Requeued jobs are given back after [conclave.ErrWorkerStopped], whatever the handler returns. That uses no attempt.
	Requeued State = "requeued"
	// Lost means that the claim had ended, so the outcome does not count.
	Lost State = "lost"
)

// Outcome is what a worker would report after a handler has returned.
type Outcome struct {
	State State
	// Err is the handler's error, or describes its panic.
	Err error
	// Delay is that of [conclave.RetryAfter] or [conclave.Snooze], or that of [conclave.SnoozeGroup] within its range.
	Delay time.Duration
	// IsGroupSnoozed means that the state Snoozed comes from [conclave.SnoozeGroup].
	IsGroupSnoozed bool
	// Result, IsResultDropped and Next, the jobs of [conclave.Job.Then], are set only if the job is done.
	Result          []byte
	IsResultDropped bool
	Next            []conclave.NewJob
}

// Attempt is a claimed job that needs no cluster, for unit tests of handlers and middleware.
type Attempt struct {
	// Job is what the handler gets. Its Number, Token and Attempt are 1; a test may change its fields.
	// Its SetProgress before Run stands for an earlier attempt, and its Progress afterwards is the handler's.
	Job *conclave.Job

	claim offline.Claim
	end   context.CancelCauseFunc
}

// NewAttempt returns the first attempt of a job, such as one from [conclave.Task.Job]. It does not
// apply the cluster's limits, delays or timeouts.
func NewAttempt(job conclave.NewJob) *Attempt {
	a := &Attempt{}
	a.claim.Life, a.end = context.WithCancelCause(context.Background())
	a.Job = newJob(job, &a.claim)
	return a
}

// Run calls handler as a worker would, but in this goroutine and without a client's middleware. The
// handler's context ends with ctx or [Attempt.Interrupt].
func (a *Attempt) Run(ctx context.Context, handler conclave.Handler) Outcome {
	report := run(ctx, handler, a.Job)
	return Outcome{
		State: stateOf(report), Err: report.Err, Delay: report.Delay, IsGroupSnoozed: report.IsForGroup,
		Result: report.Result, IsResultDropped: report.IsResultDropped, Next: report.Next,
	}
}

func stateOf(report offline.Report[conclave.NewJob]) State {
	switch {
	case report.IsLost:
		return Lost
	case report.IsRequeued:
		return Requeued
	case report.IsSnoozed:
		return Snoozed
	case report.IsDead:
		return Dead
	case report.Err != nil:
		return Failed
	}
	return Done
}

// Interrupt ends the handler's context with a reason such as [conclave.ErrJobCancelled],
// [conclave.ErrAttemptTimedOut], [conclave.ErrSessionExpired] or [conclave.ErrWorkerStopped]. All but
// the last also end the claim. Any goroutine may call it, before or during Run; the first call counts.
func (a *Attempt) Interrupt(reason conclave.Reason) {
	a.end(&conclave.Error{Reason: reason, Message: "the test interrupted the attempt"})
}

// Heartbeats counts the calls of [conclave.Job.Heartbeat] so far.
func (a *Attempt) Heartbeats() int { return int(a.claim.Heartbeats.Load()) }
