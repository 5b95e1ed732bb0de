package conclave

import (
	"context"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// outliveMax is how long a handler may run after its claim has ended before it is abandoned.
	outliveMax = 2 * time.Second
	// abandonedMin is the least limit for the abandoned handlers of a worker.
	abandonedMin = 100
)

// attempt is one run of a handler. It is settled when its outcome is reported or it is abandoned,
// which frees its slot unless the sending of its ack already has.
type attempt struct {
	worker     *worker
	job        *Job
	claim      claimID
	ctx        *checked
	cancel     context.CancelCauseFunc
	returned   chan struct{}
	isSettling atomic.Bool
}

// start runs a job in a slot that was reserved.
func (w *worker) start(job *Job) {
	s := job.queue.scope.fixed
	a := &attempt{worker: w, job: job, claim: claimID{job.Number, job.Token}, returned: make(chan struct{})}
	a.ctx, a.cancel = within(w.handlers, s.life)
	s.claims.add(a.claim, heldClaim{job.attempt, a.cancel})
	job.freeSlot = sync.OnceFunc(func() { <-w.busy })
	w.unsettled.add(1)
	go a.run()
}

// run calls the handler and reports its outcome, or gives the job back. Until it has decided, the
// job is a chore of its session.
func (a *attempt) run() {
	w, job, s := a.worker, a.job, a.job.queue.scope.fixed
	defer a.cancel(nil)
	if w.stopped.Err() != nil || a.ctx.Err() != nil {
		if s.claims.remove(a.claim) {
			w.note(job, job.release())
		} else {
			job.confirmStop()
		}
		s.chores.add(-1)
		w.settle(job)
		return
	}
	s.chores.add(-1)
	unsupervise := context.AfterFunc(a.ctx.Context, a.supervise)
	var failure *verdict
	hasReturned := false
	// Deferred so that the job also fails if the handler ends its goroutine.
	defer func() {
		if !hasReturned {
			crashed := newCrash(recover())
			if failure = judgeCrash(crashed); crashed.panicked != nil {
				job.logger().Error("conclave: a handler panicked", "panic", failure.error, "stack", string(debug.Stack()))
			}
		}
		s.claims.remove(a.claim)
		unsupervise()
		close(a.returned)
		a.report(failure)
	}()
	failure, hasReturned = judge(w.handler(a.ctx, job)), true
}

// report sends the outcome of a handler that has ended.
func (a *attempt) report(failure *verdict) {
	w, job, chores := a.worker, a.job, &a.job.queue.scope.fixed.chores
	if !a.isSettling.Swap(true) {
		defer w.settle(job)
	}
	chores.add(1)
	defer chores.add(-1)
	// A handler that was abandoned at the stop timeout still has its claim.
	ended := context.Cause(a.ctx)
	w.note(job, w.conclude(job, failure, ended))
	if w.onReport != nil {
		w.onReport(job, failure, ended)
	}
}

// ending is what a worker reports about an attempt.
type ending int

const (
	endingDone ending = iota
	endingFailed
	endingRequeued // The worker stopped the handler, so even a nil error does not show that it has finished.
	endingLost     // The claim has ended, so there is only the stop to confirm.
)

// endingOf decides from a handler's verdict and the cause of its context, each of which may be nil.
func endingOf(failure *verdict, ended error) ending {
	switch {
	case isClaimOver(ended):
		return endingLost
	case ended != nil:
		return endingRequeued
	case failure == nil:
		return endingDone
	}
	return endingFailed
}

// supervise abandons a handler that ignores the end of its context.
func (a *attempt) supervise() {
	w := a.worker
	select {
	case <-a.returned:
		return
	case <-time.After(outliveMax):
	case <-w.overdue.Done():
	}
	log := a.job.logger().With("cause", context.Cause(a.ctx))
	log.Warn("conclave: a handler still runs after its context has ended")
	if !w.abandoned.tryTake() {
		log.Error("conclave: too many handlers hang; this one keeps its slot", "limit", cap(w.abandoned))
		select {
		case w.abandoned <- struct{}{}:
		case <-a.returned:
			return
		case <-w.stopped.Done(): // No other job would take the slot.
			a.abandon()
			return
		}
	}
	a.abandon()
	<-a.returned
	<-w.abandoned
}

// abandon settles the attempt without its handler. It does not requeue the job, which could then run
// beside that handler.
func (a *attempt) abandon() {
	if !a.isSettling.Swap(true) {
		a.worker.settle(a.job)
	}
}
