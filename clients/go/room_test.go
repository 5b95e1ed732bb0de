package conclave_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

// waiterCount is more than the requests that a session may have unfinished.
const waiterCount = 4200

// withManyWaiters returns a client with a cluster of its own, in whose session many goroutines wait.
func withManyWaiters(t *testing.T) (client *conclave.Client, gather func(func(int))) {
	config := conclavetest.Start(t, conclavetest.Options{}).Config
	config.Session.TTL = testTimeout
	var waiters sync.WaitGroup
	t.Cleanup(waiters.Wait) // Closing the client ends them.
	return connect(t, config), func(wait func(int)) {
		for i := range waiterCount {
			waiters.Go(func() { wait(i) })
		}
	}
}

func TestWaitersForOneLockDoNotBlockItsRelease(t *testing.T) {
	ctx, name := beginAlone(t)
	client, gather := withManyWaiters(t)
	lock, granted := must(client.Lock(ctx, name))(t), make(chan error, waiterCount)
	gather(func(int) { granted <- errOf(client.Lock(ctx, name)) })
	eventually(t, func() bool {
		return must(pb.NewLockClient(client.Conn()).List(ctx, &pb.ListLocksRequest{Name: name}))(t).Locks[0].WaitersTotal > 1024
	})
	must(client.Lock(ctx, "other"))(t)
	short, cancel := context.WithTimeout(ctx, 50*time.Millisecond) // This wait queues in the client.
	defer cancel()
	is(t, errOf(client.Lock(short, name)), context.DeadlineExceeded)
	ok(t, lock.Unlock(ctx))
	ok(t, receive(t, granted))
}

func TestWaitersForManyNamesBlockNothingThatCouldEnd(t *testing.T) {
	ctx, name := beginAlone(t)
	client, gather := withManyWaiters(t)
	lock := must(client.Lock(ctx, name))(t)
	gather(func(i int) { _, _ = client.Counter(fmt.Sprint("never-", i)).Wait(ctx, 1) })
	eventually(t, func() bool { return conclave.HasNoRoomForWaits(must(client.Session(ctx))(t)) })

	must(client.Lock(ctx, "free"))(t)
	must(client.Election("vacant").Campaign(ctx, nil))(t)
	waited := spawn(func() error { return errOf(client.Lock(ctx, name)) })
	passed := spawn(func() error { return errOf(client.Barrier(name, 2).Wait(ctx)) })
	must(client.Barrier(name, 2).Wait(ctx))(t)
	ok(t, receive(t, passed))
	q := client.Queue(name)
	work(t, ctx, q, func(context.Context, *conclave.Job) error { return nil })
	must(q.Result(ctx, put(t, ctx, q, "")))(t)
	ok(t, lock.Unlock(ctx))
	ok(t, receive(t, waited))
}
