package conclave_test

import (
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

func TestRequestsApplyOnceWhenResponsesAreLost(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = patience
	client := connect(t, p.config)
	guard := must(client.Lock(ctx, name+"-guard"))(t).Guard()
	p.isMute.Store(true)
	added := spawn(func() error { return errOf(client.Counter(name).Add(ctx, 1)) })
	enqueued := spawn(func() error { return errOf(client.Queue(name).Put(ctx, conclave.NewJob{})) })
	locked := spawn(func() error { return errOf(client.Lock(ctx, name)) })
	forced := spawn(func() error { return client.ForceRelease(ctx, guard.Name, 0, "once") })
	must(direct.Counter(name).Wait(ctx, 1))(t)
	eventually(t, func() bool { return must(direct.Queue(name).Info(ctx))(t).Ready > 0 })
	eventually(t, func() bool { return !must(direct.IsHeld(ctx, guard.Name, guard.Token))(t) })
	awaitWaiters(t, ctx, direct, name, 0)
	p.cut()
	ok(t, receive(t, added))
	ok(t, receive(t, enqueued))
	ok(t, receive(t, locked))
	equal(t, must(direct.Counter(name).Get(ctx))(t), 1)
	equal(t, must(direct.Queue(name).Info(ctx))(t).Ready, 1)
	// It has no request ID, so it is not repeated.
	err := receive(t, forced)
	is(t, err, conclave.ErrUnavailable)
	equal(t, conclave.MayHaveApplied(err), true)
}

func TestUnreachableClusterFailsWithoutEffect(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.disconnect()
	p.config.Timeout = 100 * time.Millisecond
	client := connect(t, p.config)
	for _, err := range []error{errOf(client.Lock(ctx, name)), client.ForceRelease(ctx, name, 0, "none")} {
		is(t, err, conclave.ErrUnavailable)
		equal(t, conclave.MayHaveApplied(err), false)
	}
}

func TestSecondCloseDoesNotAbortTheFirst(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL, p.config.Timeout = 10*patience, patience
	client := connect(t, p.config)
	lock := must(client.Lock(ctx, name))(t)
	p.disconnect()
	first := spawn(client.Close)
	receive(t, lock.Context().Done())
	second := spawn(client.Close)
	time.Sleep(100 * time.Millisecond)
	p.isDown.Store(false)
	ok(t, receive(t, second))
	must(shared.Client(t).TryLock(ctx, name))(t)
	ok(t, receive(t, first))
}

func TestCallsShareAFailureToOpenTheSession(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.disconnect()
	p.config.Timeout = time.Second
	client := connect(t, p.config)
	// One after another, they would outlast the test's context.
	var calls []<-chan error
	for range 2 * patience / p.config.Timeout {
		calls = append(calls, spawn(func() error { return errOf(client.Lock(ctx, name)) }))
	}
	for _, call := range calls {
		is(t, receive(t, call), conclave.ErrUnavailable)
	}
}

func TestGrantThatEndedBeforeItsResponseWasRepeatedIsLost(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = 10 * patience
	client := connect(t, p.config)
	must(client.Session(ctx))(t)
	keys := direct.Guarded(must(direct.Lock(ctx, name+"-guard"))(t).Guard())
	p.isMute.Store(true)
	var lock *conclave.Lock
	locked := spawn(func() (err error) { lock, err = client.Lock(ctx, name); return err })
	awaitWaiters(t, ctx, direct, name, 0)
	p.disconnect()
	held := must(pb.NewLockClient(direct.Conn()).List(ctx, &pb.ListLocksRequest{Name: name}))(t).Locks[0]
	must(keys.Delete(ctx, string(held.Holder.Key)))(t)
	p.isDown.Store(false)
	ok(t, receive(t, locked))
	is(t, causeOf(t, lock.Context()), conclave.ErrKeyDeleted)
}
