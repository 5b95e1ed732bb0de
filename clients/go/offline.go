package conclave

import (
	"context"
	"errors"
	"time"

	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/internal/offline"
)

// This file builds the jobs and grants of package conclavetest, which have no cluster.

func init() {
	offline.Job, offline.Run, offline.Grant, offline.Slot = offlineJob, offlineRun, offlineGrant, offlineSlot
}

func offlineJob(job NewJob, claim *offline.Claim) *Job {
	taken := newJob(Queue{name: job.Queue}, &pb.TakenJob{Number: 1, Token: 1, Attempt: 1}, 0)
	taken.Body, taken.Headers, taken.Group, taken.Key, taken.Batch = job.Body, job.Headers, job.Group, job.Key, job.Batch
	taken.LastAttempt, taken.EnqueuedAt = job.Attempts == 1, time.Now()
	taken.offline = claim
	return taken
}

func offlineRun(ctx context.Context, handler Handler, job *Job) offline.Report[NewJob] {
	ctx, cancel := within(ctx, job.offline.Life)
	defer cancel(nil)
	job.result, job.resultErr, job.next = nil, nil, nil
	failure, err := callOffline(ctx, handler, job)
	switch endingOf(failure, context.Cause(job.offline.Life)) {
	case endingLost:
		return offline.Report[NewJob]{Err: err, IsLost: true}
	case endingRequeued:
		return offline.Report[NewJob]{Err: err, IsRequeued: true}
	case endingFailed:
		report := offline.Report[NewJob]{Err: err, IsDead: failure.isDead, IsSnoozed: failure.isSnoozed, IsForGroup: failure.isForGroup}
		if failure.delay != nil {
			report.Delay = time.Duration(millis(failure.effectiveDelay())) * time.Millisecond
		}
		return report
	}
	ack := job.ack()
	return offline.Report[NewJob]{Result: ack.Result, IsResultDropped: ack.Dropped, Next: job.next}
}

// callOffline also returns the handler's own error, for use with [errors.Is].
func callOffline(ctx context.Context, handler Handler, job *Job) (failure *verdict, err error) {
	defer func() {
		if panicked := recover(); panicked != nil {
			failure = judgeCrash(newCrash(panicked))
			err = failure.error
		}
	}()
	err = handler(ctx, job)
	return judge(err), err
}

func (j *Job) heartbeatOffline() error {
	j.offline.Heartbeats.Add(1)
	if ended := context.Cause(j.offline.Life); errors.Is(ended, ErrSessionLost) {
		return ended
	} else if isClaimOver(ended) {
		return newError(ErrClaimLost, "the claim of job %d has ended", j.claim.Number)
	}
	return nil
}

// offlineGrant returns two views of one grant.
func offlineGrant(name string, token uint64, holder *offline.Holder) (*Lock, *Leadership) {
	g := &grant{name: name, token: token, life: holder.Life, end: holder.End, offline: holder}
	g.steppingDown, g.stepDown = context.WithCancelCause(g.life)
	holder.StepDown = func() { g.stepDown(ErrAskedToStepDown) }
	return &Lock{g}, &Leadership{g}
}

func offlineSlot(name string, index int, token uint64, holder *offline.Holder) *Slot {
	_, leadership := offlineGrant(slotName(name, index), token, holder)
	return &Slot{leadership, index}
}

func (g *grant) releaseOffline() error {
	g.giveUp()
	g.offline.IsReleased.Store(true)
	if g.isLost() {
		return context.Cause(g.life)
	}
	return nil
}

// changeOffline applies a change that needs the grant to be held.
func (g *grant) changeOffline(change func()) error {
	if ended := context.Cause(g.life); errors.Is(ended, ErrSessionLost) {
		return ended
	} else if ended != nil {
		return newError(ErrNotHolder, "token %d does not hold %q", g.token, g.name)
	}
	change()
	return nil
}
