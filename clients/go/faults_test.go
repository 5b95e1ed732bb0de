package conclave_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

func TestRequestsApplyOnceWhenResponsesAreLost(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = testTimeout
	client := connect(t, p.config)
	client.SetAttemptTimeout(testTimeout) // A new connection would get no handshake while mute.
	guard := must(client.Lock(ctx, name+"-guard"))(t).Guard()
	must(client.Timestamp(ctx))(t) // Calls outside the session have a connection of their own.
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

func TestDeadlineOfAPutSaysWhetherTheJobMayExist(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t).Queue(name)
	p.config.Session.TTL = 10 * testTimeout
	client := connect(t, p.config)
	client.SetAttemptTimeout(testTimeout)
	queue, task := client.Queue(name), conclave.NewTask[none, none]("ping", name)
	must(queue.Put(ctx, conclave.NewJob{}))(t)
	mayExist := func(put func(context.Context) error) bool {
		limited, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		err := put(limited)
		is(t, err, context.DeadlineExceeded)
		return conclave.MayHaveApplied(err)
	}
	put := func(ctx context.Context) error { return errOf(queue.Put(ctx, conclave.NewJob{})) }
	enqueue := func(ctx context.Context) error { return errOf(task.Enqueue(ctx, client, none{})) }

	p.isMute.Store(true)
	eventually(t, func() bool { return mayExist(put) }) // On a busy machine, the deadline may precede the send.
	eventually(t, func() bool { return must(direct.Info(ctx))(t).Ready == 2 })

	p.disconnect()
	eventually(t, func() bool { return !mayExist(put) }) // An attempt may still use the old connection.
	equal(t, mayExist(enqueue), false)

	p.isDown.Store(false)
	ok(t, put(ctx))
	equal(t, must(direct.Info(ctx))(t).Ready, 3)
}

func TestSecondCloseDoesNotAbortTheFirst(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL, p.config.Timeout = 10*testTimeout, testTimeout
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
	for range 2 * testTimeout / p.config.Timeout {
		calls = append(calls, spawn(func() error { return errOf(client.Lock(ctx, name)) }))
	}
	for _, call := range calls {
		is(t, receive(t, call), conclave.ErrUnavailable)
	}
}

func TestGrantThatEndedBeforeItsResponseWasRepeatedIsLost(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = 10 * testTimeout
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

func TestHungMemberBehindOneAddressCostsNoLock(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = 6 * time.Second
	client := connect(t, p.config)
	held, other := must(client.Lock(ctx, name))(t), must(direct.Lock(ctx, name+"-other"))(t)
	waited := spawn(func() error { return errOf(client.Lock(ctx, name+"-other")) })
	awaitWaiters(t, ctx, direct, name+"-other", 1)
	p.hang()
	ok(t, other.Unlock(ctx))
	ok(t, receive(t, waited))
	time.Sleep(p.config.Session.TTL)
	ok(t, held.Unlock(ctx))
}

func TestErrorOfADeadlineNamesTheLastFailure(t *testing.T) {
	ctx, name := begin(t)
	down, hung, lost := startProxy(t), startProxy(t), startProxy(t)
	down.disconnect()
	hung.isMute.Store(true)
	for _, p := range []*proxy{down, hung, lost} {
		p.config.Timeout = 3 * time.Second
		client := connect(t, p.config)
		if p == lost {
			must(client.Session(ctx))(t)
			p.disconnect()
		}
		for _, call := range []func(context.Context) error{
			func(ctx context.Context) error { return errOf(client.TryLock(ctx, name)) },
			func(ctx context.Context) error { return errOf(client.Lock(ctx, name)) },
			func(ctx context.Context) error { return errOf(client.Timestamp(ctx)) },
		} {
			short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			err := call(short)
			cancel()
			if !strings.Contains(err.Error(), p.config.Endpoints[0]) {
				t.Errorf("the error names no endpoint: %v", err)
			}
		}
		p.isDown.Store(false)
	}
}

func TestWorkerAndLeaderLoopOutlastAnOutage(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL, p.config.Timeout = 3*time.Second, 500*time.Millisecond
	client, log := logging(t, p.config)
	terms := make(chan context.Context, 8)
	spawn(func() error {
		return client.Election(name).Lead(ctx, nil, func(ctx context.Context, _ *conclave.Leadership) error {
			return blocked(terms)(ctx, nil)
		})
	})
	work(t, ctx, client.Queue(name), func(context.Context, *conclave.Job) error { return nil })
	term := receive(t, terms)
	p.disconnect()
	is(t, causeOf(t, term), conclave.ErrSessionExpired)
	eventually(t, func() bool { return log.count("conclave: UNAVAILABLE") >= 2 })
	p.isDown.Store(false)
	receive(t, terms)
	q := shared.Client(t).Queue(name)
	must(q.Result(ctx, put(t, ctx, q, "")))(t)
}

func TestLossOfASessionAndTheRecoveryAreLogged(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL = 3 * time.Second
	client, log := logging(t, p.config)
	ok(t, must(client.NewSession(ctx, conclave.SessionOptions{}))(t).Close(ctx))
	must(client.Lock(ctx, name))(t)
	p.disconnect()
	eventually(t, func() bool { return log.count("no renewal of the session was confirmed") > 0 })
	equal(t, log.count("the cluster is available"), 0)
	p.isDown.Store(false)
	must(client.Session(ctx))(t)
	must(client.NewSession(ctx, conclave.SessionOptions{}))(t)
	eventually(t, func() bool { return log.count("the cluster is available") > 0 })
	ok(t, client.Close())
	equal(t, log.count("the session was lost"), 1)
	equal(t, log.count("the cluster is available"), 1)
}

func TestWorkerTakesAgainIfAClaimEndsBeforeItsResponseIsRepeated(t *testing.T) {
	ctx, name := begin(t)
	p, q := startProxy(t), shared.Client(t).Queue(name)
	p.config.Session.TTL = 10 * testTimeout
	stop := work(t, ctx, connect(t, p.config).Queue(name), func(context.Context, *conclave.Job) error { return nil })
	eventually(t, func() bool { return must(q.Info(ctx))(t).Waiting == 1 })
	p.isMute.Store(true)
	lost := put(t, ctx, q, "")
	eventually(t, func() bool { return must(q.Info(ctx))(t).Claimed == 1 })
	must(q.Cancel(ctx, lost))(t)
	p.cut()
	must(q.Result(ctx, put(t, ctx, q, "")))(t)
	ok(t, stop())
}

func TestOnlyAnOutageShortensCleanups(t *testing.T) {
	ctx, _ := begin(t)
	p := startProxy(t)
	p.config.Timeout = 2 * time.Second
	client := connect(t, p.config)
	isServed := func() bool { return errOf(client.Timestamp(ctx)) == nil }
	eventually(t, isServed)
	p.isMute.Store(true)
	short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	is(t, errOf(client.Timestamp(short)), context.DeadlineExceeded)
	equal(t, conclave.ShortensCleanups(client), false)
	p.disconnect()
	is(t, errOf(client.Timestamp(ctx)), conclave.ErrUnavailable)
	equal(t, conclave.ShortensCleanups(client), true)
	p.isDown.Store(false)
	eventually(t, isServed)
	equal(t, conclave.ShortensCleanups(client), false)
}
