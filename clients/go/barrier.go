package conclave

import (
	"context"

	pb "conclave.example/conclave/conclavepb"
)

// Barrier is a handle to a barrier, which releases its parties together and can be used again.
type Barrier struct {
	scope   scope
	name    string
	parties uint32
}

// Passage describes one party's passage through a barrier.
type Passage struct {
	// Generation is the same for parties that were released together, and higher for later ones.
	Generation uint64
	// Index is the party's position in arrival order, from 0.
	Index uint32
}

// Barrier returns a handle to the barrier with this name, which opens for this many parties.
func (sc scope) Barrier(name string, parties uint32) Barrier { return Barrier{sc, name, parties} }

// Wait waits until all parties wait; each call is one party. If ctx ends first, the party leaves,
// and was not counted unless [MayHaveApplied] reports that the cluster did not confirm it.
func (b Barrier) Wait(ctx context.Context) (Passage, error) {
	s, err := b.scope.session(ctx)
	if err != nil {
		return Passage{}, err
	}
	response, err := await(ctx, s, func(ctx context.Context, r request) (*pb.WaitBarrierResponse, error) {
		return pb.NewBarrierClient(r).Wait(ctx, &pb.WaitBarrierRequest{
			Name: b.name, SessionId: s.id, Number: r.number, Parties: b.parties,
		})
	}, nil)
	return Passage{response.GetGeneration(), response.GetIndex()}, err
}
