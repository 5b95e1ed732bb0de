package conclave

import (
	"context"
	"math/rand/v2"
	"time"
)

// checked is a context that calls check before it reports its state. After a pause of the process,
// the application may run before the goroutine that would have cancelled the context.
type checked struct {
	context.Context
	check func()
}

func (c *checked) Err() error {
	c.check()
	return c.Context.Err()
}

func (c *checked) Done() <-chan struct{} {
	c.check()
	return c.Context.Done()
}

// within returns a child of parent that also ends with life, and with its cause.
func within(parent, life context.Context) (*checked, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	check := func() {
		// The parent may be checked too. Its end reaches ctx by itself.
		if parent.Err() == nil && life.Err() != nil {
			cancel(context.Cause(life))
		}
	}
	stop := context.AfterFunc(life, check)
	return &checked{ctx, check}, func(cause error) {
		stop()
		cancel(cause)
	}
}

// delayed returns a context that ends some time after ctx.
func delayed(ctx context.Context, delay time.Duration) context.Context {
	later, end := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() { time.AfterFunc(delay, end) })
	return later
}

// interrupted returns the error of a call whose context has ended.
func interrupted(ctx context.Context, mayHaveApplied bool) *Error {
	cause := context.Cause(ctx)
	failure := Error{Reason: ErrInterrupted, Message: cause.Error()}
	if known, ok := cause.(*Error); ok {
		failure = *known
	}
	failure.MayHaveApplied, failure.cause = mayHaveApplied, ctx.Err()
	return &failure
}

// endedBy returns the error of a call that ctx or life ended. Only the caller's own context makes
// it match [context.Canceled], which programs take for an orderly stop.
func endedBy(ctx, life context.Context, mayHaveApplied bool) *Error {
	if ctx.Err() != nil {
		return interrupted(ctx, mayHaveApplied)
	}
	failure := interrupted(life, mayHaveApplied)
	failure.cause = nil
	return failure
}

// sleep reports whether the time passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// backoff is the pause after a number of failures. It grows slowly, since most outages are an
// election.
func backoff(failures int) time.Duration {
	pause := time.Duration(min(failures, 100)) * 5 * time.Millisecond
	return pause/2 + rand.N(pause/2+1)
}

// millis rounds up, since zero often means "no limit". A negative duration counts as zero.
func millis(d time.Duration) uint64 {
	return (uint64(max(d, 0)) + 999_999) / 1_000_000
}
