package conclave_test

import (
	"context"
	"errors"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

func TestGoroutinesOfOneClientExcludeEachOther(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	var holders, lastToken atomic.Uint64
	var group sync.WaitGroup
	for range 8 {
		group.Go(func() {
			for range 25 {
				if err := client.WithLock(ctx, name, func(_ context.Context, lock *conclave.Lock) error {
					defer holders.Store(0)
					if holders.Add(1) != 1 || lastToken.Swap(lock.Token()) >= lock.Token() {
						return errors.New("two holders, or a token out of order")
					}
					time.Sleep(time.Millisecond)
					return nil
				}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	group.Wait()
}

func TestUnlockWorksWithAnEndedContextAndTwice(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	acquiring, cancel := context.WithCancel(ctx)
	lock := must(client.Lock(acquiring, name))(t)
	cancel()
	ok(t, lock.Context().Err())
	is(t, errOf(client.TryLock(ctx, name)), conclave.ErrLockHeld)
	_ = lock.Unlock(acquiring) // It may return before the cluster confirms.
	is(t, context.Cause(lock.Context()), conclave.ErrReleased)
	must(client.Lock(ctx, name))(t)
	ok(t, lock.Unlock(ctx))
}

func TestWithLockReleasesAfterAPanic(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	defer func() {
		equal(t, recover(), any("broken"))
		must(client.TryLock(ctx, name))(t)
	}()
	ok(t, client.WithLock(ctx, name, func(context.Context, *conclave.Lock) error { panic("broken") }))
}

func TestSharedLocksAndDowngrade(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	writer := must(client.Lock(ctx, name))(t)
	guard := writer.Guard()
	is(t, errOf(client.TryLock(ctx, name, conclave.Shared())), conclave.ErrLockHeld)
	ok(t, client.Guarded(guard).Put(ctx, name+"-key", []byte("a")))
	ok(t, writer.Downgrade(ctx))
	must(client.TryLock(ctx, name, conclave.Shared()))(t)
	is(t, client.Guarded(guard).Put(ctx, name+"-key", []byte("b")), conclave.ErrNotHolder)
	guard.AllowShared = true
	equal(t, must(client.Guarded(guard).Delete(ctx, name+"-key"))(t), true)
}

func TestSemaphoresAndSeveralLocks(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	both := must(client.Lock(ctx, name, conclave.And(name+"-gpus"), conclave.Semaphore(2, 3)))(t)
	is(t, errOf(client.TryLock(ctx, name, conclave.Shared())), conclave.ErrLockHeld)
	is(t, errOf(client.TryLock(ctx, name+"-gpus", conclave.Semaphore(2, 3))), conclave.ErrLockHeld)
	must(client.TryLock(ctx, name+"-gpus", conclave.Semaphore(1, 3)))(t)

	ok(t, client.ForceRelease(ctx, name+"-gpus", both.Token(), "needed"))
	is(t, causeOf(t, both.Context()), conclave.ErrForced)
	is(t, both.Unlock(ctx), conclave.ErrForced)
	must(client.TryLock(ctx, name))(t)
}

func TestReentrantLockIsFreeAfterTheLastUnlock(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	outer := must(client.Lock(ctx, name, conclave.Reentrant("me")))(t)
	inner := must(client.Lock(ctx, name, conclave.Reentrant("me")))(t)
	ok(t, outer.Unlock(ctx))
	equal(t, must(client.IsHeld(ctx, name, outer.Token()))(t), true)
	ok(t, inner.Unlock(ctx))
	equal(t, must(client.IsHeld(ctx, name, outer.Token()))(t), false)
}

func TestForcedReleaseEndsTheContextAndFailsGuards(t *testing.T) {
	ctx, name := begin(t)
	client, operator := shared.Client(t), shared.Client(t)
	err := client.WithLock(ctx, name, func(held context.Context, lock *conclave.Lock) error {
		ok(t, operator.ForceRelease(ctx, name, 0, "maintenance"))
		equal(t, causeOf(t, held).Error(), "conclave: FORCED: maintenance")
		is(t, errOf(operator.TryLock(ctx, name)), conclave.ErrLockHeld)
		guard := lock.Guard()
		is(t, errOf(client.Counter(name).Guarded(guard).Add(ctx, 1)), conclave.ErrNotHolder)
		is(t, errOf(client.Queue(name).Guarded(guard).Put(ctx, conclave.NewJob{})), conclave.ErrNotHolder)
		is(t, errOf(client.Guarded(guard).Txn(ctx, &etcdserverpb.TxnRequest{})), conclave.ErrNotHolder)
		_, _, err := client.Sequence(name+"-seq").Guarded(guard).Next(ctx, nil)
		is(t, err, conclave.ErrNotHolder)
		return nil
	}, conclave.LockDelay(time.Minute))
	is(t, err, conclave.ErrForced)
	must(operator.TryLock(ctx, name))(t) // The release ended the delay.
}

func TestCancelledWaitLeavesTheQueue(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	must(client.Lock(ctx, name))(t)
	waiting, cancel := context.WithCancel(ctx)
	waited := spawn(func() error { return errOf(client.Lock(waiting, name)) })
	awaitWaiters(t, ctx, client, name, 1)
	cancel()
	is(t, receive(t, waited), context.Canceled)
	awaitWaiters(t, ctx, client, name, 0)
}

func TestDeadlinesThatRaceWithTheGrantLeaveNoLock(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	must(client.Session(ctx))(t)
	for i := range 200 {
		short, cancel := context.WithTimeout(ctx, time.Duration(i)*20*time.Microsecond)
		if lock, err := client.Lock(short, name); err == nil {
			ok(t, lock.Unlock(ctx))
		} else {
			is(t, err, context.DeadlineExceeded)
		}
		cancel()
	}
	must(client.Lock(ctx, name))(t)
}

func TestCloseReleasesEverythingAndEndsWaits(t *testing.T) {
	ctx, name := begin(t)
	client, other := shared.Client(t), shared.Client(t)
	session := must(client.NewSession(ctx, conclave.SessionOptions{Name: name}))(t)
	lock := must(session.Lock(ctx, name))(t)
	waited := spawn(func() error { return errOf(session.Lock(ctx, name)) })
	awaitWaiters(t, ctx, other, name, 1)
	ok(t, client.Close())
	is(t, context.Cause(lock.Context()), conclave.ErrSessionClosed)
	err := receive(t, waited)
	is(t, err, conclave.ErrSessionLost)
	equal(t, errors.Is(err, context.Canceled), false)
	must(other.TryLock(ctx, name))(t)
	is(t, errOf(client.Lock(ctx, name)), conclave.ErrClientClosed)
	is(t, errOf(client.Timestamp(ctx)), conclave.ErrClientClosed)
}

func TestBadInputIsRejected(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	// A retry would leave the first attempt in doubt.
	client.SetAttemptTimeout(testTimeout)
	rejected := func(err error) {
		t.Helper()
		if !errors.Is(err, conclave.ErrInvalid) || conclave.MayHaveApplied(err) {
			t.Error(err)
		}
	}
	rejected(errOf(client.Lock(ctx, "")))
	rejected(errOf(client.Lock(ctx, "\xff")))
	rejected(errOf(client.Lock(ctx, name, conclave.And(name))))
	rejected(errOf(client.Lock(ctx, name, conclave.Semaphore(2, 1))))
	rejected(errOf(client.Lock(ctx, name, conclave.Reentrant(""))))
	rejected(errOf(client.Lock(ctx, name, conclave.LockDelay(-1))))
	rejected(errOf(client.NewSession(ctx, conclave.SessionOptions{TTL: 30})))
	rejected(errOf(client.Barrier(name, 0).Wait(ctx)))
	rejected(errOf(client.Timestamps(ctx, 0)))
	rejected(errOf(client.Queue(name).Put(ctx, conclave.NewJob{Body: make([]byte, 1<<20+1)})))
	rejected(errOf(client.Queue(name).Put(ctx, conclave.NewJob{Body: make([]byte, 2<<20+1)})))
	rejected(errOf(client.Queue(name).Schedule(ctx, conclave.Schedule{Name: name, Cron: "often"})))
	rejected(client.Queue(name).Work(ctx, nil))
	rejected(client.Queue("").Work(ctx, func(context.Context, *conclave.Job) error { return nil }))
	rejected(errOf(conclave.Connect(conclave.Config{Endpoints: []string{"localhost:"}})))
	rejected(errOf(conclave.Connect(conclave.Config{Endpoints: []string{"http://127.0.0.1:1", "https://127.0.0.1:1"}})))
}

func TestLostLockDoesNotLookLikeAnOrderlyStop(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	err := client.WithLock(ctx, name, func(held context.Context, _ *conclave.Lock) error {
		ok(t, client.ForceRelease(ctx, name, 0, "maintenance"))
		receive(t, held.Done())
		return held.Err()
	})
	is(t, err, conclave.ErrForced)
	equal(t, errors.Is(err, context.Canceled), false)
}

func TestSessionClosesWithAnEndedContext(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	session := must(client.NewSession(ctx, conclave.SessionOptions{TTL: 10 * testTimeout}))(t)
	lock := must(session.Lock(ctx, name))(t)
	_ = session.Close(lock.Context()) // It may return before the cluster confirms.
	ok(t, client.Close())
	must(shared.Client(t).TryLock(ctx, name))(t)
}

func TestDeadlockOfNestedLocksIsReported(t *testing.T) {
	ctx, name := begin(t)
	first, second := shared.Client(t), shared.Client(t)
	a := must(first.Lock(ctx, name+"-a"))(t)
	between := must(first.Lock(a.Context(), name+"-between"))(t)
	spawn(func() error {
		return second.WithLock(ctx, name+"-b", func(ctx context.Context, _ *conclave.Lock) error {
			return errOf(second.Lock(ctx, name+"-a", conclave.Shared()))
		})
	})
	awaitWaiters(t, ctx, first, name+"-a", 1)
	spawn(func() error { return errOf(first.Lock(between.Context(), name+"-b")) })
	awaitWaiters(t, ctx, first, name+"-b", 1)
	report := must(pb.NewLockClient(first.Conn()).Deadlocks(ctx, &pb.DeadlocksRequest{}))(t)
	equal(t, slices.ContainsFunc(report.Deadlocks, func(d *pb.Deadlock) bool {
		return d.Waits[0].Lock == name+"-a" || d.Waits[0].Lock == name+"-b"
	}), true)
}

func TestContentionUnderALeadershipIsNoDeadlock(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	ok(t, client.Election(name+"-election").Lead(ctx, nil, func(ctx context.Context, l *conclave.Leadership) error {
		for i, leading := range []context.Context{ctx, l.Context()} {
			name := name + strconv.Itoa(i)
			must(client.Lock(leading, name))(t)
			spawn(func() error { return errOf(client.Lock(leading, name)) })
			awaitWaiters(t, ctx, client, name, 1)
			report := must(pb.NewLockClient(client.Conn()).Deadlocks(ctx, &pb.DeadlocksRequest{}))(t)
			equal(t, slices.ContainsFunc(report.Deadlocks, func(d *pb.Deadlock) bool { return d.Waits[0].Lock == name }), false)
		}
		return nil
	}))
}

func TestLongWaitIsLoggedWithTheHolder(t *testing.T) {
	ctx, name := begin(t)
	config := shared.Config
	config.Timeout, config.Session.Name = 12*time.Second, "deployer"
	client, log := logging(t, config)
	must(client.Lock(ctx, name))(t)
	for range 3 {
		spawn(func() error { return errOf(client.Lock(ctx, name)) })
	}
	eventually(t, func() bool { return log.count("lock="+name) > 0 })
	equal(t, log.count("holder_name=deployer"), 1)
}

func TestSessionIsNamedAfterItsProcess(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	must(client.Lock(ctx, name))(t)
	held := must(pb.NewLockClient(client.Conn()).List(ctx, &pb.ListLocksRequest{Name: name}))(t).Locks[0]
	equal(t, held.Holder.SessionName, must(os.Hostname())(t)+"/"+strconv.Itoa(os.Getpid()))
}

func TestMinimumHoldOutlastsTheReleaseAndNeverWaits(t *testing.T) {
	ctx, name := begin(t)
	client, _ := lasting(t, shared.Config)
	outer := must(client.Lock(ctx, name+"-outer"))(t)
	ok(t, must(client.Lock(outer.Context(), name, conclave.AtLeast(24*time.Hour)))(t).Unlock(ctx))
	is(t, errOf(client.Lock(ctx, name, conclave.AtLeast(time.Millisecond))), conclave.ErrLockHeld)
}

func TestMinimumHoldRejectsBadInput(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	for _, option := range []conclave.LockOption{
		conclave.Shared(), conclave.Semaphore(1, 2), conclave.And("other"), conclave.AtLeast(-1), conclave.AtLeast(24*time.Hour + 1),
	} {
		is(t, errOf(client.Lock(ctx, name, conclave.AtLeast(time.Hour), option)), conclave.ErrInvalid)
	}
}
