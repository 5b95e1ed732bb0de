package conclavetest

// A test cannot wait for delays and backoffs. So whenever no job is ready, Drain skips ahead to the one that
// is due next. It counts the time that it has skipped, to keep the order of production: a job that snoozes
// for an hour each time runs 24 times before one with a delay of a day.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/internal/stepping"
)

var (
	workOnce = stepping.WorkOnce.(func(context.Context, conclave.Queue, conclave.Handler) (*stepping.Attempt, error))
	connOf   = stepping.ConnOf.(func(conclave.Queue) grpc.ClientConnInterface)
)

const (
	// limitWait is how long a queue's limits may hold ready jobs back. Any rate per second allows one by then.
	limitWait = 2 * time.Second
	limitPoll = 20 * time.Millisecond
)

// errHeldBack ends a drain without an error.
var errHeldBack = errors.New("a pause or a limit holds the jobs back")

// ErrTooManyAttempts means that [Drain] has reached [MaxAttempts] while jobs were still ready.
var ErrTooManyAttempts = errors.New("conclavetest: too many attempts")

// Drained tells what [Drain] has done.
type Drained struct {
	// Completed, Failed and Snoozed count attempts.
	Completed, Failed, Snoozed int
	// Errors has an error for each failed attempt, in order: the handler's own, its panic, the end of its
	// claim, or why the cluster rejected its completion.
	Errors []error
	// Remaining counts the jobs that could not run, other than dead ones.
	Remaining int
}

// DrainOption configures [Drain].
type DrainOption func(*drain)

// MaxAttempts limits the attempts of all jobs together, including snoozes. The default is 1,000.
func MaxAttempts(attempts int) DrainOption { return func(d *drain) { d.attemptsMax = attempts } }

type drain struct {
	Drained
	queue       conclave.Queue
	handler     conclave.Handler
	attemptsMax int
	last        stepping.Attempt
	// skippedMs is the time skipped so far, and postponedAt its value when each job's wait began.
	skippedMs   uint64
	postponedAt map[uint64]uint64
}

// Drain runs a queue's jobs now, one at a time, in a real worker with the client's middleware. For tasks,
// pass a [conclave.Router]. Delayed, snoozed and retrying jobs run without their wait, and so do the jobs that
// handlers add to this queue. Groups keep their order, and dead jobs stay dead. No other worker should
// serve the queue meanwhile.
//
// Drain returns once no job can be claimed. It leaves blocked jobs, those of a paused queue, and those that
// a rate limit holds back for two seconds; see [Drained.Remaining]. Failed attempts are in the result, and are
// not an error of Drain.
func Drain(ctx context.Context, queue conclave.Queue, handler conclave.Handler, options ...DrainOption) (Drained, error) {
	d := &drain{queue: queue, handler: handler, attemptsMax: 1000, postponedAt: map[uint64]uint64{}}
	for _, option := range options {
		if option != nil {
			option(d)
		}
	}
	if err := d.run(ctx); err != nil && err != errHeldBack {
		return d.Drained, err
	}
	info, err := queue.Info(ctx)
	d.Remaining = int(info.GetReady() + info.GetDelayed() + info.GetRetrying() + info.GetBlocked() + info.GetClaimed())
	return d.Drained, err
}

func (d *drain) attempts() int { return d.Completed + d.Failed + d.Snoozed }

func (d *drain) run(ctx context.Context) error {
	for {
		if err := d.runReady(ctx); err != nil {
			return err
		}
		next, err := d.findNext(ctx)
		if next == nil {
			return err
		} else if isPostponed(next) {
			d.skippedMs = max(d.skippedMs, d.dueMs(next))
			if err := d.makeDue(ctx, next.Number); err != nil {
				return err
			}
		}
	}
}

func (d *drain) dueMs(job *pb.JobInfo) uint64 { return d.postponedAt[job.Number] + job.GetLeftMs() }

func isPostponed(job *pb.JobInfo) bool {
	return job.Status == pb.JobInfo_DELAYED || job.Status == pb.JobInfo_RETRYING
}

// findNext returns a job that has become ready by itself, or else the one that is due next, or nil.
func (d *drain) findNext(ctx context.Context) (next *pb.JobInfo, _ error) {
	for job, err := range d.queue.Find(ctx) {
		if err != nil {
			return nil, err
		} else if job.Status == pb.JobInfo_READY {
			return job, nil
		} else if !isPostponed(job) {
			continue
		}
		if _, isKnown := d.postponedAt[job.Number]; !isKnown {
			d.postponedAt[job.Number] = d.skippedMs
		}
		if next == nil || d.dueMs(job) < d.dueMs(next) {
			next = job
		}
	}
	return next, nil
}

// makeDue looks again, since the job may have died after the search, and Reschedule would revive it.
func (d *drain) makeDue(ctx context.Context, number uint64) error {
	stub := pb.NewQueueClient(connOf(d.queue))
	shown, err := stub.Show(ctx, &pb.ShowJobsRequest{Number: number, BodyBytesMax: 1})
	if slices.ContainsFunc(shown.GetJobs(), isPostponed) {
		_, err = stub.Reschedule(ctx, &pb.RescheduleJobsRequest{Numbers: []uint64{number}})
	}
	return err
}

func (d *drain) runReady(ctx context.Context) error {
	for {
		info, err := d.queue.Info(ctx)
		switch {
		case info.GetSettings().GetPaused():
			return errHeldBack
		case info.GetReady() == 0:
			return err
		case d.attempts() >= d.attemptsMax:
			return fmt.Errorf("%w: the queue %q still has jobs after %d; does a job always snooze or enqueue another? "+
				"If not, raise MaxAttempts (the last was job %d, with the error %v)", ErrTooManyAttempts, info.Name, d.attempts(), d.last.Number, d.last.Err)
		}
		if err := d.runOne(ctx); err != nil {
			return err
		}
	}
}

func (d *drain) runOne(ctx context.Context) error {
	for start := time.Now(); ; time.Sleep(limitPoll) {
		isLast := time.Since(start) >= limitWait
		if attempt, err := workOnce(ctx, d.queue, d.handler); attempt != nil {
			d.record(*attempt)
			return nil
		} else if err != nil || isLast {
			return cmp.Or(err, errHeldBack)
		}
	}
}

func (d *drain) record(attempt stepping.Attempt) {
	delete(d.postponedAt, attempt.Number)
	switch d.last = attempt; {
	case attempt.Err == nil:
		d.Completed++
	case conclave.IsSnooze(attempt.Err):
		d.Snoozed++
	default:
		d.Failed, d.Errors = d.Failed+1, append(d.Errors, attempt.Err)
	}
}
