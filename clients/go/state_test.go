package conclave

import (
	"context"
	"errors"
	"math"
	"slices"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "conclave.example/conclave/conclavepb"
)

// HasNoRoomForWaits lets tests wait for a state that the cluster does not show.
func HasNoRoomForWaits(s *Session) bool { return len(s.room.waits) == waitsMax }

// ShortensCleanups spares tests from measuring a duration.
func ShortensCleanups(c *Client) bool { return c.cleanupWait() < cleanupWait }

// MergedCallsMax is how many calls of a kind must be in flight for items to gather.
const MergedCallsMax = mergedCallsMax

// UnsentPuts and UnsentAcks count the items that have gathered.
func UnsentPuts(s *Session) int { return s.puts.countUnsent() }
func UnsentAcks(s *Session) int { return s.acks.countUnsent() }

func (m *merger[Item, Response]) countUnsent() (count int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, b := range m.backlogs {
		count += len(b.unsent)
	}
	return count
}

func TestOverloadDoesNotShortenCleanups(t *testing.T) {
	var c Client
	if c.noteFailure(nil, t.Context(), newError("OVERLOADED", "busy")); ShortensCleanups(&c) {
		t.Fatal("an overload counts as an outage")
	}
}

func TestOneLongWaitDoesNotBlockAcknowledgements(t *testing.T) {
	var r requests
	var number pb.RequestNumber
	r.finish(r.begin())
	wait := r.begin()
	if r.acknowledge(&number, false); number.Acknowledged != 1 || number.Unfinished != nil {
		t.Fatal(&number)
	}
	for range 100 {
		r.finish(r.begin())
	}
	if r.acknowledge(&number, false); number.Acknowledged != 102 || !slices.Equal(number.Unfinished, []uint64{wait}) {
		t.Fatal(&number)
	}
}

func TestLossesThatArriveBeforeTheGrant(t *testing.T) {
	var gs grants
	gs.lose(5, loss{newError(ErrForced, "early"), 2})
	gs.forget(1)
	gs.list(10, []*pb.Grant{{Token: 6}})
	for _, c := range []struct {
		token, revision uint64
		want            error
	}{{5, 11, ErrForced}, {6, 9, nil}, {7, 10, ErrKeyDeleted}, {8, 11, nil}} {
		g := &grant{token: c.token, revision: c.revision}
		g.life, g.end = context.WithCancelCause(t.Context())
		if gs.add(g); !errors.Is(context.Cause(g.life), c.want) {
			t.Errorf("token %d: got %v, want %v", c.token, context.Cause(g.life), c.want)
		}
	}
	if gs.forget(2); len(gs.losses) != 0 {
		t.Error("the loss is kept after its last possible response")
	}
}

func TestStepDownThatArrivesBeforeTheGrant(t *testing.T) {
	var gs grants
	gs.askToStepDown(5, 2)
	gs.forget(1)
	for token, want := range map[uint64]bool{5: true, 6: false} {
		l := Leadership{&grant{token: token, revision: token, life: t.Context()}}
		l.steppingDown, l.stepDown = context.WithCancelCause(l.life)
		if gs.add(l.grant); l.IsSteppingDown() != want {
			t.Errorf("token %d: want %v", token, want)
		}
	}
	if gs.forget(2); len(gs.stepDowns) != 0 {
		t.Error("the request is kept after its last possible response")
	}
}

func TestSnapshotsAndEventsArriveInAnyOrder(t *testing.T) {
	m := &membership{}
	s := &Session{memberships: map[string]*membership{"m": m}}
	// The grants have no slot's name, so the membership only notes their tokens.
	snapshot := func(revision uint64, held ...*pb.Grant) {
		s.deliver(&pb.SessionEvent{Revision: revision, Event: &pb.SessionEvent_Attached{Attached: &pb.SessionAttached{Grants: held}}})
	}
	snapshot(10)
	snapshot(9, &pb.Grant{Owner: "m", Token: 9})
	s.deliver(&pb.SessionEvent{Revision: 10, Event: &pb.SessionEvent_SlotGranted{SlotGranted: &pb.Grant{Owner: "m", Token: 10}}})
	s.deliver(&pb.SessionEvent{Revision: 12, Event: &pb.SessionEvent_GrantLost{GrantLost: &pb.GrantLost{Grant: &pb.Grant{Token: 11}}}})
	if snapshot(11, &pb.Grant{Owner: "m", Token: 11}); m.highestToken != 0 {
		t.Fatalf("the stale grant %d was accepted", m.highestToken)
	}
	if snapshot(12, &pb.Grant{Owner: "m", Token: 12}); m.highestToken != 12 {
		t.Fatal("a current snapshot was ignored")
	}
}

func TestEndsOfClaimsArriveInAnyOrder(t *testing.T) {
	s := &Session{}
	claim := func(token uint64) context.Context {
		ctx, cancel := context.WithCancelCause(t.Context())
		s.claims.add(claimID{1, token}, heldClaim{1, cancel})
		return ctx
	}
	cancel := func(token uint64) {
		ended := &pb.ClaimEnded{Claim: &pb.SessionClaim{Number: 1, Token: token}, Reason: pb.ClaimEnded_CANCELLED}
		s.deliver(&pb.SessionEvent{Revision: 99, Event: &pb.SessionEvent_ClaimEnded{ClaimEnded: ended}})
	}
	snapshot := func(revision uint64, attached *pb.SessionAttached) {
		s.deliver(&pb.SessionEvent{Revision: revision, Event: &pb.SessionEvent_Attached{Attached: attached}})
	}
	for token := range uint64(2 * earlyEndsMax) {
		cancel(100 + token)
	}
	cancel(1)
	early, missing, listed, newer := claim(1), claim(2), claim(3), claim(4)
	snapshot(10, &pb.SessionAttached{})
	if s.grants.listedAt != 10 || len(s.claims.held) != 3 || len(s.claims.early) != earlyEndsMax {
		t.Fatal(s.grants.listedAt, len(s.claims.held), len(s.claims.early))
	}
	snapshot(9, &pb.SessionAttached{Claims: []*pb.SessionClaim{{Number: 1, Token: 3}}, ClaimsUpTo: 3})
	snapshot(12, &pb.SessionAttached{Claims: []*pb.SessionClaim{{Number: 1, Token: 3}, {Number: 1, Token: 4}, {Number: 1, Token: 6}}, ClaimsUpTo: 6})
	snapshot(11, &pb.SessionAttached{})
	for ctx, want := range map[context.Context]error{
		early: ErrJobCancelled, missing: ErrClaimLost, listed: nil, newer: nil,
		claim(5): ErrClaimLost, claim(6): nil, claim(7): nil, // The lists have overtaken their takes.
	} {
		if cause := context.Cause(ctx); !errors.Is(cause, want) {
			t.Errorf("got %v, want %v", cause, want)
		}
	}
}

func TestNestedContextChecksTheOuterDeadline(t *testing.T) {
	s := &Session{}
	s.deadline.Store(math.MaxInt64)
	life, end := context.WithCancelCause(t.Context())
	s.life, s.end = &checked{life, s.checkDeadline}, end
	outer, cancelOuter := within(t.Context(), s.life)
	defer cancelOuter(nil)
	inner, cancelInner := within(outer, t.Context())
	defer cancelInner(nil)
	s.deadline.Store(0) // as after a pause
	if cause := context.Cause(inner); !errors.Is(cause, ErrSessionExpired) {
		t.Fatalf("got %v", cause)
	}
}

func TestResetStreamHasAnUnknownOutcome(t *testing.T) {
	reset := status.Error(codes.ResourceExhausted, "stream terminated by RST_STREAM with error code: ENHANCE_YOUR_CALM")
	if failure := fromStatus(reset, true); !failure.MayHaveApplied || !failure.isTemporary() {
		t.Fatal(failure)
	}
}
