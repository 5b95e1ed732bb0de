package conclave

import (
	"context"
	"sync"

	pb "conclave.example/conclave/conclavepb"
)

// earlyEndsMax is how many ends of unknown claims a session remembers.
const earlyEndsMax = 1024

// claims tells a session's attempts when the cluster announces the end of their claims. An attempt
// leaves before it reports, so its own report never looks like such an end.
type claims struct {
	mu   sync.Mutex
	held map[claimID]heldClaim
	// early has the ends that may have overtaken the response of their take, and arrivals their order.
	early    map[claimID]pb.ClaimEnded_Reason
	arrivals []claimID
	// listed are the claims at the revision listedAt, the highest of any list so far.
	listed   map[claimID]bool
	listedAt uint64
}

type claimID struct{ number, token uint64 }

type heldClaim struct {
	attempt   uint32
	interrupt context.CancelCauseFunc
}

// add tracks a claim, which may have ended already.
func (cs *claims) add(id claimID, claim heldClaim) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.held == nil {
		cs.held = map[claimID]heldClaim{}
	}
	cs.held[id] = claim
	if reason, ok := cs.early[id]; ok || cs.isMissing(id) {
		cs.interrupt(id, reason)
	}
}

// remove stops tracking a claim, and reports whether it is still held as far as the session knows.
func (cs *claims) remove(id claimID) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	_, isHeld := cs.held[id]
	delete(cs.held, id)
	return isHeld
}

// holds reports whether a claim is tracked: its attempt has not begun to report, and no end was announced.
func (cs *claims) holds(id claimID) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	_, isHeld := cs.held[id]
	return isHeld
}

func (cs *claims) end(ended *pb.ClaimEnded) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	id := claimID{ended.GetClaim().GetNumber(), ended.GetClaim().GetToken()}
	if _, isHeld := cs.held[id]; isHeld {
		cs.interrupt(id, ended.Reason)
		return
	}
	if cs.early == nil {
		cs.early = map[claimID]pb.ClaimEnded_Reason{}
	}
	cs.early[id], cs.arrivals = ended.Reason, append(cs.arrivals, id)
	if len(cs.arrivals) > earlyEndsMax {
		delete(cs.early, cs.arrivals[0])
		cs.arrivals = cs.arrivals[1:]
	}
}

// list reveals the ends that no stream has delivered.
func (cs *claims) list(snapshot *pb.SessionAttached) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if snapshot.ClaimsUpTo < cs.listedAt {
		return
	}
	cs.listedAt, cs.listed = snapshot.ClaimsUpTo, make(map[claimID]bool, len(snapshot.Claims))
	for _, claim := range snapshot.Claims {
		cs.listed[claimID{claim.Number, claim.Token}] = true
	}
	for id := range cs.held {
		if cs.isMissing(id) {
			cs.interrupt(id, pb.ClaimEnded_ENDED)
		}
	}
}

// isMissing needs the mutex.
func (cs *claims) isMissing(id claimID) bool { return id.token <= cs.listedAt && !cs.listed[id] }

// interrupt needs the mutex.
func (cs *claims) interrupt(id claimID, reason pb.ClaimEnded_Reason) {
	claim := cs.held[id]
	delete(cs.held, id)
	switch reason {
	case pb.ClaimEnded_CANCELLED:
		claim.interrupt(newError(ErrJobCancelled, "job %d was cancelled", id.number))
	case pb.ClaimEnded_TIMED_OUT:
		claim.interrupt(newError(ErrAttemptTimedOut, "attempt %d of job %d timed out", claim.attempt, id.number))
	default:
		claim.interrupt(newError(ErrClaimLost, "the claim of job %d has ended", id.number))
	}
}
