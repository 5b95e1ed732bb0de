package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	"conclave.example/conclave"
)

// runOwners runs the commands of the group "owners". arguments are those after the name.
func (d *driver) runOwners(ctx context.Context, verb, name string, arguments []string) (any, error) {
	slots := func() conclave.Slots { return d.client.Slots(name, int(number(arguments[0]))) }
	switch verb {
	case "preside":
		election := d.client.Election(name).WithPriority(uint32(number(arguments[1])))
		if len(arguments) > 2 {
			election = election.PreemptAfter(millis(arguments[2]))
		}
		return "", cmp.Or(d.preside(ctx, election, arguments[0]), ctx.Err())
	case "slots":
		return "", cmp.Or(d.serveSlots(ctx, slots(), arguments[1]), ctx.Err())
	case "transfer":
		to, within := conclave.TransferTo([]byte(arguments[0])), conclave.TransferWithin(millis(arguments[1]))
		return termOf(d.client.Election(name).Transfer(ctx, to, within))
	case "move":
		return termOf(slots().Transfer(ctx, int(number(arguments[1])), conclave.TransferTo([]byte(arguments[2]))))
	case "drain":
		return "", slots().Drain(ctx, []byte(arguments[1]))
	case "resume":
		return "", slots().Resume(ctx, []byte(arguments[1]))
	case "hold":
		lock, err := d.client.TryLock(ctx, name, conclave.AtLeast(millis(arguments[0])))
		if err != nil {
			return nil, err
		}
		return lock.Token(), lock.Unlock(ctx)
	}
	return nil, fmt.Errorf("unknown command %q", verb)
}

func (d *driver) preside(ctx context.Context, election conclave.Election, value string) error {
	return election.Lead(ctx, []byte(value), func(_ context.Context, l *conclave.Leadership) error {
		return d.own(value, l.SteppingDown())
	})
}

func (d *driver) serveSlots(ctx context.Context, slots conclave.Slots, value string) error {
	var hasHung atomic.Bool
	return slots.Serve(ctx, []byte(value), func(_ context.Context, slot *conclave.Slot) error {
		if strings.HasPrefix(value, "hang") && slot.Index() == 0 && !hasHung.Swap(true) {
			return d.own(value, nil)
		}
		return d.own(value, slot.SteppingDown())
	})
}

// own is the function of a leader or of a slot's owner.
func (d *driver) own(value string, until <-chan struct{}) error {
	d.count(context.Background(), value+"-started")
	if strings.HasPrefix(value, "fail") {
		return errors.New("the function failed at its start")
	}
	<-until
	d.count(context.Background(), value+"-ended")
	if strings.HasPrefix(value, "throw") {
		return errors.New("the function failed while stepping down")
	}
	return nil
}

func termOf(leader *conclave.Leader, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return leader.Term, nil
}
