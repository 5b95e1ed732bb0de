package conclave

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"

	pb "conclave.example/conclave/conclavepb"
)

// grants tracks which of a session's grants are held. Responses and events travel separately, so
// a loss or a request to step down can arrive before the response that makes the grant.
type grants struct {
	// held is by token, which the entries of a reentrant lock share.
	held   map[uint64][]*grant
	losses map[uint64]loss // by token
	// stepDowns has, by token, the latest request whose response could carry the leadership.
	stepDowns map[uint64]uint64
	// listed are the tokens that the session held at revision listedAt.
	listed   []uint64
	listedAt uint64
	// heardAt is the highest revision of any event about grants so far.
	heardAt uint64
	// finished is the request up to which events were last forgotten.
	finished uint64
}

type loss struct {
	cause *Error
	// lastRequest is the latest request whose response could carry the lost grant.
	lastRequest uint64
}

// add tracks a grant, which may be lost already.
func (gs *grants) add(g *grant) {
	if gs.held == nil {
		gs.held = map[uint64][]*grant{}
	}
	gs.held[g.token] = append(gs.held[g.token], g)
	if early, ok := gs.losses[g.token]; ok {
		g.end(early.cause)
	}
	if _, ok := gs.stepDowns[g.token]; ok && g.stepDown != nil {
		g.stepDown(ErrAskedToStepDown)
	}
	gs.checkListed(g)
}

func (gs *grants) remove(g *grant) {
	gs.held[g.token] = slices.DeleteFunc(gs.held[g.token], func(other *grant) bool { return other == g })
	if len(gs.held[g.token]) == 0 {
		delete(gs.held, g.token)
	}
}

func (gs *grants) askToStepDown(token, lastRequest uint64) {
	for _, g := range gs.held[token] {
		if g.stepDown != nil {
			g.stepDown(ErrAskedToStepDown)
			return
		}
	}
	if gs.stepDowns == nil {
		gs.stepDowns = map[uint64]uint64{}
	}
	gs.stepDowns[token] = lastRequest
}

func (gs *grants) lose(token uint64, l loss) {
	for _, g := range gs.held[token] {
		g.end(l.cause)
	}
	if gs.losses == nil {
		gs.losses = map[uint64]loss{}
	}
	gs.losses[token] = l
}

// list reveals the losses that no stream has delivered.
func (gs *grants) list(revision uint64, listed []*pb.Grant) {
	gs.listedAt, gs.listed = revision, nil
	for _, g := range listed {
		gs.listed = append(gs.listed, g.Token)
	}
	slices.Sort(gs.listed)
	for _, entries := range gs.held {
		for _, g := range entries {
			gs.checkListed(g)
		}
	}
}

func (gs *grants) checkListed(g *grant) {
	if _, ok := slices.BinarySearch(gs.listed, g.token); !ok && g.revision <= gs.listedAt {
		g.end(lossCause(pb.LossReason_LOSS_REASON_KEY_DELETED, ""))
	}
}

// forget drops the events that no outstanding response can refer to.
func (gs *grants) forget(finished uint64) {
	if finished == gs.finished {
		return // Behind a long wait, each of many releases would scan all events.
	}
	gs.finished = finished
	maps.DeleteFunc(gs.losses, func(_ uint64, l loss) bool { return l.lastRequest <= finished })
	maps.DeleteFunc(gs.stepDowns, func(_, lastRequest uint64) bool { return lastRequest <= finished })
}

// watch follows the session's events until it ends.
func (s *Session) watch() {
	open := func(ctx context.Context, conn *grpc.ClientConn) (receiver[*pb.SessionEvent], error) {
		stream, err := pb.NewSessionClient(conn).Watch(ctx)
		if err == nil {
			err = stream.Send(&pb.WatchSessionsRequest{SessionId: s.id, Attachment: attachment})
		}
		if err == io.EOF {
			err = nil // Recv returns the cause.
		}
		return stream, err
	}
	events := source[*pb.SessionEvent]{open: open, greets: true, subject: slog.String("session", fmt.Sprintf("%x", s.id))}
	for {
		err := follow(s.life, s.client, events, s.deliver)
		s.noteError(err)
		if !sleep(s.life, time.Second) {
			return
		}
		s.client.config.Logger.Warn("conclave: cannot watch the session for lost grants; retrying", "error", err)
	}
}

// deliver applies an event, and reports whether more can follow. Those of the stream and of renewals
// overtake each other.
func (s *Session) deliver(event *pb.SessionEvent) bool {
	if ended := event.GetClaimEnded(); ended != nil {
		s.claims.end(ended) // Its revision says nothing about grants.
		return true
	} else if snapshot := event.GetAttached(); snapshot != nil {
		s.claims.list(snapshot)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grants.heardAt = max(s.grants.heardAt, event.Revision)
	switch e := event.Event.(type) {
	case *pb.SessionEvent_Attached:
		if event.Revision == s.grants.heardAt {
			s.applySnapshot(event.Revision, e.Attached)
		}
	case *pb.SessionEvent_StepDown:
		s.grants.askToStepDown(e.StepDown.Token, s.requests.last)
	case *pb.SessionEvent_SlotGranted:
		if event.Revision > s.grants.listedAt {
			s.offerSlots(event.Revision, e.SlotGranted)
		}
	case *pb.SessionEvent_GrantLost:
		s.applyLoss(e.GrantLost)
	case *pb.SessionEvent_Ended:
		cause := lossCause(e.Ended.Reason, "")
		if !cause.Is(ErrSessionLost) {
			cause = newError(ErrSessionLost, "the session has ended")
		}
		s.end(cause)
		return false
	}
	return true
}

// applySnapshot needs the mutex.
func (s *Session) applySnapshot(revision uint64, snapshot *pb.SessionAttached) {
	// These come first because they carry the reason, which the list lacks.
	for _, lost := range snapshot.Forced {
		s.applyLoss(lost)
	}
	s.grants.list(revision, snapshot.Grants)
	// This comes first, so that no work starts on a slot that is to be given up.
	for _, asked := range snapshot.StepDowns {
		s.grants.askToStepDown(asked.Token, s.requests.last)
	}
	s.offerSlots(revision, snapshot.Grants...)
}

// applyLoss needs the mutex.
func (s *Session) applyLoss(lost *pb.GrantLost) {
	s.grants.lose(lost.GetGrant().GetToken(), loss{lossCause(lost.Reason, lost.Detail), s.requests.last})
}

func lossCause(reason pb.LossReason, detail string) *Error {
	switch reason {
	case pb.LossReason_LOSS_REASON_SESSION_EXPIRED:
		return newError(ErrSessionExpired, "the session was not renewed in time")
	case pb.LossReason_LOSS_REASON_SESSION_CLOSED:
		return newError(ErrSessionClosed, "the session was closed")
	case pb.LossReason_LOSS_REASON_REVOKED:
		return newError(ErrSessionRevoked, "the session's lease was revoked")
	case pb.LossReason_LOSS_REASON_SUPERSEDED:
		return newError("SESSION_SUPERSEDED", "another process took over the session")
	case pb.LossReason_LOSS_REASON_FORCED:
		return newError(ErrForced, "%s", detail)
	}
	return newError(ErrKeyDeleted, "the grant's key was deleted")
}
