package conclave

import (
	"context"
	"errors"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// SafePoint is a handle to the timestamp below which a store may delete old versions. That never passes
// a pin or a hold, and only a restore lowers it.
type SafePoint struct {
	scope scope
	name  string
}

// SafePoint returns a handle to the safe point with this name.
func (sc scope) SafePoint(name string) SafePoint { return SafePoint{scope: sc, name: name} }

// Pin calls work with a fresh timestamp, which the safe point does not pass while work runs and the
// session lasts. Only a session's first call for a name writes to the cluster. Read the versions below
// start, and call [SafePoint.Check] before you commit.
//
// If the session is lost, the context of work ends, and Pin fails with [ErrSessionLost] unless work has
// an error of its own. What work has read may then be incomplete.
func (sp SafePoint) Pin(ctx context.Context, work func(ctx context.Context, start Timestamp) error) error {
	if work == nil {
		return newError(ErrInvalid, "the function is nil")
	}
	s, err := sp.scope.session(ctx)
	if err != nil {
		return err
	}
	pinned, cancel := within(ctx, s.life)
	defer cancel(nil)
	err = s.pinOf(sp.name).cover(pinned, work)
	if s.life.Err() != nil && (err == nil || errors.Is(err, context.Canceled) && ctx.Err() == nil) {
		return context.Cause(s.life)
	}
	return err
}

// Check asks the cluster whether the pin of the open transaction with this start has held so far. Call it
// after the last read and before the commit. It costs a round trip, but no write.
//
// It fails with [ErrSessionLost] if the transaction's session has ended, as it does in a restore, and with
// [ErrInvalid] if this client has no such transaction.
func (sp SafePoint) Check(ctx context.Context, start Timestamp) error {
	found, isOpen := sp.scope.client.pinned.Load(transactionKey{sp.name, start})
	if !isOpen {
		return newError(ErrInvalid, "no open transaction of %q has the start %d", sp.name, start)
	}
	return found.(*pin).confirm(ctx)
}

// Hold keeps the safe point from passing a timestamp for ttl, from 1 s to 365 days, even after the session
// has ended. Another call with that id renews or moves the hold. It fails with [ErrTimestampTooOld] if
// the safe point has passed the timestamp already.
func (sp SafePoint) Hold(ctx context.Context, id string, at Timestamp, ttl time.Duration) error {
	if err := checkUnit("the ttl of SafePoint.Hold", ttl); err != nil {
		return err
	}
	_, err := execute(ctx, sp.scope, func(r request) (*pb.HoldSafePointResponse, error) {
		return pb.NewSafePointClient(r).Hold(ctx, &pb.HoldSafePointRequest{
			Name: sp.name, SessionId: r.session.id, Number: r.number, Id: id, At: uint64(at), TtlMs: millis(ttl),
		})
	})
	return err
}

// Release ends a hold, and reports whether it existed.
func (sp SafePoint) Release(ctx context.Context, id string) (bool, error) {
	response, err := execute(ctx, sp.scope, func(r request) (*pb.ReleaseSafePointResponse, error) {
		return pb.NewSafePointClient(r).Release(ctx, &pb.ReleaseSafePointRequest{
			Name: sp.name, SessionId: r.session.id, Number: r.number, Id: id,
		})
	})
	return response.GetReleased(), err
}

// Advance raises the safe point to keep before a fresh timestamp, or to the oldest pin or hold if that is
// lower, and returns it. The store must keep what reads at that timestamp or later need.
func (sp SafePoint) Advance(ctx context.Context, keep time.Duration) (Timestamp, error) {
	if keep < 0 {
		return 0, newError(ErrInvalid, "the time to keep is negative")
	} else if err := checkUnit("the keep of SafePoint.Advance", keep); err != nil {
		return 0, err
	}
	request := &pb.AdvanceSafePointRequest{Name: sp.name, KeepMs: millis(keep)}
	response, err := pb.NewSafePointClient(sp.scope.client.idempotent()).Advance(ctx, request)
	return Timestamp(response.GetSafePoint()), err
}

// Get returns the safe point, which is 0 until it first advances. It is linearizable.
func (sp SafePoint) Get(ctx context.Context) (Timestamp, error) {
	response, err := pb.NewSafePointClient(sp.scope.client.reading()).Show(ctx, &pb.ShowSafePointRequest{Name: sp.name})
	return Timestamp(response.GetInfo().GetSafePoint()), err
}
