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

// lasting returns a client whose session outlasts the test, so that no expiry can hide a leak.
func lasting(t *testing.T, config conclave.Config) (*conclave.Client, *journal) {
	config.Session.TTL, config.Timeout = 10*time.Minute, testTimeout
	return logging(t, config)
}

// campaigning returns a function that waits for the leadership.
func campaigning(t *testing.T, ctx context.Context, election conclave.Election, value string) func() *conclave.Leadership {
	var l *conclave.Leadership
	elected := spawn(func() (err error) { l, err = election.Campaign(ctx, []byte(value)); return err })
	return func() *conclave.Leadership {
		ok(t, receive(t, elected))
		return l
	}
}

func TestPriorityOrdersWaiters(t *testing.T) {
	ctx, name := begin(t)
	client, _ := lasting(t, shared.Config)
	election := client.Election(name)
	first := must(election.Campaign(ctx, nil))(t)
	low := campaigning(t, ctx, election, "low")
	awaitWaiters(t, ctx, client, name, 1)
	high := campaigning(t, ctx, election.WithPriority(5), "high")
	awaitWaiters(t, ctx, client, name, 2)
	equal(t, first.IsSteppingDown(), false)
	ok(t, first.Resign(ctx))
	second := high()
	ok(t, second.Resign(ctx))
	third := low()
	equal(t, third.Token() > second.Token(), true)
	ok(t, third.Proclaim(ctx, nil))
}

func TestPriorityPreemptsALeader(t *testing.T) {
	ctx, name := begin(t)
	client, _ := lasting(t, shared.Config)
	first := must(client.Election(name).Campaign(ctx, nil))(t)
	preferred := campaigning(t, ctx, client.Election(name).WithPriority(1).PreemptAfter(0), "")
	receive(t, first.SteppingDown())
	ok(t, first.Resign(ctx))
	equal(t, preferred().IsSteppingDown(), false)
}

func TestTransferLetsTheLeaderFinishAndCampaignAgain(t *testing.T) {
	ctx, name := begin(t)
	client, _ := lasting(t, shared.Config)
	election, started, flushed := client.Election(name), make(chan bool, 3), make(chan error, 3)
	leading, stop := context.WithCancel(ctx)
	defer stop()
	lead := func(value string) <-chan error {
		return spawn(func() error {
			return election.Lead(leading, []byte(value), func(ctx context.Context, l *conclave.Leadership) error {
				started <- true
				<-l.SteppingDown()
				flushed <- client.Guarded(l.Guard()).Put(ctx, name, nil)
				return nil
			})
		})
	}
	a := lead("a")
	receive(t, started)
	b := lead("b")
	for _, next := range []string{"b", "a"} {
		awaitWaiters(t, ctx, client, name, 1)
		leader := must(election.Transfer(ctx, conclave.TransferTo([]byte(next)), conclave.TransferWithin(time.Hour)))(t)
		equal(t, string(leader.Value), next)
		ok(t, receive(t, flushed))
		receive(t, started)
	}
	stop()
	ok(t, errors.Join(receive(t, a), receive(t, b)))
}

func TestTransferForcesOutALeader(t *testing.T) {
	ctx, name := begin(t)
	client, _ := lasting(t, shared.Config)
	election := client.Election(name)
	stuck := must(election.Campaign(ctx, nil))(t)
	next := campaigning(t, ctx, election, "next")
	awaitWaiters(t, ctx, client, name, 1)
	transferred := spawn(func() error { return errOf(election.Transfer(ctx, conclave.TransferWithin(0))) })
	is(t, causeOf(t, stuck.Context()), conclave.ErrForced)
	equal(t, stuck.IsSteppingDown(), true)
	is(t, stuck.Resign(ctx), conclave.ErrForced)
	ok(t, receive(t, transferred))
	equal(t, next().Token() > stuck.Token(), true)
}

func TestTransferRejectsBadInput(t *testing.T) {
	ctx, name := begin(t)
	client, _ := lasting(t, shared.Config)
	election := client.Election(name)
	is(t, errOf(election.Transfer(ctx)), conclave.ErrNotTransferable)
	is(t, errOf(election.PreemptAfter(-1).Campaign(ctx, nil)), conclave.ErrInvalid)
	leader := must(election.Campaign(ctx, []byte("a")))(t)
	is(t, errOf(election.Transfer(ctx)), conclave.ErrNoSuccessor)
	campaigning(t, ctx, election, "b")
	awaitWaiters(t, ctx, client, name, 1)
	is(t, errOf(election.Transfer(ctx, conclave.TransferTo(nil))), conclave.ErrNoSuccessor)
	is(t, errOf(election.Transfer(ctx, conclave.TransferWithin(-1))), conclave.ErrInvalid)
	equal(t, must(election.Transfer(ctx, conclave.TransferTo([]byte("a"))))(t).Term, leader.Token())
	equal(t, leader.IsSteppingDown(), false)
}

func TestOfflineSlotStepsDown(t *testing.T) {
	slot, grant := conclavetest.NewSlot("shards", 3, 8)
	equal(t, slot.Guard(), conclave.Guard{Name: "shards/3", Token: 8})
	equal(t, slot.IsSteppingDown(), false)
	grant.AskToStepDown()
	receive(t, slot.SteppingDown())
	ok(t, slot.Context().Err())
}

func TestLeadLogsAnErrorAfterALoss(t *testing.T) {
	ctx, name := begin(t)
	client, log := lasting(t, shared.Config)
	terms := 0
	ok(t, client.Election(name).Lead(ctx, nil, func(held context.Context, l *conclave.Leadership) error {
		if terms++; terms > 1 {
			return nil
		}
		ok(t, client.ForceRelease(ctx, name, l.Token(), "stuck"))
		<-held.Done()
		return errors.New("cannot flush")
	}))
	same(t, []int{terms, log.count("stuck"), log.count("cannot flush")}, 2, 1, 1)
}

func TestOnlyALeaderThatFailsByItselfIsBenched(t *testing.T) {
	broken := errors.New("broken")
	for ending, it := range map[string]struct {
		priority  uint32
		serve     func(stop func()) error
		isBenched bool
	}{
		"error":       {1, func(func()) error { return broken }, true},
		"panic":       {1, func(func()) error { panic(broken) }, true},
		"success":     {1, func(func()) error { return nil }, false},
		"stopped":     {1, func(stop func()) error { stop(); return broken }, false},
		"no priority": {0, func(func()) error { return broken }, false},
	} {
		t.Run(ending, func(t *testing.T) {
			ctx, name := begin(t)
			client, _ := lasting(t, shared.Config)
			election := client.Election(name)
			// A first failure is only remembered.
			is(t, election.WithPriority(1).Lead(ctx, []byte("a"), func(context.Context, *conclave.Leadership) error { return broken }), broken)
			leading, stop := context.WithCancel(ctx)
			defer stop()
			var backup func() *conclave.Leadership
			func() {
				defer func() { _ = recover() }()
				_ = election.WithPriority(it.priority).Lead(leading, []byte("a"), func(context.Context, *conclave.Leadership) error {
					backup = campaigning(t, ctx, election, "backup")
					awaitWaiters(t, ctx, client, name, 1)
					return it.serve(stop)
				})
			}()
			backup()
			campaigning(t, ctx, election.WithPriority(1), "a")
			awaitWaiters(t, ctx, client, name, 1)
			waiter := must(pb.NewElectionClient(client.Conn()).List(ctx, &pb.ListElectionsRequest{Name: name}))(t).Elections[0].Candidates[1]
			equal(t, waiter.BenchedMs > 0, it.isBenched)
		})
	}
}

func TestOnlyTheContextUntilStepDownEndsAtATransfer(t *testing.T) {
	ctx, name := begin(t)
	client, log := lasting(t, shared.Config)
	election, ends := client.Election(name), make(chan [3]error, 1)
	loop, stop := context.WithCancel(ctx)
	defer stop()
	terms := make(chan uint64, 1)
	led := spawn(func() error {
		return election.Lead(loop, nil, func(held context.Context, l *conclave.Leadership) error {
			active, cancel := l.UntilStepDown(held)
			defer cancel()
			terms <- l.Token()
			<-active.Done()
			ends <- [3]error{context.Cause(active), held.Err(), l.Context().Err()}
			return active.Err()
		})
	})
	receive(t, terms)
	successor := campaigning(t, ctx, election, "next")
	awaitWaiters(t, ctx, client, name, 1)
	must(election.Transfer(ctx, conclave.TransferWithin(time.Hour)))(t)
	equal(t, receive(t, ends), [3]error{conclave.ErrAskedToStepDown})
	ok(t, successor().Resign(ctx))
	term := receive(t, terms)
	equal(t, log.count("WARN"), 0)

	ok(t, client.ForceRelease(ctx, name, term, "stuck"))
	is(t, receive(t, ends)[0], conclave.ErrForced)
	receive(t, terms)
	stop()
	ok(t, receive(t, led))
}

func TestContextUntilStepDownChecksTheSessionsDeadline(t *testing.T) {
	ctx, name := begin(t)
	session := must(shared.Client(t).Session(ctx))(t)
	active, cancel := must(session.Election(name).Campaign(ctx, nil))(t).UntilStepDown(ctx)
	defer cancel()
	session.MissRenewals()
	is(t, context.Cause(active), conclave.ErrSessionExpired)
}
