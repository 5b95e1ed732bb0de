package conclave

import (
	"context"
	"errors"
	"strconv"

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
}

// Slots returns a handle to the slots with this name. All members must give the same count, from 1
// to 4,096.
func (sc scope) Slots(name string, count int) Slots { return Slots{sc, name, count} }

// Serve joins the members, and calls work in a goroutine for each slot that it is granted. value, of
// up to 1 KiB, is proclaimed in each.
//
// work must return once its slot is stepping down (see [Leadership.SteppingDown]), since the slot
// moves only then. Its context ends with ctx, or when the slot is lost. If it returns or panics
// earlier, that is logged, and the slot is given up after a second and granted again. Calls for one
// index never overlap.
//
// Serve outlasts outages, and a [Client]'s also lost sessions. It returns an error if the cluster
// rejects the member, as for another count. When ctx ends, it waits for work, leaves and returns nil.
func (s Slots) Serve(ctx context.Context, value []byte, work func(context.Context, *Slot) error) error {
	if work == nil {
		return newError(ErrInvalid, "Serve needs a function")
	} else if s.count < 1 || s.count != int(int32(s.count)) {
		return newError("INVALID_COUNT", "%d is not a valid count of slots", s.count)
	}
	for ctx.Err() == nil {
		session, err := s.scope.session(ctx)
		if err == nil {
			err = newMembership(ctx, s, session, work).run(value)
		}
		if ctx.Err() != nil {
			return nil
		} else if errors.Is(err, ErrUpgradeUnfinished) || !s.scope.shouldRetry(err) {
			return err
		}
		s.scope.client.config.Logger.Warn("conclave: not serving slots; joining again", "slots", s.name, "error", err)
		sleep(ctx, retryPause)
	}
	return nil
}

// Owner returns the owner of a slot, or nil if it has none. It is linearizable.
func (s Slots) Owner(ctx context.Context, index int) (*Leader, error) {
	if index < 0 || index >= s.count {
		return nil, newError(ErrInvalid, "there is no slot %d among %d", index, s.count)
	}
	return s.scope.Election(slotName(s.name, index)).Leader(ctx)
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
			})
		}
	}
	return members, orTooOld(err)
}

func indexesOf(listed []uint32) (indexes []int) {
	for _, index := range listed {
		indexes = append(indexes, int(index))
	}
	return indexes
}

func slotName(name string, index int) string { return name + "/" + strconv.Itoa(index) }
