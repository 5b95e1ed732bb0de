package conclave_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

// drains checks the counts of completed, failed and snoozed attempts, and of the jobs that are left.
func drains(t *testing.T, ctx context.Context, q conclave.Queue, handler conclave.Handler, want ...int) []error {
	t.Helper()
	d := must(conclavetest.Drain(ctx, q, handler))(t)
	same(t, []int{d.Completed, d.Failed, d.Snoozed, d.Remaining}, want...)
	return d.Errors
}

func succeed(context.Context, *conclave.Job) error { return nil }

func TestDrainSkipsDelaysAndKeepsTheOrder(t *testing.T) {
	ctx, name := begin(t)
	q, busy, order := shared.Client(t).Queue(name), errors.New("busy"), ""
	putMany(t, ctx, q,
		conclave.NewJob{Body: []byte("a"), Group: "g", Delay: 3 * time.Hour},
		conclave.NewJob{Body: []byte("b"), Group: "g", Delay: time.Hour},
		conclave.NewJob{Body: []byte("c"), Delay: 2 * time.Hour},
	)
	failures := drains(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		switch order += string(job.Body); order {
		case "c", "cc": // The second snooze ends after the delay of "a".
			return conclave.Snooze(40 * time.Minute)
		case "cca":
			return conclave.RetryAfter(time.Hour, busy)
		case "ccacab":
			job.Then(conclave.NewJob{Body: []byte("d"), Delay: time.Hour})
		}
		return nil
	}, 4, 1, 2, 0)
	equal(t, order, "ccacabd")
	is(t, failures[0], busy)
}

func TestDrainLeavesDeadAndBlockedJobs(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	putMany(t, ctx, q, conclave.NewJob{Batch: name, Attempts: 3}, conclave.NewJob{After: []string{name}, Delay: time.Hour})
	contains(t, drains(t, ctx, q, func(context.Context, *conclave.Job) error { panic("boom") }, 0, 3, 0, 1), "boom")
	drains(t, ctx, q, succeed, 0, 0, 0, 1)
}

func TestDrainSparesJobsThatEndedAfterItsSearch(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q := client.Queue(name)
	numbers := putMany(t, ctx, q, conclave.NewJob{}, conclave.NewJob{Delay: time.Hour}, conclave.NewJob{Delay: time.Hour})
	drains(t, ctx, q, func(ctx context.Context, job *conclave.Job) error {
		if job.Number == numbers[0] {
			return errOf(pb.NewQueueClient(client.Conn()).Reschedule(ctx, &pb.RescheduleJobsRequest{Numbers: numbers[1:]}))
		} else if job.Number == numbers[1] {
			return conclave.Permanent(errors.New("dead"))
		}
		return nil
	}, 2, 1, 0, 0)
}

func TestDrainWaitsForAShortRateLimit(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Rate: new(5)}))
	putMany(t, ctx, q, conclave.NewJob{}, conclave.NewJob{}, conclave.NewJob{Delay: time.Hour})
	drains(t, ctx, q, succeed, 3, 0, 0, 0)
}

func TestDrainDoesNotWaitForAPauseOrALongRateLimit(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	drains(t, ctx, q, succeed, 0, 0, 0, 0)
	putMany(t, ctx, q, conclave.NewJob{}, conclave.NewJob{Delay: time.Hour})
	ok(t, q.Configure(ctx, conclave.QueueOptions{Paused: new(true)}))
	drains(t, ctx, q, succeed, 0, 0, 0, 2)
	equal(t, must(q.Info(ctx))(t).Delayed, 1)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Paused: new(false), Rate: new(1), RatePeriod: new(time.Hour)}))
	drains(t, ctx, q, succeed, 1, 0, 0, 1)
}

func TestDrainGivesUpOnEndlessJobs(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{MaxJobs: new(2)}))
	put(t, ctx, q, "")
	enqueue := func(jobs int) conclave.Handler {
		return func(_ context.Context, job *conclave.Job) error {
			job.Then(make([]conclave.NewJob, jobs)...)
			return nil
		}
	}
	for want, handler := range map[[3]int]conclave.Handler{
		{3, 0, 0}: enqueue(1),
		{0, 3, 0}: enqueue(3), // They never fit.
		{0, 0, 3}: func(context.Context, *conclave.Job) error { return conclave.Snooze(time.Hour) },
	} {
		d, err := conclavetest.Drain(ctx, q, handler, conclavetest.MaxAttempts(3))
		is(t, err, conclavetest.ErrTooManyAttempts)
		equal(t, [3]int{d.Completed, d.Failed, d.Snoozed}, want)
	}
	must(conclavetest.Drain(ctx, q, succeed, conclavetest.MaxAttempts(1)))(t)
}

func TestDrainEndsAHandlerWithItsClaimOrItsContext(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	putMany(t, ctx, q, conclave.NewJob{Attempts: 1, AttemptTimeout: 100 * time.Millisecond})
	drains(t, ctx, q, func(context.Context, *conclave.Job) error { <-ctx.Done(); return nil }, 0, 1, 0, 0)

	put(t, ctx, q, "")
	draining, stop := context.WithCancel(ctx)
	is(t, errOf(conclavetest.Drain(draining, q, func(ctx context.Context, _ *conclave.Job) error {
		stop()
		<-ctx.Done()
		return ctx.Err()
	})), context.Canceled)
}

func TestDrainRefusesARealCluster(t *testing.T) {
	ctx, name := begin(t)
	client, g := gated(t)
	g.status.Store(&pb.StatusResponse{Version: "0.2.0", ApplyVersion: 11})
	q := client.Queue(name)
	put(t, ctx, q, "")
	is(t, errOf(conclavetest.Drain(ctx, q, succeed)), conclavetest.ErrRealCluster)
	equal(t, must(conclavetest.Drain(ctx, q, succeed, conclavetest.AllowRealCluster()))(t).Completed, 1)
}

func TestClusterOfATestIgnoresTheNamespace(t *testing.T) {
	t.Setenv("CONCLAVE_NAMESPACE", "shop/")
	shared.Client(t)
}

func TestDrainReportsADroppedResultAndADeadWaiter(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	member := must(q.Put(ctx, conclave.NewJob{Batch: name}))(t)
	putMany(t, ctx, q, conclave.NewJob{After: []string{name}}, conclave.NewJob{KeepResult: time.Hour}, conclave.NewJob{})
	must(q.Cancel(ctx, member))(t)
	failures := drains(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		job.SetResult(make([]byte, 1<<17))
		return nil
	}, 2, 0, 0, 0)
	if len(failures) != 2 {
		t.Fatalf("got %v, want two errors", failures)
	}
	is(t, failures[0], conclave.ErrResultDropped)
	is(t, failures[1], conclave.ErrJobDead)
}
