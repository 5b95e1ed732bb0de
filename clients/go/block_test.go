package conclave_test

import (
	"context"
	"testing"
	"time"

	"conclave.example/conclave"
)

// writesFail checks that each kind of write fails with a loss, and names the way out.
func writesFail(t *testing.T, ctx context.Context, client *conclave.Client, name string, loss error) {
	t.Helper()
	q := client.Queue(name)
	for _, err := range []error{
		errOf(q.Put(ctx, conclave.NewJob{})), errOf(q.Put(ctx, conclave.NewJob{Key: "k"})), errOf(q.Cancel(ctx, 1)),
		errOf(q.Schedule(ctx, conclave.Schedule{Name: name, Every: time.Hour})), q.Unschedule(ctx, name),
		q.Configure(ctx, conclave.QueueOptions{Paused: new(true)}), errOf(q.CancelMatching(ctx, conclave.DeadOnly())),
		errOf(client.Counter(name).Add(ctx, 1)), errOf(client.Barrier(name, 1).Wait(ctx)),
		errOf(client.Lock(ctx, name+"-next")), errOf(client.TryLock(ctx, name+"-next")),
		errOf(client.Election(name).Transfer(ctx)), client.Slots(name, 1).Drain(ctx, nil),
		client.Guarded(conclave.Guard{Name: name, Token: 1}).Put(ctx, name, nil),
	} {
		is(t, err, loss)
		contains(t, err, "DespiteLoss")
		equal(t, conclave.MayHaveApplied(err), false)
	}
}

func TestBlockWritesNothingOnceTheClockShowsItsLoss(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	var outliving context.Context
	is(t, client.WithLock(ctx, name, func(held context.Context, _ *conclave.Lock) error {
		derived, cancel := context.WithCancel(held)
		defer cancel()
		outliving = context.WithoutCancel(held)
		must(client.Session(ctx))(t).MissRenewals()
		writesFail(t, outliving, client, name, conclave.ErrSessionExpired)
		writesFail(t, derived, client, name, conclave.ErrSessionExpired)
		equal(t, must(client.Counter(name).Get(outliving))(t), 0)
		equal(t, must(client.Counter(name).Add(conclave.DespiteLoss(held), 1))(t), 1)
		return nil
	}), conclave.ErrSessionExpired)
	equal(t, must(client.Counter(name).Add(outliving, 1))(t), 2)
}

func TestLossOfAnOuterLockStopsTheWritesOfAnInnerOne(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	outer := must(client.Lock(ctx, name))(t)
	inner := must(client.Lock(outer.Context(), name+"-inner"))(t)
	ok(t, client.ForceRelease(ctx, name, 0, "maintenance"))
	receive(t, outer.Context().Done())
	writesFail(t, inner.Context(), client, name, conclave.ErrForced)
	ok(t, inner.Unlock(inner.Context()))
}

func TestFunctionsOfLeadersAndSlotsWriteNothingAfterALoss(t *testing.T) {
	ctx, name := begin(t)
	client, contexts := shared.Client(t), make(chan context.Context, 2)
	serving, stop := context.WithCancel(ctx)
	defer stop()
	serve := func(held context.Context) error {
		contexts <- held
		<-serving.Done()
		return nil
	}
	for election, loop := range map[string]func() error{
		name + "-leader": func() error {
			return client.Election(name+"-leader").Lead(serving, nil, func(ctx context.Context, _ *conclave.Leadership) error { return serve(ctx) })
		},
		name + "-slots/0": func() error {
			return client.Slots(name+"-slots", 1).Serve(serving, nil, func(ctx context.Context, _ *conclave.Slot) error { return serve(ctx) })
		},
	} {
		spawn(loop)
		held := receive(t, contexts)
		ok(t, client.ForceRelease(ctx, election, 0, "maintenance"))
		receive(t, held.Done())
		writesFail(t, context.WithoutCancel(held), client, name, conclave.ErrForced)
	}
}
