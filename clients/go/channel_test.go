package conclave_test

import (
	"testing"

	"conclave.example/conclave"
)

func TestMoreCallsThanFitInAFrameEachGetTheirResponse(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	const calls = 1000
	sums := make(chan int64, calls)
	var added []<-chan error
	for range calls {
		added = append(added, spawn(func() error {
			sum, err := client.Counter(name).Add(ctx, 1)
			sums <- sum
			return err
		}))
	}
	distinct := map[int64]bool{}
	for _, done := range added {
		ok(t, receive(t, done))
		distinct[<-sums] = true
	}
	equal(t, len(distinct), calls)
}

func TestLargeAndMalformedCallsDoNotBreakTheStream(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	lock := must(client.Lock(ctx, name))(t)
	waited := spawn(func() error { return errOf(client.Lock(ctx, name)) })
	awaitWaiters(t, ctx, client, name, 1)
	must(client.Queue(name).Put(ctx, conclave.NewJob{Body: make([]byte, 1<<20)}))(t)
	is(t, errOf(client.Queue(name).Put(ctx, conclave.NewJob{Body: make([]byte, 3<<20)})), conclave.ErrInvalid)
	is(t, errOf(client.Lock(ctx, "\xff")), conclave.ErrInvalid)
	ok(t, lock.Unlock(ctx))
	ok(t, receive(t, waited))
}
