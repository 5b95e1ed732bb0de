package conclave

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// overlapWait is how long a new grant of a slot waits for the call of an earlier one.
const overlapWait = time.Second

// slotWork is what the memberships of one Serve share, since a call can outlast its session.
type slotWork struct {
	call  func(context.Context, *Slot) error
	calls sync.WaitGroup
	// turns has, by index, a channel that is full while a call runs.
	turns sync.Map
}

// takeTurn waits for the index's earlier call. ok is false if that still runs after overlapWait.
func (w *slotWork) takeTurn(index int) (end func(), ok bool) {
	stored, _ := w.turns.LoadOrStore(index, make(chan struct{}, 1))
	turn := stored.(chan struct{})
	select {
	case turn <- struct{}{}:
		return func() { <-turn }, true
	case <-time.After(overlapWait):
		return nil, false
	}
}

// membership serves slots from one join to its leave.
type membership struct {
	slots   Slots
	session *Session
	owner   string
	work    *slotWork
	// serving ends with the context of Serve, or with the session.
	serving context.Context
	stop    context.CancelCauseFunc
	calls   tally
	// ended is closed when no more slots are accepted.
	ended chan struct{}

	// The session's mutex guards the rest.
	highestToken uint64
	isDraining   bool
}

func newMembership(ctx context.Context, of Slots, s *Session, work *slotWork) *membership {
	m := &membership{slots: of, session: s, owner: "go-" + rand.Text(), work: work, ended: make(chan struct{})}
	m.serving, m.stop = within(ctx, s.life)
	return m
}

// run returns why the membership has ended, once all of its calls have, or its session has.
func (m *membership) run(value []byte) error {
	defer m.stop(nil)
	defer m.listen()()
	err := m.join(value)
	if err == nil {
		<-m.serving.Done()
		err = context.Cause(m.serving)
	} else if !MayHaveApplied(err) {
		return err
	}
	m.drain()
	select {
	case <-m.calls.zero():
	case <-m.session.life.Done():
		return err
	}
	_ = m.session.client.background(func() error {
		m.abandonIfRefused(m.leave(laneReleases, false))
		return nil
	})(m.serving)
	return err
}

func (m *membership) listen() (stop func()) {
	s := m.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.memberships == nil {
		s.memberships = map[string]*membership{}
	}
	s.memberships[m.owner] = m
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.memberships, m.owner)
		close(m.ended)
	}
}

func (m *membership) join(value []byte) error {
	_, err := execute(m.serving, m.session.scope, func(r request) (*pb.JoinSlotsResponse, error) {
		return pb.NewSlotsClient(r).Join(m.serving, &pb.JoinSlotsRequest{
			Name: m.slots.name, SessionId: r.session.id, Owner: m.owner, Number: r.number,
			Count: uint32(m.slots.count), Value: value,
		})
	})
	return err
}

// drain starts no more calls, and keeps the slots that are given up from returning.
func (m *membership) drain() {
	m.stop(nil)
	m.session.mu.Lock()
	defer m.session.mu.Unlock()
	m.isDraining = true
	// In this lane it does not wait behind the resignations. If it fails, slots only move later.
	go m.leave(laneCalls, true)
}

func (m *membership) leave(lane lane, isDrain bool) error {
	s := m.session
	_, err := executeIn(context.Background(), s, lane, func(r request) (*pb.LeaveSlotsResponse, error) {
		// Acknowledging all finished requests keeps an interrupted join from applying after this.
		r.prepare = func(*Error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.requests.acknowledge(r.number, true)
		}
		return pb.NewSlotsClient(r).Leave(context.Background(), &pb.LeaveSlotsRequest{
			Name: m.slots.name, SessionId: s.id, Owner: m.owner, Number: r.number, Drain: isDrain,
		})
	})
	return err
}

// abandonIfRefused takes the outcome of a leave or resignation.
func (m *membership) abandonIfRefused(err error) {
	// These mean that the session has nothing to give up.
	for _, reason := range []Reason{ErrNotHolder, ErrPermissionDenied} {
		if errors.Is(err, reason) {
			return
		}
	}
	if err != nil {
		m.session.abandon(err)
	}
}

// offerSlots passes grants that were held at a revision to their memberships. It needs the mutex.
func (s *Session) offerSlots(revision uint64, granted ...*pb.Grant) {
	slices.SortFunc(granted, func(a, b *pb.Grant) int { return cmp.Compare(a.Token, b.Token) })
	for _, g := range granted {
		// A new stream repeats the grants, and tokens increase.
		if m := s.memberships[g.Owner]; m != nil && g.Token > m.highestToken {
			m.highestToken = g.Token
			m.accept(&grant{session: s, name: g.Lock, owner: g.Owner, token: g.Token, revision: revision})
		}
	}
}

// accept needs the session's mutex.
func (m *membership) accept(g *grant) {
	index, err := strconv.Atoi(strings.TrimPrefix(g.name, m.slots.name+"/"))
	if err != nil {
		return
	}
	g.begin(m.serving, kindElection)
	m.session.grants.add(g)
	slot := &Slot{&Leadership{g}, index}
	if m.isDraining {
		go m.decline(slot)
		return
	}
	m.calls.add(1)
	m.work.calls.Go(func() {
		defer m.calls.add(-1)
		defer func() { go m.resign(slot) }()
		m.serve(slot)
	})
}

// decline gives up a slot that was granted just before the drain. If it did not wait for that to
// apply, the slot would be granted again.
func (m *membership) decline(slot *Slot) {
	select {
	case <-slot.SteppingDown():
	case <-m.ended:
	}
	m.resign(slot)
}

func (m *membership) resign(slot *Slot) {
	if err := slot.Resign(context.Background()); !slot.isLost() {
		m.abandonIfRefused(err)
	}
}

// serve calls work, unless the slot is already to be given up, or its earlier call hangs.
func (m *membership) serve(slot *Slot) {
	endTurn, ok := m.work.takeTurn(slot.index)
	if !ok {
		m.session.client.config.Logger.Warn("conclave: the earlier work on a slot still runs; giving it up", "slot", slot.name)
		return
	}
	ctx, cancel := slot.enclose(m.serving)
	defer cancel(nil)
	defer slot.stepDownWith(m.serving)()
	if ctx.Err() != nil || slot.IsSteppingDown() {
		endTurn()
		return
	}
	var err error
	defer func() { // also after runtime.Goexit
		if panicked := recover(); panicked != nil {
			crashed := newCrash(panicked)
			err = errors.New(crashed.message() + crashed.place)
		}
		cancel(nil)
		endTurn()
		m.review(slot, err)
	}()
	err = m.work.call(ctx, slot)
}

// review logs how work has ended. If that was early, it pauses, since the slot may come right back.
func (m *membership) review(slot *Slot, err error) {
	log, isInterrupted := m.session.client.config.Logger, m.serving.Err() != nil || slot.isLost()
	if !isInterrupted && !slot.wasAskedToStepDown() {
		log.Warn("conclave: the work on a slot ended early; giving it up", "slot", slot.name, "error", err)
		sleep(m.serving, retryPause)
	} else if !isOrderlyStop(err) && !errors.Is(err, m.serving.Err()) {
		log.Warn("conclave: the work on a slot failed while it was stopping", "slot", slot.name, "error", err)
	}
}
