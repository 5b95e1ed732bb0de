package conclave

// A holder that is paused beyond its TTL wakes up inside its block, and must not overwrite what its successor has
// written. The block's context ends at the loss, but that is not enough: a context that is derived from it ends a moment
// later, and one from context.WithoutCancel never does. So a context also carries the blocks that enclose it, and each
// write checks them, and the clock, before it is sent. A write that is already on its way is the business of guards.

import (
	"context"
	"errors"
	"sync/atomic"
)

// block is the work under one grant. It lasts until the holder unlocks or resigns, even after a loss.
type block struct {
	name string
	// life is the grant's.
	life   context.Context
	isOver atomic.Bool
}

// blocksKey finds a context's []*block, outermost first.
type blocksKey struct{}

func blocksOf(ctx context.Context) []*block {
	blocks, _ := ctx.Value(blocksKey{}).([]*block)
	return blocks
}

// inside returns the block and those of ctx. It omits those that are over, or a program that takes each lock with the
// context of the previous one would keep them all.
func (b *block) inside(ctx context.Context) (blocks []*block) {
	for _, outer := range blocksOf(ctx) {
		if !outer.isOver.Load() {
			blocks = append(blocks, outer)
		}
	}
	return append(blocks, b)
}

// checkBlocks returns the error of a write inside a block whose grant is known to be lost.
func checkBlocks(ctx context.Context) error {
	for _, b := range blocksOf(ctx) {
		if b.life.Err() == nil || b.isOver.Load() {
			continue
		}
		if loss, ok := errors.AsType[*Error](context.Cause(b.life)); ok && loss.Reason != ErrReleased {
			refusal := newError(loss.Reason, "%q is lost (%s), so nothing is written under it; "+
				"to record that, write with conclave.DespiteLoss(ctx)", b.name, loss.Message)
			refusal.cause = ctx.Err()
			return refusal
		}
	}
	return nil
}

// DespiteLoss returns a context for writes that must apply although the lock, leadership or slot of ctx is lost, such
// as a record of the failure. All other writes with a context that is derived from a grant's fail with its loss.
//
// Like [context.WithoutCancel], it keeps the values of ctx, and has no deadline. Guards still apply.
func DespiteLoss(ctx context.Context) context.Context {
	return context.WithValue(context.WithoutCancel(ctx), blocksKey{}, nil)
}
