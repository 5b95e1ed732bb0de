package conclave

import (
	"cmp"
	"context"
	"errors"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const atLeastMax = 24 * time.Hour

// Lock is the grant of one or more locks. It is held until its context ends, which can happen
// before it is returned. Call Unlock once the work has stopped, even after a loss: the successor
// of a forced release waits for that, and so does the rest of a set.
type Lock struct{ *grant }

// LockOption changes how a lock is requested.
type LockOption func(*lockRequest)

type lockRequest struct {
	locks       []*pb.LockSpec
	owner       string
	delay       time.Duration
	atLeast     time.Duration
	isReentrant bool
}

// last is the lock that an option for the mode applies to.
func (r *lockRequest) last() *pb.LockSpec { return r.locks[len(r.locks)-1] }

// isMutex reports whether the request is for one exclusive lock.
func (r *lockRequest) isMutex() bool {
	return len(r.locks) == 1 && !r.last().Shared && r.last().Limit == nil
}

func (r *lockRequest) validate() error {
	switch {
	case r.isReentrant && r.owner == "":
		return newError("INVALID_OWNER", "a reentrant lock needs an owner")
	case r.delay < 0:
		return newError("INVALID_LOCK_DELAY", "the lock-delay is negative")
	case r.atLeast < 0 || r.atLeast > atLeastMax:
		return newError(ErrInvalid, "a minimum hold must be between 0 and 24 h")
	case r.atLeast > 0 && !r.isMutex():
		return newError(ErrInvalid, "a minimum hold needs one exclusive lock")
	}
	return cmp.Or(checkUnit("LockDelay", r.delay), checkUnit("AtLeast", r.atLeast))
}

// Shared lets other shared holders hold the lock at the same time.
func Shared() LockOption { return func(r *lockRequest) { r.last().Shared = true } }

// Semaphore takes permits out of limit: it waits until those ahead of it leave enough.
func Semaphore(permits, limit uint32) LockOption {
	return func(r *lockRequest) { r.last().Permits, r.last().Limit = &permits, &limit }
}

// And adds another lock, which is exclusive unless [Shared] or [Semaphore] follows. All are granted
// together with one token, so such requests cannot deadlock each other.
func And(name string) LockOption {
	return func(r *lockRequest) { r.locks = append(r.locks, &pb.LockSpec{Name: name}) }
}

// LockDelay keeps the lock from being granted again for this long after it is lost, so that work in
// flight can finish. At most one minute.
func LockDelay(delay time.Duration) LockOption { return func(r *lockRequest) { r.delay = delay } }

// AtLeast sets a minimum hold: the lock is not granted again until this long after the grant, even if
// it is unlocked or its session ends. At most 24 h; 0 means none. It needs one exclusive lock, and the
// call fails with [ErrLockHeld] instead of waiting.
func AtLeast(hold time.Duration) LockOption { return func(r *lockRequest) { r.atLeast = hold } }

// Reentrant lets the same owner in the same session acquire the lock again while it holds it. The
// lock is free once all are unlocked. Without it, every request is a contender of its own.
func Reentrant(owner string) LockOption {
	return func(r *lockRequest) { r.owner, r.isReentrant = owner, true }
}

// Lock waits for a lock, in FIFO order. Goroutines exclude each other like processes do. If ctx ends
// first, the request is withdrawn; ctx has no effect on a lock that was returned.
func (sc scope) Lock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	return sc.acquire(ctx, name, options, sc.contend)
}

// TryLock is like Lock, but fails with [ErrLockHeld] instead of waiting.
func (sc scope) TryLock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	return sc.acquire(ctx, name, options, sc.try)
}

// WithLock runs work while it holds a lock. The context of work ends with ctx, or when the lock is
// lost, and writes with it then fail with the loss; see [DespiteLoss]. The error includes a loss even if
// work did not notice it.
//
// For the deadlock report, all locks that are acquired with that context belong to one party. If work
// starts goroutines that contend with each other, give their Lock calls ctx instead, or else their
// waits are reported as a deadlock. They are granted either way.
func (sc scope) WithLock(ctx context.Context, name string, work func(context.Context, *Lock) error, options ...LockOption) error {
	if work == nil {
		return newError(ErrInvalid, "WithLock needs a function")
	}
	lock, err := sc.Lock(ctx, name, options...)
	if err != nil {
		return err
	}
	worked, released := lock.during(ctx, func(ctx context.Context) error { return work(ctx, lock) }, lock.Unlock)
	if released == nil {
		return worked
	} else if ctx.Err() == nil && lock.isLost() && errors.Is(worked, context.Canceled) {
		return released // Programs take context.Canceled for an orderly stop.
	}
	return errors.Join(worked, released)
}

// contention is scope.contend or scope.try.
type contention func(context.Context, subject, func(request, *grant) error) (*grant, error)

func (sc scope) acquire(ctx context.Context, name string, options []LockOption, contend contention) (*Lock, error) {
	wanted := lockRequest{locks: []*pb.LockSpec{{Name: name}}}
	for _, option := range options {
		if option != nil {
			option(&wanted)
		}
	}
	if err := wanted.validate(); err != nil {
		return nil, err
	} else if wanted.atLeast > 0 {
		contend = sc.try
	}
	for _, lock := range wanted.locks {
		defer sc.client.obstacles.watch(lock.Name)()
	}
	g, err := contend(ctx, subject{kind: kindLock, name: name, owner: wanted.owner}, func(r request, g *grant) error {
		response, err := wanted.send(ctx, r, g)
		g.token, g.revision = response.GetToken(), response.GetHeader().GetRevision()
		return err
	})
	if err != nil {
		return nil, err
	} else if wanted.delay > 0 {
		g.session.noteLockDelay(wanted.delay)
	}
	return &Lock{g}, nil
}

func (w *lockRequest) send(ctx context.Context, r request, g *grant) (*pb.AcquireResponse, error) {
	if w.isMutex() {
		return pb.NewLockClient(r).Acquire(ctx, &pb.AcquireRequest{
			Name: g.name, SessionId: r.session.id, Owner: g.owner, Party: g.party, Number: r.number,
			WaitMs: r.waitMs, LockDelayMs: millis(w.delay), Reentrant: w.isReentrant, AtLeastMs: millis(w.atLeast),
		})
	}
	return pb.NewLockClient(r).AcquireSet(ctx, &pb.AcquireSetRequest{
		Locks: w.locks, SessionId: r.session.id, Owner: g.owner, Party: g.party, Number: r.number,
		WaitMs: r.waitMs, LockDelayMs: millis(w.delay), Reentrant: w.isReentrant,
	})
}

// Unlock ends the lock's context and releases the lock. If it was lost, the error says why. The
// release is completed even if ctx has ended, and further calls return the same result.
func (l *Lock) Unlock(ctx context.Context) error {
	return l.release(ctx, func(r request) error {
		response, err := pb.NewLockClient(r).Release(context.Background(), &pb.ReleaseRequest{
			Name: l.name, SessionId: l.session.id, Owner: l.owner, Token: l.token, Entry: l.entry, Number: r.number,
		})
		if response.GetLost() {
			return newError(ErrNotHolder, "the grant had been lost; what it still blocked is now released")
		}
		return err
	})
}

// Downgrade makes an exclusive lock shared, with the same token. There is no upgrade.
func (l *Lock) Downgrade(ctx context.Context) error {
	if l.offline != nil {
		return l.changeOffline(func() { l.offline.IsDowngraded.Store(true) })
	}
	_, err := execute(ctx, l.session.scope, func(r request) (*pb.DowngradeResponse, error) {
		return pb.NewLockClient(r).Downgrade(ctx, &pb.DowngradeRequest{
			Name: l.name, SessionId: l.session.id, Owner: l.owner, Token: l.token, Number: r.number,
		})
	})
	return err
}

// IsHeld reports whether a token holds a lock or election, in any mode. It is linearizable.
func (c *Client) IsHeld(ctx context.Context, name string, token uint64) (bool, error) {
	response, err := pb.NewLockClient(c.reading()).Check(ctx, &pb.CheckRequest{Name: name, Token: token})
	return response.GetHeld(), err
}

// ForceRelease takes a lock or leadership from its holder, which is told the reason. A token of 0
// means the only holder, whichever it is. The token is stale at once, but a successor waits until the holder
// has stopped, for at most its TTL or 30 s.
func (c *Client) ForceRelease(ctx context.Context, name string, token uint64, reason string) error {
	request := &pb.ForceReleaseRequest{Name: name, Token: token, Reason: reason}
	_, err := pb.NewLockClient(c.once()).ForceRelease(ctx, request)
	return err
}
