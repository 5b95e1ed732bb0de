package conclave

import (
	"context"
	"errors"
	"strconv"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// Slots is a handle to a fixed number of fenced shards, which the cluster spreads evenly over the
// members that serve them.
type Slots struct {
	scope scope
	name  string
	count int
}

// Slot is an owned shard. Slot 7 of the slots N is the leadership of the election N/7.
type Slot struct {
	*Leadership
	index int
}

// Index returns the slot's number, from 0 to one less than the count.
func (s *Slot) Index() int { return s.index }

// SlotMember describes one call of [Slots.Serve], in any process.
type SlotMember struct {
	_           struct{}
	SessionID   int64
	SessionName string
	Value       []byte
	// Slots has its indexes in ascending order, and SteppingDown those that it was asked to give up.
	Slots, SteppingDown []int
	// Draining means that it is about to leave.
	Draining bool
	// Drained means that its value gets no slots until it is resumed; see [Slots.Drain].
	Drained bool
	// Benched is how much longer new slots avoid it because it has failed, or 0. BenchReason is text
	// for people, such as "gave up slot 7".
	Benched     time.Duration
	BenchReason string
}

// Slots returns a handle to the slots with this name. All members must give the same count, from 1
// to 4,096.
func (sc scope) Slots(name string, count int) Slots { return Slots{sc, name, count} }

// Serve joins the members, and calls work in a goroutine for each slot that it is granted. value, of
// up to 1 KiB, is proclaimed in each. It also identifies the process, so give each its own.
//
// work must return once its slot is stepping down (see [Leadership.UntilStepDown]), since the slot
// moves only then. Its context ends with ctx, or when the slot is lost, after which writes with it fail; see
// [DespiteLoss]. If it returns or panics
// earlier, that is logged, and the slot is given up after a second, which may bench the value. Calls for
// one index never overlap: a new grant is given up if the earlier call still runs a second later.
//
// Serve outlasts outages. A [Client]'s also joins again after a lost session, without waiting for work.
// It returns an error if the cluster rejects the member, as for another count. When ctx ends, it leaves
// and returns nil. Either way, it returns only after all calls of work have.
func (s Slots) Serve(ctx context.Context, value []byte, work func(context.Context, *Slot) error) error {
	if work == nil {
		return newError(ErrInvalid, "Serve needs a function")
	} else if s.count < 1 || s.count != int(int32(s.count)) {
		return newError("INVALID_COUNT", "%d is not a valid count of slots", s.count)
	}
	shared := &slotWork{call: work}
	defer shared.calls.Wait()
	var last *Session
	for ctx.Err() == nil {
		session, err := s.scope.session(ctx)
		if err == nil {
			if last != nil && last != session {
				go last.closeLost() // The new session shows that the cluster responds again.
			}
			last = session
			err = newMembership(ctx, s, session, shared).run(value)
		}
		if ctx.Err() != nil {
			return nil
		} else if !s.scope.shouldRetry(err) {
			return err
		}
		s.scope.client.config.Logger.Warn("conclave: not serving slots; joining again", "slots", s.name, "error", err)
		if errors.Is(err, ErrSessionLost) {
			sleep(ctx, backoff(20))
		} else {
			sleep(ctx, retryPause)
		}
	}
	return nil
}

// Owner returns the owner of a slot, or nil if it has none. It is linearizable.
func (s Slots) Owner(ctx context.Context, index int) (*Leader, error) {
	election, err := s.election(index)
	if err != nil {
		return nil, err
	}
	return election.Leader(ctx)
}

// Transfer moves a slot, by default to the other member with the fewest, and returns its new owner.
// It works like [Election.Transfer].
func (s Slots) Transfer(ctx context.Context, index int, options ...TransferOption) (*Leader, error) {
	election, err := s.election(index)
	if err != nil {
		return nil, err
	}
	return election.Transfer(ctx, options...)
}

func (s Slots) election(index int) (Election, error) {
	if index < 0 || index >= s.count {
		return Election{}, newError(ErrInvalid, "there is no slot %d among %d", index, s.count)
	}
	return s.scope.Election(slotName(s.name, index)), nil
}

// Drain moves all slots away from the members with this value, and waits until they own none. They get
// no slots until [Slots.Resume], even if they restart. The wait outlasts outages; if ctx ends, the drain
// continues. It is safe to repeat.
//
// It fails with [ErrInvalid] if the value is unknown, [ErrNoSuccessor] if no other member could take the
// slots, and [ErrTransferFailed] if the value is resumed meanwhile.
func (s Slots) Drain(ctx context.Context, value []byte) error {
	conn := caller{client: s.scope.client, life: s.scope.client.life, waits: true, obeysBlocks: true}
	_, err := pb.NewSlotsClient(conn).Drain(ctx, &pb.DrainSlotsRequest{Name: s.name, Value: value})
	return err
}

// Resume ends the drain and the bench of a value. It does not wait for slots to move.
func (s Slots) Resume(ctx context.Context, value []byte) error {
	request := &pb.DrainSlotsRequest{Name: s.name, Value: value, Resume: true}
	_, err := pb.NewSlotsClient(s.scope.client.idempotent()).Drain(ctx, request)
	return err
}

// Members returns the members in the order in which they joined. It is linearizable.
func (s Slots) Members(ctx context.Context) ([]SlotMember, error) {
	if s.name == "" { // That would list all slots.
		return nil, newError("INVALID_NAME", "the name is empty")
	}
	listed, err := pb.NewSlotsClient(s.scope.client.reading()).List(ctx, &pb.ListSlotsRequest{Name: s.name})
	var members []SlotMember
	for _, info := range listed.GetSlots() {
		for _, m := range info.Members {
			members = append(members, SlotMember{
				SessionID: m.SessionId, SessionName: m.SessionName, Value: m.Value,
				Slots: indexesOf(m.Slots), SteppingDown: indexesOf(m.SteppingDown), Draining: m.Draining,
				Drained: m.Drained, Benched: time.Duration(m.BenchedMs) * time.Millisecond, BenchReason: m.BenchReason,
			})
		}
	}
	return members, err
}

func indexesOf(listed []uint32) (indexes []int) {
	for _, index := range listed {
		indexes = append(indexes, int(index))
	}
	return indexes
}

func slotName(name string, index int) string { return name + "/" + strconv.Itoa(index) }
