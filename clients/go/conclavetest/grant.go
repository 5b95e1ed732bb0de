package conclavetest

import (
	"context"

	"conclave.example/conclave"
	"conclave.example/conclave/internal/offline"
)

var newGrant = offline.Grant.(func(string, uint64, *offline.Holder) (*conclave.Lock, *conclave.Leadership))
var newSlot = offline.Slot.(func(string, int, uint64, *offline.Holder) *conclave.Slot)

// Grant controls and observes a lock or leadership that needs no cluster. It excludes nobody, and no
// cluster knows its guard. It is safe for concurrent use.
type Grant struct{ holder offline.Holder }

// NewLock returns a held lock, for unit tests of functions that take one.
func NewLock(name string, token uint64) (*conclave.Lock, *Grant) {
	g := held()
	lock, _ := newGrant(name, token, &g.holder)
	return lock, g
}

// NewLeadership is like [NewLock] for an election.
func NewLeadership(name string, term uint64) (*conclave.Leadership, *Grant) {
	g := held()
	_, leadership := newGrant(name, term, &g.holder)
	return leadership, g
}

// NewSlot is like [NewLock] for one of the slots with this name.
func NewSlot(name string, index int, token uint64) (*conclave.Slot, *Grant) {
	g := held()
	return newSlot(name, index, token, &g.holder), g
}

func held() *Grant {
	g := &Grant{}
	g.holder.Life, g.holder.End = context.WithCancelCause(context.Background())
	return g
}

// Lose ends the grant's context with a reason such as [conclave.ErrSessionExpired] or
// [conclave.ErrForced], which Unlock and Resign then return. It does nothing if the grant has ended.
func (g *Grant) Lose(reason conclave.Reason) {
	g.holder.End(&conclave.Error{Reason: reason, Message: "the test ended the grant"})
}

// AskToStepDown makes a leadership or slot report that it is stepping down. It stays held.
func (g *Grant) AskToStepDown() { g.holder.StepDown() }

// IsReleased reports whether Unlock or Resign was called, even after a loss.
func (g *Grant) IsReleased() bool { return g.holder.IsReleased.Load() }

// IsDowngraded reports whether a call of Downgrade has succeeded.
func (g *Grant) IsDowngraded() bool { return g.holder.IsDowngraded.Load() }

// Proclaimed returns the value of the last Proclaim that succeeded, or nil.
func (g *Grant) Proclaimed() []byte {
	if value := g.holder.Value.Load(); value != nil {
		return *value
	}
	return nil
}
