package conclave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// watchClaimAfter delays the watching of a claim. Most jobs finish sooner and need no call.
	watchClaimAfter = 100 * time.Millisecond
	// retryPause is the pause after the cluster rejects a take or the jobs that follow another.
	retryPause = time.Second
	// takeMax is the cluster's limit for the jobs in one request.
	takeMax = 1000
)

// passingReasons are rejections of a take that need no change to the program or its permissions.
var passingReasons = []Reason{"TOO_MANY_WAITS", "TOO_MANY_JOBS", "NO_SPACE", "UPGRADE_UNFINISHED", "CANCELLED"}

// Handler processes a job. If it returns nil, the job is done. If it returns an error or panics, the
// job is retried after its backoff; see also [Permanent], [RetryAfter] and [Snooze].
//
// ctx ends when the claim does: the job was cancelled, its attempt timed out, or the session was
// lost. [context.Cause] tells which. A job may run more than once, so make its effects idempotent.
type Handler func(ctx context.Context, job *Job) error

// WorkOption configures [Queue.Work].
type WorkOption func(*worker)

// Concurrency runs up to this many handlers at a time. The default is one.
func Concurrency(jobs int) WorkOption { return func(w *worker) { w.concurrency = jobs } }

// HeartbeatTimeout ends a claim whose handler does not call [Job.Heartbeat] for this long, which
// detects a stuck handler. By default a claim lasts as long as the session is renewed.
func HeartbeatTimeout(d time.Duration) WorkOption { return func(w *worker) { w.heartbeat = d } }

// StopTimeout ends the handlers' contexts with [ErrWorkerStopped] this long after the worker is
// stopped. Jobs that then fail are requeued without using an attempt. By default there is no limit.
func StopTimeout(d time.Duration) WorkOption { return func(w *worker) { w.stopTimeout = &d } }

// AbortOn stops the worker when ctx ends, as if its [StopTimeout] had passed. Use it for a deadline
// that is known only at shutdown, or for a second signal.
func AbortOn(ctx context.Context) WorkOption { return func(w *worker) { w.abortOn = ctx } }

type worker struct {
	queue       Queue
	handler     Handler
	log         *slog.Logger
	concurrency int
	heartbeat   time.Duration
	stopTimeout *time.Duration
	abortOn     context.Context

	stopped  context.Context // ends when no more jobs are taken
	stop     context.CancelFunc
	fenced   atomic.Pointer[error] // the failure of the queue's guard
	handlers context.Context       // ends at the stop timeout
	busy     chan struct{}         // one item for each job that runs or is asked for
	running  sync.WaitGroup
}

// Work claims jobs and runs handler for each. When ctx ends, it stops claiming, waits for the
// running handlers and returns nil. A [Client]'s worker continues through outages in a new session;
// a [Session]'s fails with [ErrSessionLost]. Both fail if the cluster rejects them for good.
func (q Queue) Work(ctx context.Context, handler Handler, options ...WorkOption) error {
	w := &worker{queue: q, handler: handler, log: q.scope.client.config.Logger.With("queue", q.name), concurrency: 1}
	for _, option := range options {
		option(w)
	}
	if handler == nil || w.concurrency < 1 || w.heartbeat < 0 {
		return newError(ErrInvalid, "a worker needs a handler, a concurrency of at least 1, and no negative timeout")
	}
	w.stopped, w.stop = context.WithCancel(ctx)
	handlers, abort := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abort(nil)
	w.handlers, w.busy = handlers, make(chan struct{}, w.concurrency)
	if w.abortOn != nil {
		defer context.AfterFunc(w.abortOn, func() {
			w.stop()
			abort(newError(ErrWorkerStopped, "the worker was stopped"))
		})()
	}

	err := w.claimJobs()
	w.stop()
	if w.stopTimeout != nil {
		cause := newError(ErrWorkerStopped, "the worker was stopped")
		defer time.AfterFunc(*w.stopTimeout, func() { abort(cause) }).Stop()
	}
	w.running.Wait()
	if fenced := w.fenced.Load(); fenced != nil {
		return *fenced
	}
	return err
}

func (w *worker) claimJobs() error {
	for w.stopped.Err() == nil {
		free := w.reserve()
		if free == 0 {
			break
		}
		jobs, err := w.take(free)
		for range free - len(jobs) {
			<-w.busy
		}
		for _, job := range jobs {
			w.running.Go(func() {
				defer func() { <-w.busy }()
				w.process(job)
			})
		}
		if err != nil && w.stopped.Err() == nil {
			passes := slices.ContainsFunc(passingReasons, func(r Reason) bool { return errors.Is(err, r) })
			if !passes && !w.queue.scope.outlasts(err) {
				return err
			}
			w.log.Warn("conclave: cannot claim jobs; retrying", "error", err)
			sleep(w.stopped, retryPause)
		}
	}
	return nil
}

// reserve waits for a free slot and takes all that are free. It returns 0 if the worker is stopped.
func (w *worker) reserve() int {
	select {
	case w.busy <- struct{}{}:
	case <-w.stopped.Done():
		return 0
	}
	free := 1
	for ; free < takeMax && len(w.busy) < cap(w.busy); free++ {
		w.busy <- struct{}{}
	}
	return free
}

func (w *worker) take(free int) ([]*Job, error) {
	s, err := w.queue.scope.session(w.stopped)
	if err != nil {
		return nil, err
	}
	q := w.queue
	q.scope = s.scope
	call := func(ctx context.Context, r request) (jobs []*Job, err error) {
		response, err := pb.NewQueueClient(r).Take(ctx, &pb.TakeJobsRequest{
			Queue: q.name, SessionId: s.id, Number: r.number, Max: uint32(free), TimeoutMs: millis(w.heartbeat),
		})
		for _, taken := range response.GetJobs() {
			jobs = append(jobs, newJob(q, taken, w.heartbeat))
		}
		return jobs, err
	}
	return await(w.stopped, s, call, func(jobs []*Job) {
		for _, job := range jobs {
			w.note(job, job.release())
		}
	})
}

// process runs the handler and reports its outcome.
func (w *worker) process(job *Job) {
	if w.stopped.Err() != nil {
		w.note(job, job.release())
		return
	}
	ctx, cancel := within(w.handlers, job.queue.scope.fixed.life)
	defer cancel(nil)
	watching := time.AfterFunc(watchClaimAfter, func() { cancel(job.watch(ctx)) })
	// Deferred so that the job also fails if the handler ends its goroutine.
	failure := errors.New("the handler exited without returning")
	defer func() {
		if panicked := recover(); panicked != nil {
			failure = fmt.Errorf("the handler panicked: %v", panicked)
			w.log.Error("conclave: a handler panicked", "job", job.Number, "panic", panicked, "stack", string(debug.Stack()))
		}
		watching.Stop()
		w.note(job, w.conclude(job, failure, context.Cause(ctx)))
	}()
	failure = w.handler(ctx, job)
}

// conclude reports a handler's outcome. ended is why its context ended, if it did.
func (w *worker) conclude(job *Job, failure, ended error) error {
	switch {
	case ended != nil && !errors.Is(ended, ErrWorkerStopped):
		return nil // The claim is over.
	case failure != nil && ended != nil:
		return job.release()
	case failure != nil:
		return job.fail(failure)
	}
	err := w.complete(job)
	switch {
	case err == nil || errors.Is(err, ErrClaimLost) || errors.Is(err, ErrSessionLost):
		return err
	case errors.Is(err, ErrNotHolder):
		// Every further job would run, fail the guard and lose an attempt.
		w.fenced.Store(&err)
		w.stop()
		return job.release()
	}
	// A retry would be rejected in the same way, and the job must not stay claimed.
	return job.fail(err)
}

// complete completes the job, and waits for room if the jobs that follow it do not fit.
func (w *worker) complete(job *Job) error {
	err := job.complete()
	for errors.Is(err, ErrQueueFull) {
		if !sleep(w.stopped, min(retryPause, cmp.Or(w.heartbeat/3, retryPause))) {
			return job.release()
		}
		if err = job.Heartbeat(context.Background()); err == nil {
			err = job.complete()
		}
	}
	return err
}

func (w *worker) note(job *Job, err error) {
	if err != nil {
		w.log.Warn("conclave: cannot report a job's outcome; it may run again", "job", job.Number, "error", err)
	}
}
