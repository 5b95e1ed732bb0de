package conclave_test

import (
	"context"
	"sync/atomic"
	"testing"

	"conclave.example/conclave"
)

func TestStoppedHandlerGivesItsJobBackEvenIfItReturnsNil(t *testing.T) {
	ctx, name := begin(t)
	q, started := shared.Client(t).Queue(name), make(chan struct{})
	number := put(t, ctx, q, "")
	stop := work(t, ctx, q, func(ctx context.Context, _ *conclave.Job) error {
		close(started)
		<-ctx.Done()
		return nil
	}, conclave.StopTimeout(0))
	receive(t, started)
	ok(t, stop())
	equal(t, awaitStatus(t, ctx, q.Job(number), conclave.JobReady).Attempts, 0)
}

func TestWorkerConfirmsAStopWhenItsHandlerHasReturned(t *testing.T) {
	ctx, name := begin(t)
	q, contexts, proceed := shared.Client(t).Queue(name), make(chan context.Context), make(chan struct{})
	number := must(q.Put(ctx, conclave.NewJob{Group: "g"}))(t)
	stop := work(t, ctx, q, func(ctx context.Context, _ *conclave.Job) error {
		contexts <- ctx
		<-proceed
		return nil
	})
	running := receive(t, contexts)
	must(q.Cancel(ctx, number))(t)
	receive(t, running.Done())
	equal(t, must(q.Info(ctx))(t).Stopping, 1)
	close(proceed)
	ok(t, stop())
	equal(t, must(q.Info(ctx))(t).Stopping, 0)
}

func TestRejectedCompletionIsFollowedByAConfirmation(t *testing.T) {
	ctx, name := begin(t)
	client, _ := gated(t) // It gets no events.
	q := client.Queue(name)
	must(q.Put(ctx, conclave.NewJob{Group: "g"}))(t)
	drains(t, ctx, q, func(ctx context.Context, job *conclave.Job) error {
		job.Then(conclave.NewJob{})
		return errOf(q.Cancel(ctx, job.Number))
	}, 0, 1, 0, 0)
	equal(t, must(q.Info(ctx))(t).Stopping, 0)
}

func TestForcedLockStaysBlockedUntilItsBlockHasEnded(t *testing.T) {
	ctx, name := begin(t)
	client, successor := shared.Client(t), shared.Client(t)
	is(t, client.WithLock(ctx, name, func(held context.Context, _ *conclave.Lock) error {
		ok(t, successor.ForceRelease(ctx, name, 0, "maintenance"))
		receive(t, held.Done())
		is(t, errOf(successor.TryLock(ctx, name)), conclave.ErrLockHeld)
		return nil
	}), conclave.ErrForced)
	must(successor.TryLock(ctx, name))(t)
}

func TestLeaderWhoseGuardRevealsTheLossCampaignsAgain(t *testing.T) {
	ctx, name := begin(t)
	client, _ := gated(t) // It gets no events.
	var terms atomic.Int64
	ok(t, client.Election(name).Lead(ctx, nil, func(ctx context.Context, l *conclave.Leadership) error {
		if terms.Add(1) > 1 {
			return nil
		}
		ok(t, client.ForceRelease(ctx, name, 0, "maintenance"))
		return client.Guarded(l.Guard()).Put(ctx, name+"-key", nil)
	}))
	equal(t, terms.Load(), 2)
}
