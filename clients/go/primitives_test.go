package conclave_test

import (
	"context"
	"errors"
	"iter"
	"testing"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

func TestObserverSeesEveryChange(t *testing.T) {
	ctx, name := begin(t)
	election := shared.Client(t).Election(name)
	next, stop := iter.Pull2(election.Observe(ctx))
	defer stop()
	expect := func(want string) {
		t.Helper()
		leader, err, _ := next()
		ok(t, err)
		if leader == nil {
			leader = &conclave.Leader{Value: []byte("nobody")}
		}
		equal(t, string(leader.Value), want)
	}
	expect("nobody")
	leadership := must(election.Campaign(ctx, []byte("a")))(t)
	equal(t, must(election.Leader(ctx))(t).Term, leadership.Token())
	ok(t, leadership.Proclaim(ctx, []byte("b")))
	ok(t, leadership.Resign(ctx))
	is(t, leadership.Proclaim(ctx, []byte("c")), conclave.ErrNotHolder)
	expect("a")
	expect("b")
	expect("nobody")
}

func TestLeadCampaignsAgainAfterALoss(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	terms, finished := make(chan uint64), errors.New("finished")
	count := 0
	led := spawn(func() error {
		return client.Election(name).Lead(ctx, nil, func(ctx context.Context, l *conclave.Leadership) error {
			if count++; count == 3 {
				return finished
			}
			terms <- l.Token()
			<-ctx.Done()
			return ctx.Err()
		})
	})
	first := receive(t, terms)
	ok(t, client.ForceRelease(ctx, name, first, "step down"))
	equal(t, receive(t, terms) > first, true)
	ok(t, must(client.Session(ctx))(t).Close(ctx))
	is(t, receive(t, led), finished)
	equal(t, must(client.Election(name).Leader(ctx))(t), nil)
}

func TestStoppedStandbyWithdrawsItsCandidacy(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	must(client.Election(name).Campaign(ctx, nil))(t)
	standing, stop := context.WithCancel(ctx)
	serve := func(context.Context, *conclave.Leadership) error { return errors.New("it leads") }
	led := spawn(func() error { return client.Election(name).Lead(standing, nil, serve) })
	awaitWaiters(t, ctx, client, name, 1)
	stop()
	ok(t, receive(t, led))
	awaitWaiters(t, ctx, client, name, 0)
}

func TestStoppedLeaderResigns(t *testing.T) {
	ctx, name := begin(t)
	election := shared.Client(t).Election(name)
	leading, stop := context.WithCancel(ctx)
	ok(t, election.Lead(leading, nil, func(ctx context.Context, _ *conclave.Leadership) error {
		stop()
		return ctx.Err()
	}))
	eventually(t, func() bool { return must(election.Leader(ctx))(t) == nil })
}

func TestCounter(t *testing.T) {
	ctx, name := begin(t)
	counter := shared.Client(t).Counter(name)
	waited := spawn(func() error { return errOf(counter.Wait(ctx, 5)) })
	equal(t, must(counter.Add(ctx, 2))(t), 2)
	is(t, errOf(counter.Within(0, 3).Add(ctx, 2)), conclave.ErrOutOfBounds)
	is(t, counter.CompareAndSet(ctx, 1, 9), conclave.ErrNotExpected)
	ok(t, counter.CompareAndSet(ctx, 2, 5))
	ok(t, receive(t, waited))
	ok(t, counter.Set(ctx, -1))
	equal(t, must(counter.Delete(ctx))(t), -1)

	owner := shared.Client(t)
	must(owner.Counter(name).Ephemeral().Add(ctx, 1))(t)
	ok(t, owner.Close())
	equal(t, must(counter.Get(ctx))(t), 0)
}

func TestBarrierDoesNotCountAPartyThatLeft(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	barrier := client.Barrier(name, 2)
	isWaitedAt := func() bool {
		for _, b := range must(pb.NewBarrierClient(client.Conn()).List(ctx, &pb.ListBarriersRequest{}))(t).Barriers {
			if b.Name == name {
				return true
			}
		}
		return false
	}
	leaving, leave := context.WithCancel(ctx)
	left := spawn(func() error { return errOf(barrier.Wait(leaving)) })
	eventually(t, isWaitedAt)
	leave()
	is(t, receive(t, left), context.Canceled)
	eventually(t, func() bool { return !isWaitedAt() })

	var first conclave.Passage
	passed := spawn(func() (err error) { first, err = barrier.Wait(ctx); return err })
	second := must(barrier.Wait(ctx))(t)
	ok(t, receive(t, passed))
	equal(t, first.Generation, second.Generation)
	equal(t, first.Index+second.Index, 1)
}

func TestSequencesAndTimestamps(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	number, key, err := client.Sequence(name).Ephemeral().Next(ctx, nil)
	ok(t, err)
	equal(t, number, 1)
	equal(t, key, name+"/00000000000000000001")
	first := must(client.Timestamps(ctx, 1000))(t)
	equal(t, must(client.Timestamp(ctx))(t) >= first+1000, true)
	equal(t, first.Time().Year() >= 2025 && first.Time().Year() < 2200, true)
}

func TestNamedPartyCountsOnce(t *testing.T) {
	ctx, name := begin(t)
	arrivals := make(chan error, 2)
	for range 2 {
		barrier := shared.Client(t).Barrier(name, 2).As("ann")
		go func() { arrivals <- errOf(barrier.Wait(ctx)) }()
	}
	is(t, receive(t, arrivals), conclave.Reason("CANCELLED"))
	must(shared.Client(t).Barrier(name, 2).As("bob").Wait(ctx))(t)
	ok(t, receive(t, arrivals))
}
