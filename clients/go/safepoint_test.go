package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

// collectDuring runs a transaction, and fails if the safe point can pass it.
func collectDuring(ctx context.Context, gc conclave.SafePoint) error {
	return gc.Pin(ctx, func(ctx context.Context, start conclave.Timestamp) error {
		safe, err := gc.Advance(ctx, 0)
		if safe > start {
			return fmt.Errorf("the safe point %d has passed %d", safe, start)
		}
		return err
	})
}

func TestOnlyTheFirstTransactionWrites(t *testing.T) {
	ctx, name := begin(t)
	client, g := gated(t)
	client.SetPinInterval(time.Hour)
	for range 2 {
		concurrently(t, 20, func(int) error { return collectDuring(ctx, client.SafePoint(name)) })
	}
	equal(t, g.pins.Load(), 1)
}

func TestPinFollowsTheOldestTransaction(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	client.SetPinInterval(10 * time.Millisecond)
	gc := client.SafePoint(name)
	ok(t, collectDuring(ctx, gc))
	ok(t, gc.Pin(ctx, func(ctx context.Context, start conclave.Timestamp) error {
		return client.SafePoint(name).Pin(ctx, func(context.Context, conclave.Timestamp) error {
			eventually(t, func() bool { return must(gc.Advance(ctx, 0))(t) >= start })
			equal(t, must(gc.Get(ctx))(t), start)
			return nil
		})
	}))
	func() {
		defer func() { equal(t, recover(), "crashed") }()
		_ = gc.Pin(ctx, func(context.Context, conclave.Timestamp) error { panic("crashed") })
	}()
	idle := must(client.Timestamp(ctx))(t)
	eventually(t, func() bool { return must(gc.Advance(ctx, 0))(t) > idle })
}

func TestPinCoversATransactionThatAwaitsItsTimestamp(t *testing.T) {
	ctx, name := begin(t)
	client, g := gated(t)
	client.SetPinInterval(10 * time.Millisecond)
	ok(t, collectDuring(ctx, client.SafePoint(name)))
	g.toHold.Store(2)
	move := receive(t, g.held)
	ended := spawn(func() error { return collectDuring(ctx, client.SafePoint(name)) })
	transaction, moves := receive(t, g.held), g.pins.Load()
	close(move)
	eventually(t, func() bool { return g.pins.Load() >= moves+2 })
	close(transaction)
	ok(t, receive(t, ended))
}

func TestLostSessionFailsItsTransactions(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	for returned, want := range map[error]error{nil: conclave.ErrSessionLost, context.Canceled: conclave.ErrSessionLost, io.EOF: io.EOF} {
		err := client.SafePoint(name).Pin(ctx, func(pinned context.Context, _ conclave.Timestamp) error {
			ok(t, must(client.Session(ctx))(t).Close(ctx))
			is(t, causeOf(t, pinned), conclave.ErrSessionLost)
			return returned
		})
		is(t, err, want)
		equal(t, errors.Is(err, context.Canceled), false)
	}
	ok(t, collectDuring(ctx, client.SafePoint(name)))
	is(t, client.SafePoint(name).Pin(ctx, func(context.Context, conclave.Timestamp) error {
		must(client.Session(ctx))(t).MissRenewals() // as after a pause
		return nil
	}), conclave.ErrSessionExpired)
}

func TestCheckAsksAboutTheSessionOfItsTransaction(t *testing.T) {
	ctx, name := begin(t)
	client, g := gated(t) // It gets no events.
	gc := client.SafePoint(name)
	var start conclave.Timestamp
	is(t, gc.Pin(ctx, func(pinned context.Context, at conclave.Timestamp) error {
		start = at
		ok(t, gc.Check(pinned, start))
		is(t, client.SafePoint("another").Check(pinned, start), conclave.ErrInvalid)
		request := &pb.CloseSessionRequest{SessionId: must(client.Session(ctx))(t).ID()}
		must(pb.NewSessionClient(g.real).Close(ctx, request))(t)
		is(t, gc.Check(pinned, start), conclave.ErrSessionClosed)
		ok(t, gc.Pin(ctx, gc.Check))
		is(t, gc.Check(ctx, start), conclave.ErrSessionLost)
		return nil
	}), conclave.ErrSessionLost)
	is(t, gc.Check(ctx, start), conclave.ErrInvalid)
}

func TestHoldOutlivesItsClient(t *testing.T) {
	ctx, name := begin(t)
	holder, gc := shared.Client(t), shared.Client(t).SafePoint(name)
	equal(t, must(gc.Get(ctx))(t), 0)
	at := must(holder.Timestamp(ctx))(t)
	ok(t, holder.SafePoint(name).Hold(ctx, "backup", at, time.Hour))
	ok(t, holder.Close())
	equal(t, must(gc.Advance(ctx, time.Hour))(t) < at, true)
	equal(t, must(gc.Advance(ctx, 0))(t), at)
	equal(t, must(gc.Release(ctx, "backup"))(t), true)
	equal(t, must(gc.Release(ctx, "backup"))(t), false)
	must(gc.Advance(ctx, 0))(t)
	is(t, gc.Hold(ctx, "backup", at, time.Hour), conclave.ErrTimestampTooOld)
}

func TestSafePointRejectsBadInput(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	gc := client.SafePoint(name)
	for _, err := range []error{
		gc.Pin(ctx, nil), collectDuring(ctx, client.SafePoint("")), errOf(gc.Advance(ctx, -time.Hour)),
		gc.Hold(ctx, "", 1, time.Hour), gc.Hold(ctx, "a", 0, time.Hour), gc.Hold(ctx, "a", 1, -time.Hour),
	} {
		is(t, err, conclave.ErrInvalid)
	}
}
