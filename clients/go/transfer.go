package conclave

import (
	"context"
	"errors"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// ErrAskedToStepDown is the cause with which a request to step down ends the context of [Leadership.UntilStepDown].
var ErrAskedToStepDown = errors.New("asked to step down")

// SteppingDown returns a channel that is closed when the leader should finish its work: it was asked
// to step down, its term has ended, or the context of Lead or Serve has. Unless the term has ended,
// the leadership stays held, and its guard valid, until it resigns or a transfer's deadline passes.
func (l *Leadership) SteppingDown() <-chan struct{} {
	_ = l.life.Err() // Checks the session's deadline.
	return l.steppingDown.Done()
}

// IsSteppingDown is like [Leadership.SteppingDown], for the condition of a loop.
func (l *Leadership) IsSteppingDown() bool { return l.life.Err() != nil || l.steppingDown.Err() != nil }

// UntilStepDown returns a child of ctx that also ends when [Leadership.SteppingDown] is closed. Use it for
// work that runs until its context ends, and the leadership's Context for any last writes. Returning its
// error to Lead or Serve is an orderly stop. Call cancel when the work is over.
func (l *Leadership) UntilStepDown(ctx context.Context) (_ context.Context, cancel context.CancelFunc) {
	active, end := within(ctx, &checked{l.steppingDown, func() { _ = l.life.Err() }})
	return active, func() { end(nil) }
}

// isOrderlyStop reports whether a function that was to step down has returned no failure of its own.
func isOrderlyStop(err error) bool {
	return err == nil || errors.Is(err, context.Canceled) || errors.Is(err, ErrAskedToStepDown)
}

// wasAskedToStepDown reports whether the cluster's request was the first reason to step down.
func (l *Leadership) wasAskedToStepDown() bool {
	return context.Cause(l.steppingDown) == ErrAskedToStepDown
}

// stepDownWith lets a work loop notice the end of ctx without a further check.
func (l *Leadership) stepDownWith(ctx context.Context) (stop func() bool) {
	return context.AfterFunc(ctx, func() { l.stepDown(nil) })
}

// TransferOption configures [Election.Transfer] and [Slots.Transfer].
type TransferOption func(*transfer)

type transfer struct {
	to     []byte
	within *time.Duration
}

// TransferTo names the successor by its value. The default is the first waiter, or for a slot the
// other member with the fewest. Naming the leader only keeps it from being preempted.
func TransferTo(value []byte) TransferOption {
	return func(t *transfer) { t.to = append([]byte{}, value...) } // nil would mean any successor.
}

// TransferWithin sets how long the leader may take to resign: at most 24 h, by default 30 s.
func TransferWithin(d time.Duration) TransferOption { return func(t *transfer) { t.within = &d } }

// Transfer asks the leader to step down, and returns its successor once that leads. A leader that
// misses the deadline is forced out, and the successor then waits until it resigns, for up to its TTL.
// The wait outlasts outages; if ctx ends, the transfer continues.
//
// [ErrNotTransferable], [ErrNoSuccessor] and [ErrTransferInProgress] mean that it cannot start, and
// [ErrTransferFailed] that the successor has left meanwhile.
func (e Election) Transfer(ctx context.Context, options ...TransferOption) (*Leader, error) {
	var wanted transfer
	for _, option := range options {
		if option != nil {
			option(&wanted)
		}
	}
	request := &pb.TransferRequest{Name: e.name, To: wanted.to}
	if wanted.within != nil {
		if *wanted.within < 0 {
			return nil, newError(ErrInvalid, "the time for a transfer is negative")
		} else if err := checkUnit("TransferWithin", *wanted.within); err != nil {
			return nil, err
		}
		request.WithinMs = new(millis(*wanted.within))
	}
	if err := checkBlocks(ctx); err != nil {
		return nil, err
	}
	leader, err := e.Leader(ctx)
	if err != nil {
		return nil, err
	} else if leader != nil {
		request.Term = leader.Term
	}
	// Without a term, a retry could depose the successor.
	conn := caller{client: e.scope.client, life: e.scope.client.life, waits: true, isOnce: leader == nil}
	response, err := pb.NewElectionClient(conn).Transfer(ctx, request)
	return leaderOf(response.GetLeader()), err
}
