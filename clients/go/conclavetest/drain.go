package conclavetest

// A test cannot wait for delays, backoffs and pauses. So whenever no job is ready, Drain skips the wait that
// ends next. It counts the time that it has skipped, to keep the order of production: a job that snoozes
// for an hour each time runs 24 times before one with a delay of a day.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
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
	nameOf   = stepping.NameOf.(func(conclave.Queue) string)
)

const (
	// limitWait is how long a queue's limits may hold ready jobs back. Any rate per second allows one by then.
	limitWait = 2 * time.Second
	limitPoll = 20 * time.Millisecond
)

// errFinished ends a drain without an error.
var errFinished = errors.New("no job can run")

// ErrTooManyAttempts means that [Drain] has reached [MaxAttempts] while jobs were still ready.
var ErrTooManyAttempts = errors.New("conclavetest: too many attempts")

// ErrRealCluster means that [Drain] has refused a cluster whose data may matter; see [AllowRealCluster].
var ErrRealCluster = errors.New("conclavetest: Drain would use up the jobs of a real cluster, even those that are not due; " +
	"get the client from conclavetest.NewClient, or pass conclavetest.AllowRealCluster()")

// Drained tells what [Drain] has done.
type Drained struct {
	// Completed, Failed and Snoozed count attempts.
	Completed, Failed, Snoozed int
	// Errors has an error for each failed attempt, in order: the handler's own, its panic, the end of its
	// claim, or why the cluster rejected its completion. It also has [conclave.ErrResultDropped] for a result that
	// should have been kept, and ends with [conclave.ErrJobDead] for each job that is dead without having run.
	Errors []error
	// Remaining counts the jobs that could not run, other than dead ones.
	Remaining int
}

// DrainOption configures [Drain].
type DrainOption func(*drain)

// MaxAttempts limits the attempts of all jobs together, including snoozes. The default is 1,000.
func MaxAttempts(attempts int) DrainOption { return func(d *drain) { d.attemptsMax = attempts } }

// AllowRealCluster lets Drain run on any cluster. By default it needs a `conclave dev` without `--data-dir`, as
// from [Start] and [NewClient].
func AllowRealCluster() DrainOption { return func(d *drain) { d.allowsReal = true } }

type drain struct {
	Drained
	queue       conclave.Queue
	name        string // the queue's
	handler     conclave.Handler
	attemptsMax int
	allowsReal  bool
	last        stepping.Attempt
	// skippedMs is the time skipped so far, and postponedAt its value when each wait began.
	skippedMs   uint64
	postponedAt map[wait]uint64
}

// wait is the delay of a job, or else the pause of a group.
type wait struct {
	job   uint64
	group string
}

// Drain runs a queue's jobs now, one at a time, in a real worker with the client's middleware. For tasks,
// pass a [conclave.Router]. Delayed, snoozed and retrying jobs run without their wait, and so do the jobs that
// handlers add to this queue. Groups keep their order, and dead jobs stay dead. A group that is snoozed or
// paused for a limited time is resumed early. No other worker should serve the queue meanwhile.
//
// Drain returns once no job can be claimed. It leaves blocked jobs, those of a paused queue or of a group whose
// pause has no end, and those that a rate limit holds back for two seconds; see [Drained.Remaining]. Failed attempts
// are in the result, and are not an error of Drain. It fails with [ErrRealCluster] unless the server is a temporary one.
func Drain(ctx context.Context, queue conclave.Queue, handler conclave.Handler, options ...DrainOption) (Drained, error) {
	d := &drain{queue: queue, name: nameOf(queue), handler: handler, attemptsMax: 1000, postponedAt: map[wait]uint64{}}
	for _, option := range options {
		if option != nil {
			option(d)
		}
	}
	if err := d.run(ctx); err != nil && err != errFinished {
		return d.Drained, err
	}
	info, err := queue.Info(ctx)
	d.Remaining = int(info.GetReady() + info.GetDelayed() + info.GetRetrying() + info.GetBlocked() + info.GetClaimed())
	if info.GetDead() > 0 {
		err = d.recordNeverRun(ctx)
	}
	return d.Drained, err
}

// recordNeverRun reports the dead jobs that no attempt explains, such as the waiter of a cancelled batch.
func (d *drain) recordNeverRun(ctx context.Context) error {
	for job, err := range d.queue.Find(ctx, conclave.DeadOnly()) {
		if err != nil {
			return err
		} else if job.Attempts == 0 {
			d.Errors = append(d.Errors, fmt.Errorf("%w: job %d is dead without having run: %s", conclave.ErrJobDead, job.Number, job.Error))
		}
	}
	return nil
}

func (d *drain) attempts() int { return d.Completed + d.Failed + d.Snoozed }

func (d *drain) checkCluster(ctx context.Context) error {
	if d.allowsReal {
		return nil
	}
	status, err := pb.NewClusterClient(connOf(d.queue)).Status(ctx, &pb.StatusRequest{})
	if err == nil && !status.Disposable {
		return ErrRealCluster
	}
	return err
}

func (d *drain) run(ctx context.Context) error {
	err := d.checkCluster(ctx)
	for err == nil {
		err = d.step(ctx)
	}
	return err
}

// step runs one job, or skips one wait.
func (d *drain) step(ctx context.Context) error {
	info, err := d.queue.Info(ctx)
	switch {
	case err != nil:
		return err
	case info.GetSettings().GetPaused():
		return errFinished
	case info.Ready > info.RateLimitedGroups: // Each of those groups counts as one ready job.
		return d.runOne(ctx)
	}
	leftMs := map[wait]uint64{}
	for job, err := range d.queue.Find(ctx) {
		if err != nil {
			return err
		} else if canStartSoon(job) {
			return d.runOne(ctx)
		}
		addWaits(leftMs, job)
	}
	return d.skipFirst(ctx, leftMs)
}

// canStartSoon passes over a group with a slow rate, which must not end the drain of the others.
func canStartSoon(job *pb.JobInfo) bool {
	return job.Status == pb.JobInfo_READY && job.GroupInfo.GetLeftMs() <= uint64(limitWait.Milliseconds())
}

func isPostponed(job *pb.JobInfo) bool {
	return job.Status == pb.JobInfo_DELAYED || job.Status == pb.JobInfo_RETRYING
}

// addWaits records the time that is left of those waits of a job that can be skipped. A job whose group is paused
// until a resume keeps its delay, as in a paused queue.
func addWaits(leftMs map[wait]uint64, job *pb.JobInfo) {
	if group := job.GroupInfo; group.GetPaused() {
		if group.LeftMs == nil {
			return
		}
		leftMs[wait{group: group.Name}] = group.GetLeftMs()
	}
	if isPostponed(job) {
		leftMs[wait{job: job.Number}] = job.GetLeftMs()
	}
}

// skipFirst ends the wait that would end first.
func (d *drain) skipFirst(ctx context.Context, leftMs map[wait]uint64) error {
	if len(leftMs) == 0 {
		return errFinished
	}
	for w := range leftMs {
		if _, isKnown := d.postponedAt[w]; !isKnown {
			d.postponedAt[w] = d.skippedMs
		}
	}
	dueMs := func(w wait) uint64 { return d.postponedAt[w] + leftMs[w] }
	first := slices.MinFunc(slices.Collect(maps.Keys(leftMs)), func(a, b wait) int {
		return cmp.Or(cmp.Compare(dueMs(a), dueMs(b)), cmp.Compare(a.job, b.job), cmp.Compare(a.group, b.group))
	})
	d.skippedMs = max(d.skippedMs, dueMs(first))
	if first.group != "" {
		return d.resume(ctx, first.group)
	}
	return d.makeDue(ctx, first.job)
}

// resume uses the stub, since a handle with a guard rejects ResumeGroup.
func (d *drain) resume(ctx context.Context, group string) error {
	request := &pb.ConfigureGroupRequest{Queue: d.name, Group: group, Paused: new(false)}
	_, err := pb.NewQueueClient(connOf(d.queue)).ConfigureGroup(ctx, request)
	return err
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

func (d *drain) runOne(ctx context.Context) error {
	if d.attempts() >= d.attemptsMax {
		return fmt.Errorf("%w: the queue %q still has jobs after %d; does a job always snooze or enqueue another? "+
			"If not, raise MaxAttempts (the last was job %d, with the error %v)", ErrTooManyAttempts, d.name, d.attempts(), d.last.Number, d.last.Err)
	}
	for start := time.Now(); ; time.Sleep(limitPoll) {
		isLast := time.Since(start) >= limitWait
		if attempt, err := workOnce(ctx, d.queue, d.handler); attempt != nil {
			d.record(*attempt)
			return nil
		} else if err != nil || isLast {
			return cmp.Or(err, errFinished)
		}
	}
}

func (d *drain) record(attempt stepping.Attempt) {
	delete(d.postponedAt, wait{job: attempt.Number})
	delete(d.postponedAt, wait{group: attempt.Group})
	switch d.last = attempt; {
	case attempt.Err == nil:
		d.Completed++
		if attempt.Dropped != nil {
			d.Errors = append(d.Errors, attempt.Dropped)
		}
	case conclave.IsSnooze(attempt.Err):
		d.Snoozed++
	default:
		d.Failed, d.Errors = d.Failed+1, append(d.Errors, attempt.Err)
	}
}
