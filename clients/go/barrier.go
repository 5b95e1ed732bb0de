package conclave

import (
	"context"

	pb "conclave.example/conclave/conclavepb"
)

const partyBytesMax = 256

// Barrier is a handle to a barrier, which releases its parties together and can be used again.
type Barrier struct {
	scope   scope
	name    string
	parties uint32
	party   string
}

// Passage describes one party's passage through a barrier.
type Passage struct {
	// Generation is the same for parties that were released together, and higher for later ones.
	Generation uint64
	// Index is the party's position in arrival order, from 0.
	Index uint32
}

// Barrier returns a handle to the barrier with this name, which opens for this many parties.
func (sc scope) Barrier(name string, parties uint32) Barrier {
	return Barrier{scope: sc, name: name, parties: parties}
}

// As returns a handle that waits as the named party, so that a restarted process counts once: it
// replaces a waiting party of that name, whose Wait fails with the reason CANCELLED. The name has at
// most 256 bytes.
func (b Barrier) As(party string) Barrier {
	b.party = party
	return b
}

// Wait waits until all parties wait; each call is one party. If ctx ends first, the party leaves,
// and was not counted unless [MayHaveApplied] reports that the cluster did not confirm it.
func (b Barrier) Wait(ctx context.Context) (Passage, error) {
	if len(b.party) > partyBytesMax {
		return Passage{}, newError(ErrInvalid, "the party's name has more than %d bytes", partyBytesMax)
	}
	s, err := b.scope.sessionToWrite(ctx)
	if err != nil {
		return Passage{}, err
	}
	response, err := await(ctx, s, subject{kind: kindBarrier, name: b.name}, func(ctx context.Context, r request) (*pb.WaitBarrierResponse, error) {
		return pb.NewBarrierClient(r).Wait(ctx, &pb.WaitBarrierRequest{
			Name: b.name, SessionId: s.id, Number: r.number, Parties: b.parties, Party: b.party, WaitMs: r.waitMs,
		})
	})
	return Passage{response.GetGeneration(), response.GetIndex()}, err
}
