package conclave

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// abortWait is how long handlers may take to return after the stop timeout.
	abortWait = 500 * time.Millisecond
	// retryPause is the pause after the cluster rejects a take, a campaign or the jobs that follow another.
	retryPause = time.Second
	// takeMax is the cluster's limit for the jobs in one request.
	takeMax = 1000
)

// Handler processes a job. If it returns nil, the job is done. If it returns an error or panics, the
// job is retried after its backoff; see also [Permanent], [RetryAfter], [Snooze] and [SnoozeGroup]. The job
// keeps the error's text, the place of a panic, and the causes that the text lacks, in up to 1,024 bytes.
//
// ctx ends when the claim does: the job was cancelled, its attempt timed out, or the session was
// lost. [context.Cause] tells which, or is [ErrClaimLost] if the reason did not arrive. A job may
// run more than once, so make its effects idempotent. ctx also ends at the worker's [StopTimeout]. Once
// it has ended, the job is not completed, whatever the handler returns. Its place in its group, or under its
// queue's concurrency, stays taken until the handler returns, for at most the TTL or 30 s.
//
// A handler that still runs 2 s after its claim has ended is logged, and another job takes its slot.
// A worker abandons up to 100 such handlers at a time, or as many as its [Concurrency].
type Handler func(ctx context.Context, job *Job) error

// WorkOption configures [Queue.Work] and [Client.Work].
type WorkOption func(*worker)

// Concurrency runs up to this many handlers at a time. The default is one.
func Concurrency(jobs int) WorkOption { return func(w *worker) { w.concurrency = jobs } }

// HeartbeatTimeout ends a claim whose handler does not call [Job.Heartbeat] for this long, which
// detects a stuck handler. By default a claim lasts as long as the session is renewed.
func HeartbeatTimeout(d time.Duration) WorkOption { return func(w *worker) { w.heartbeat = d } }

// StopTimeout ends the handlers' contexts with [ErrWorkerStopped] this long after the worker is
// stopped. Their jobs are given back without using an attempt, whatever they return. Work returns within 1.5 s of the
// timeout, whatever the handlers and the cluster do. A handler that still runs keeps its claim until
// it returns, or until the session ends. By default there is no limit.
func StopTimeout(d time.Duration) WorkOption { return func(w *worker) { w.stopTimeout = &d } }

// AbortOn stops the worker when ctx ends, as if its [StopTimeout] had passed. Use it for a deadline
// that is known only at shutdown, or for a second signal.
func AbortOn(ctx context.Context) WorkOption { return func(w *worker) { w.abortOn = ctx } }

// InOrder makes a worker for several queues take from a later one only what the earlier ones cannot supply, so the
// later ones can starve. An idle worker gets the first job that is ready in any of them.
func InOrder() WorkOption { return func(w *worker) { w.isInOrder = true } }

type worker struct {
	scope scope
	guard *pb.Guard // for the completions
	// queues changes only between takes, so that a retry sends the same list.
	queues      queueList
	isInOrder   bool
	handler     Handler
	log         *slog.Logger
	concurrency int
	heartbeat   time.Duration
	stopTimeout *time.Duration
	abortOn     context.Context
	// onReport, if set, gets the arguments of conclude after it, and before the attempt is settled.
	onReport func(job *Job, failure *verdict, ended error)

	stopped  context.Context // ends when no more jobs are taken
	stop     context.CancelFunc
	failure  atomic.Pointer[error] // why the worker stopped by itself
	handlers context.Context       // ends at the stop timeout
	overdue  context.Context       // ends abortWait later
	// busy has a slot for each job that is asked for or whose outcome is still to be sent, and
	// abandoned for each such handler.
	busy, abandoned slots
	// unsettled counts the attempts that Work waits for.
	unsettled tally
}

// Work claims jobs and runs handler for each. When ctx ends, it stops claiming, waits for the
// handlers that are not abandoned and returns nil. A [Client]'s worker continues through outages in a
// new session; a [Session]'s fails with [ErrSessionLost]. Both fail if the cluster rejects them for good.
//
// Before it returns, it gives back the jobs that it claimed and did not start, which uses no attempt. It
// waits for a take in flight for up to [Config.Timeout], unless [StopTimeout] or [AbortOn] ends that.
//
// A handler may end ctx, and close the session or the client. It must not wait for Work to return.
func (q Queue) Work(ctx context.Context, handler Handler, options ...WorkOption) error {
	return q.scope.work(ctx, queueList{q.name}, q.guard, handler, options)
}

// Work is like [Queue.Work] for 1 to 100 queues, which share one [Concurrency]. Those with ready jobs take turns,
// unless it has [InOrder], and priorities count only within a queue. [Job.Queue] tells a job's queue. Repeated
// names are dropped.
//
// It needs write permission for all of the queues.
func (sc scope) Work(ctx context.Context, queues []string, handler Handler, options ...WorkOption) error {
	list, err := newQueueList(queues)
	if err != nil {
		return err
	}
	return sc.work(ctx, list, nil, handler, options)
}

func (sc scope) work(ctx context.Context, queues queueList, guard *pb.Guard, handler Handler, options []WorkOption) error {
	w, err := sc.newWorker(queues, guard, handler, options)
	if err != nil {
		return err
	}
	return w.run(ctx, w.claimJobs)
}

func (sc scope) newWorker(queues queueList, guard *pb.Guard, handler Handler, options []WorkOption) (*worker, error) {
	w := &worker{scope: sc, guard: guard, queues: queues, handler: handler, concurrency: 1}
	w.log = sc.client.config.Logger.With("queue", strings.Join(queues, ", "))
	for _, option := range options {
		if option != nil {
			option(w)
		}
	}
	if handler == nil || w.concurrency < 1 || w.heartbeat < 0 {
		return nil, newError(ErrInvalid, "a worker needs a handler, a concurrency of at least 1, and no negative timeout")
	}
	if w.handler = sc.client.middleware.Load().wrapHandler(handler); w.handler == nil {
		return nil, newError(ErrInvalid, "a middleware returned no handler")
	}
	err := checkUnit("HeartbeatTimeout", w.heartbeat)
	if w.stopTimeout != nil {
		err = cmp.Or(err, checkUnit("StopTimeout", *w.stopTimeout))
	}
	return w, err
}

// run lets claim start jobs until it returns or ctx ends, and then waits for them.
func (w *worker) run(ctx context.Context, claim func() error) error {
	w.stopped, w.stop = context.WithCancel(ctx)
	// Handlers run concurrently, so they are not one party to a deadlock.
	handlers, abort := context.WithCancelCause(unnested{context.WithoutCancel(ctx)})
	defer abort(nil)
	w.handlers, w.overdue = handlers, delayed(handlers, abortWait)
	w.busy, w.abandoned = make(slots, w.concurrency), make(slots, max(w.concurrency, abandonedMin))
	go w.abortWhenDue(abort)

	claimed := make(chan struct{})
	go func() {
		defer close(claimed)
		defer w.stop()
		if err := claim(); err != nil {
			w.failure.CompareAndSwap(nil, &err)
		}
	}()
	<-w.stopped.Done()
	w.drain(claimed)
	if failure := w.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

// abortWhenDue ends the handlers' contexts at the stop timeout, or with the context of [AbortOn].
func (w *worker) abortWhenDue(abort context.CancelCauseFunc) {
	var timeout <-chan struct{}
	if w.stopTimeout != nil {
		timeout = delayed(w.stopped, *w.stopTimeout).Done()
	}
	select {
	case <-timeout:
	case <-cmp.Or(w.abortOn, context.Background()).Done():
	case <-w.handlers.Done():
	}
	w.stop()
	abort(newError(ErrWorkerStopped, "the worker was stopped"))
}

// drain waits until the last take has ended, which closes claimed, and until all attempts are settled.
// After the stop timeout it waits only briefly.
func (w *worker) drain(claimed <-chan struct{}) {
	client := w.scope.client
	expired, expire := context.WithCancel(context.Background())
	defer expire()
	defer context.AfterFunc(w.overdue, func() { time.AfterFunc(client.cleanupWait(), expire) })()
	// Otherwise an idle worker would wait out an outage for as long as its session lasts.
	taking, cancel := context.WithTimeout(expired, max(client.config.Timeout, cleanupWait))
	defer cancel()
	select {
	case <-claimed:
	case <-taking.Done():
		w.log.Warn("conclave: the worker stops before the cluster has confirmed the end of its take")
	}
	select {
	case <-w.unsettled.zero():
	case <-expired.Done():
	}
	if jobs := w.unsettled.add(0); jobs > 0 {
		w.log.Warn("conclave: the worker stops before the cluster has confirmed all outcomes", "jobs", jobs)
	}
}

// settle ends the worker's wait for an attempt.
func (w *worker) settle(job *Job) {
	job.freeSlot()
	w.unsettled.add(-1)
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
			w.start(job)
		}
		if err != nil && w.stopped.Err() == nil {
			if !w.scope.shouldRetry(err) {
				return err
			}
			w.log.Warn("conclave: cannot claim jobs; retrying", "error", err)
			sleep(w.stopped, retryPause)
		}
	}
	return nil
}

// reserve waits for a free slot and takes all that are free, up to takeMax. It returns 0 if the worker is stopped.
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
	s, err := w.scope.session(w.stopped)
	if err != nil {
		return nil, err
	}
	call := func(ctx context.Context, r request) ([]*Job, error) {
		jobs, err := w.sendTake(ctx, r, free)
		// A take that waits has no jobs if their claims ended before its retry. The worker takes again.
		if err == nil && len(jobs) == 0 && r.waitMs != nil {
			return nil, newError(errWaitTimedOut, "no job is ready")
		}
		return jobs, err
	}
	s.chores.add(1)
	jobs, err := await(w.stopped, s, subject{kind: kindQueue}, call)
	s.chores.add(len(jobs) - 1)
	// A job without progress comes from a cluster whose upgrade to 0.1.7 is unfinished, which would reject reports.
	if len(jobs) > 0 && jobs[0].progress.wasAbsent {
		for _, job := range jobs {
			w.note(job, job.release())
			s.chores.add(-1)
		}
		return nil, newError(ErrUpgradeUnfinished, unfinishedUpgrade)
	}
	if len(jobs) > 0 && !w.isInOrder {
		w.queues = w.queues.after(jobs[len(jobs)-1].Queue())
	}
	return jobs, err
}

func (w *worker) sendTake(ctx context.Context, r request, free int) (jobs []*Job, err error) {
	take := &pb.TakeJobsRequest{
		SessionId: r.session.id, Number: r.number, Max: uint32(free), TimeoutMs: millis(w.heartbeat), WaitMs: r.waitMs,
	}
	if len(w.queues) > 1 {
		take.Queues = w.queues
	} else {
		take.Queue = w.queues[0]
	}
	response, err := pb.NewQueueClient(r).Take(ctx, take)
	for _, taken := range response.GetJobs() {
		q := Queue{scope: r.session.scope, name: taken.Job.GetQueue(), guard: w.guard}
		jobs = append(jobs, newJob(q, taken, w.heartbeat))
	}
	return jobs, err
}

// conclude reports a handler's outcome. ended is why its context ended, if it did.
func (w *worker) conclude(job *Job, failure *verdict, ended error) error {
	switch endingOf(failure, ended) {
	case endingLost:
		job.confirmStop()
		return nil
	case endingRequeued:
		return job.release()
	case endingFailed:
		return w.fail(job, failure)
	}
	if job.resultErr != nil {
		job.logger().Error("conclave: cannot encode a task's result; the job is done without it", "error", job.resultErr)
	}
	err := w.complete(job)
	switch {
	case errors.Is(err, ErrClaimLost):
		job.confirmStop() // A completion with further jobs is rejected as a whole, and so confirms nothing.
		return err
	case err == nil || errors.Is(err, ErrSessionLost):
		return err
	case errors.Is(err, ErrNotHolder):
		// Every further job would run, fail the guard and lose an attempt.
		w.failure.Store(&err)
		w.stop()
		return job.release()
	}
	// A retry would be rejected in the same way, and the job must not stay claimed.
	return w.fail(job, judge(err))
}

// isClaimOver reports whether the cause of a handler's context also ended its claim.
func isClaimOver(ended error) bool { return ended != nil && !errors.Is(ended, ErrWorkerStopped) }

func (w *worker) fail(job *Job, failure *verdict) error {
	if !failure.isSnoozed {
		job.logger().Warn("conclave: a job failed", "attempt", job.attempt, "error", failure.error)
	}
	return job.fail(failure)
}

// complete completes the job, and waits for room if the jobs that follow it do not fit.
func (w *worker) complete(job *Job) error {
	err := job.complete()
	for errors.Is(err, ErrQueueFull) {
		if !w.awaitRoom(job) {
			return job.release()
		}
		if err = job.Heartbeat(context.Background()); err == nil {
			err = job.complete()
		}
	}
	return err
}

// awaitRoom pauses, and reports whether both the worker and the job's session go on.
func (w *worker) awaitRoom(job *Job) bool {
	ctx, cancel := within(w.stopped, job.queue.scope.fixed.life)
	defer cancel(nil)
	return sleep(ctx, min(retryPause, cmp.Or(w.heartbeat/3, retryPause)))
}

func (w *worker) note(job *Job, err error) {
	if err != nil {
		job.logger().Warn("conclave: cannot report a job's outcome; it may run again", "error", err)
	}
}
