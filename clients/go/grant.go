package conclave

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"sync"

	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/internal/offline"
)

// grant is what locks and leaderships have in common.
type grant struct {
	session     *Session
	name, owner string
	// party stands for the holder in the deadlock report, if that is not the owner.
	party string
	// nestedParty is the party of the locks that are acquired with the grant's context.
	nestedParty string
	// entry is the ID of the request that was granted.
	entry uint64
	// The grant was made at or before revision.
	token, revision uint64
	life            context.Context
	end             context.CancelCauseFunc
	block           *block
	// steppingDown is a child of life. Only leaderships have it.
	steppingDown context.Context
	stepDown     context.CancelCauseFunc

	releasing sync.Once
	released  func(context.Context) error
	// offline replaces the session in the grants of package conclavetest.
	offline *offline.Holder
}

// Token returns the fencing token, which is higher than those of all earlier conflicting grants.
// A protected resource should reject an exclusive holder's token once it has seen a higher one.
func (g *grant) Token() uint64 { return g.token }

// Context returns a context that ends when the grant is lost or given up; [context.Cause] tells
// why. It does not depend on the context of the call that acquired the grant. Pass a lock's context
// to nested Lock calls, so that the cluster can report a deadlock; see WithLock.
//
// From a loss until the holder unlocks or resigns, writes with this context or one that is derived from it
// fail with the loss; see [DespiteLoss]. So they do if the grant was acquired inside one that is lost.
func (g *grant) Context() context.Context { return g.life }

// Guard returns a guard that passes only while this grant is held exclusively.
func (g *grant) Guard() Guard { return Guard{Name: g.name, Token: g.token} }

// isLost reports whether the grant has ended other than by being given up.
func (g *grant) isLost() bool {
	cause := context.Cause(g.life)
	return cause != nil && !errors.Is(cause, ErrReleased)
}

func (g *grant) giveUp() { g.end(newError(ErrReleased, "%q was given up", g.name)) }

// holderKey finds, in a context, the innermost grant of a session.
type holderKey struct{ session *Session }

// partyIn returns the party of a request that is nested in one of the session's grants, or else "".
func (s *Session) partyIn(ctx context.Context) string {
	if g, _ := ctx.Value(holderKey{s}).(*grant); g != nil && g.life.Err() == nil {
		return g.nestedParty
	}
	return ""
}

// unnested is a context that is nested in no grant.
type unnested struct{ context.Context }

func (c unnested) Value(key any) any {
	if _, ok := key.(holderKey); ok {
		return nil
	}
	return c.Context.Value(key)
}

// contend waits for a grant. call fills in its token and revision.
func (sc scope) contend(ctx context.Context, wanted subject, call func(request, *grant) error) (*grant, error) {
	s, err := sc.sessionToWrite(ctx)
	if err != nil {
		return nil, err
	}
	return waitFor(ctx, s, wanted, func(r request) (*grant, error) { return r.contend(ctx, wanted, call) })
}

// try is like contend, but does not wait.
func (sc scope) try(ctx context.Context, wanted subject, call func(request, *grant) error) (*grant, error) {
	s, err := sc.sessionToWrite(ctx)
	if err != nil {
		return nil, err
	}
	r, err := s.begin(ctx, laneCalls)
	if err != nil {
		return nil, err
	}
	r.waitMs = new(uint64)
	return r.contend(ctx, wanted, call)
}

// contend makes the call and finishes the request. If its outcome is unknown, it is cancelled until
// the cluster confirms that, which also releases a grant that was just made.
func (r request) contend(ctx context.Context, wanted subject, call func(request, *grant) error) (*grant, error) {
	s, owner := r.session, wanted.owner
	if owner == "" {
		// Distinct owners make the goroutines of one session exclude each other.
		owner = "go-" + strconv.FormatUint(r.number.Request, 10)
	}
	g := &grant{session: s, name: wanted.name, owner: owner, entry: r.number.Request}
	// A campaign cannot name a party, and a leader's goroutines are independent of each other.
	if wanted.kind == kindLock {
		g.party = s.partyIn(ctx)
		g.nestedParty = cmp.Or(g.party, owner)
	}
	if err := call(r, g); MayHaveApplied(err) {
		s.noteError(err)
		awaitCancel := s.client.background(func() error { return g.cancel(r.releasing()) })
		// The cancellation needs a login too, so the caller would not learn of the rejection while it lasts.
		if !isLoginRejection(err) && awaitCancel(ctx) == nil {
			err = withoutEffect(err)
		}
		return nil, err
	} else if err != nil {
		r.finish(err)
		return nil, err
	}
	g.begin(ctx, wanted.kind)
	s.mu.Lock()
	s.grants.add(g)
	s.mu.Unlock()
	r.finish(nil)
	return g, nil
}

// begin creates the contexts of a grant that was made. ctx is the one with which it was asked for.
func (g *grant) begin(ctx context.Context, kind string) {
	s := g.session
	life, end := context.WithCancelCause(s.life)
	g.block = &block{name: g.name, life: &checked{life, s.checkDeadline}}
	held := context.WithValue(context.WithValue(life, holderKey{s}, g), blocksKey{}, g.block.inside(ctx))
	g.life, g.end = &checked{held, s.checkDeadline}, end
	if kind == kindElection {
		g.steppingDown, g.stepDown = context.WithCancelCause(life)
	}
}

// enclose returns a child of ctx for the function that runs under the grant.
func (g *grant) enclose(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	return within(context.WithValue(ctx, blocksKey{}, g.block.inside(ctx)), g.life)
}

func (g *grant) cancel(r request) error {
	_, err := pb.NewLockClient(r).Cancel(context.Background(), &pb.CancelRequest{
		Name: g.name, SessionId: g.session.id, Owner: g.owner, Request: g.entry, Attachment: attachment,
	})
	if errors.Is(err, ErrPermissionDenied) {
		// The session has no place there. A withdrawal needs no permission, but does not release a grant.
		_ = r.withdraw()
	}
	r.finish(err)
	if err != nil && g.session.life.Err() == nil {
		g.session.client.config.Logger.Warn("conclave: cannot cancel a wait; if it was granted, it stays until the session ends",
			"name", g.name, "error", err)
	}
	return err
}

// release ends the grant's context and then makes the call, once. It reports an earlier loss.
func (g *grant) release(ctx context.Context, call func(request) error) error {
	if g.offline != nil {
		return g.releaseOffline()
	}
	g.releasing.Do(func() {
		s := g.session
		s.checkDeadline()
		g.giveUp()
		g.block.isOver.Store(true)
		s.mu.Lock()
		s.grants.remove(g)
		s.mu.Unlock()
		// A lost grant is released too: its successor waits for that, and so does the rest of its set.
		g.released = s.client.background(func() error {
			r, err := s.begin(context.Background(), laneReleases)
			if err == nil {
				err = call(r)
				r.finish(err)
			}
			if g.isLost() {
				return context.Cause(g.life)
			}
			return err
		})
	})
	return g.released(ctx)
}

// during runs work with a context that also ends with the grant, and releases the grant afterwards,
// even after a panic.
func (g *grant) during(ctx context.Context, work func(context.Context) error, release func(context.Context) error) (worked, released error) {
	held, cancel := g.enclose(context.WithValue(ctx, holderKey{g.session}, g))
	defer func() {
		cancel(nil)
		released = release(ctx)
	}()
	if g.life.Err() != nil {
		return nil, nil // The release reports the loss.
	}
	return work(held), nil
}
