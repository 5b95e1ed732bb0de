package conclave_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

// running is a job whose handler waits for its verdict.
type running struct {
	*conclave.Job
	verdict chan<- error
}

// step runs a worker whose handlers the test ends.
func step(t *testing.T, ctx context.Context, q conclave.Queue, concurrency int) <-chan running {
	jobs := make(chan running, 100)
	work(t, ctx, q, func(ctx context.Context, job *conclave.Job) error {
		verdict := make(chan error, 1)
		jobs <- running{job, verdict}
		select {
		case err := <-verdict:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}, conclave.Concurrency(concurrency), conclave.StopTimeout(0))
	return jobs
}

func TestJobIsHeldForABatchThatGrows(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q := client.Queue(name)
	progress := func() conclave.BatchProgress { return must(client.BatchProgress(ctx, name))(t) }
	numbers := must(q.PutAll(ctx, conclave.NewJob{After: []string{name}}, conclave.NewJob{Batch: name}))(t)
	equal(t, progress(), conclave.BatchProgress{Total: 1, Waiting: 1, AwaitedBy: 1})
	equal(t, must(q.Info(ctx))(t).Held, 1)

	jobs := step(t, ctx, q, 2)
	first := receive(t, jobs)
	equal(t, first.Batch, name)
	first.SetResult([]byte("with a result"))
	first.Then(conclave.NewJob{Batch: first.Batch, Attempts: 1})
	first.verdict <- nil
	second := receive(t, jobs)
	equal(t, progress(), conclave.BatchProgress{Total: 2, Done: 1, Claimed: 1, AwaitedBy: 1})
	second.verdict <- errors.New("its only attempt")
	is(t, errOf(q.Result(ctx, second.Number)), conclave.ErrJobDead)
	equal(t, progress(), conclave.BatchProgress{Total: 2, Done: 1, Dead: 1, FirstDead: second.Number, AwaitedBy: 1})

	must(q.Cancel(ctx, second.Number))(t)
	equal(t, receive(t, jobs).Number, numbers[0])
	equal(t, progress(), conclave.BatchProgress{Finished: true, Total: 2, Done: 1, Cancelled: 1})
}

func TestWaiterMayRunAlthoughItsBatchFailed(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	parts := must(q.PutAll(ctx, slices.Repeat([]conclave.NewJob{{Batch: name, Attempts: 1}}, 6)...))(t)
	waiter := must(q.Put(ctx, conclave.NewJob{After: []string{name, name + "-empty"}, EvenIfFailed: true, AllowEmpty: true}))(t)
	must(q.Cancel(ctx, parts[0]))(t)
	jobs, broken := step(t, ctx, q, 1), errors.New("broken")
	for _, verdict := range []error{nil, broken, nil, nil, broken} {
		part := receive(t, jobs)
		equal(t, len(part.Awaited), 0)
		part.verdict <- verdict
	}
	last := receive(t, jobs)
	equal(t, last.Number, waiter)
	same(t, last.Awaited, conclave.BatchOutcome{Batch: name, Done: 3, Dead: 2, Cancelled: 1})
}

func TestRetryingJobDoesNotBlockAnUnorderedGroup(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Fair: new(true)}))
	ok(t, q.Configure(ctx, conclave.QueueOptions{Unordered: new(true)}))
	equal(t, must(q.Info(ctx))(t).Unordered, true)
	is(t, q.Configure(ctx, conclave.QueueOptions{HaltOnDead: new(true)}), conclave.ErrInvalid)
	numbers := must(q.PutAll(ctx, conclave.NewJob{Group: "g"}, conclave.NewJob{Group: "g"}))(t)
	jobs := step(t, ctx, q, 2)
	receive(t, jobs).verdict <- conclave.RetryAfter(time.Hour, errors.New("later"))
	equal(t, receive(t, jobs).Number, numbers[1])
	ok(t, q.Configure(ctx, conclave.QueueOptions{Unordered: new(false)}))
	equal(t, must(q.Info(ctx))(t).Unordered, false)
}

func TestCyclesAndConflictsChangeNothing(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	_, err := q.Put(ctx, conclave.NewJob{Batch: name, After: []string{name}})
	is(t, err, conclave.ErrDependencyCycle)
	equal(t, err.(*conclave.Error).Metadata["batch"], name)
	is(t, errOf(q.Put(ctx, conclave.NewJob{Batch: name, Key: "key"})), conclave.ErrInvalid)
	is(t, errOf(q.Put(ctx, conclave.NewJob{EvenIfFailed: true})), conclave.ErrInvalid)
	is(t, q.Configure(ctx, conclave.QueueOptions{HaltOnDead: new(true), GroupConcurrency: new(2)}), conclave.ErrInvalid)
	is(t, q.Guarded(conclave.Guard{Name: name, Token: 1}).Configure(ctx, conclave.QueueOptions{HaltOnDead: new(true)}), conclave.ErrInvalid)
	info := must(q.Info(ctx))(t)
	equal(t, info.Totals.GetPut(), 0)
	equal(t, info.Ordering.GetHaltOnDead(), false)
}

func TestDeadJobHaltsItsGroupUntilItIsReplaced(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{HaltOnDead: new(true)}))
	numbers := must(q.PutAll(ctx, conclave.NewJob{Group: "g", Key: "k", Attempts: 1}, conclave.NewJob{Group: "g"}))(t)
	jobs := step(t, ctx, q, 2)
	receive(t, jobs).verdict <- errors.New("broken")
	eventually(t, func() bool { return must(q.Info(ctx))(t).HaltedGroups == 1 })

	equal(t, must(q.Put(ctx, conclave.NewJob{Group: "g", Key: "k", Body: []byte("fixed"), Replace: true}))(t), numbers[0])
	fixed := receive(t, jobs)
	equal(t, string(fixed.Body), "fixed")
	fixed.verdict <- nil
	equal(t, receive(t, jobs).Number, numbers[1])
}

func TestScheduleReplacesAndLimitsAttempts(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q := client.Queue(name)
	number := must(q.Put(ctx, conclave.NewJob{Key: "k"}))(t)
	must(q.Schedule(ctx, conclave.Schedule{Name: name, Every: time.Second, Job: conclave.NewJob{Key: "k", Replace: true, Attempts: 7}}))(t)
	eventually(t, func() bool {
		shown := must(pb.NewQueueClient(client.Conn()).Show(ctx, &pb.ShowJobsRequest{Number: number}))(t)
		return shown.Jobs[0].Job.AttemptsMax == 7
	})
	ok(t, q.Unschedule(ctx, name))
}

func TestJobsOfBatchesAreNotMerged(t *testing.T) {
	s := newStalled(t)
	s.proxy.isMute.Store(true)
	// Each would gather behind the calls in flight if it were mergeable.
	for i := range uint64(conclave.MergedCallsMax + 1) {
		s.put(s.ctx, conclave.NewJob{Batch: s.name})
		eventually(t, func() bool { return s.info().Ready == i+1 })
	}
	for i := range uint64(conclave.MergedCallsMax + 1) {
		s.put(s.ctx, conclave.NewJob{After: []string{s.name}, AllowEmpty: true})
		eventually(t, func() bool { return s.info().Held == i+1 })
	}
	s.proxy.cut()
}

func TestLargeJobsOfABatchFitInTheirFrames(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q := client.Queue(name)
	large := conclave.NewJob{Batch: name, Body: make([]byte, 1<<20)}
	var puts []<-chan error
	for _, size := range []int{700 << 10, 1 << 20, 0, 700 << 10, 1 << 20, 0} {
		puts = append(puts, spawn(func() error { return errOf(q.Put(ctx, conclave.NewJob{Batch: name, Body: large.Body[:size]})) }))
	}
	_, err := q.PutAll(ctx, large, large, large)
	is(t, err, conclave.ErrInvalid)
	equal(t, conclave.MayHaveApplied(err), false)
	for _, put := range puts {
		ok(t, receive(t, put))
	}
	equal(t, must(client.BatchProgress(ctx, name))(t).Total, 6)
}
