package conclave

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// The cluster allows a session 4,096 unfinished requests. Each kind has a share of its own, so that
// none can block another. The rest is for finished requests that are not yet acknowledged.
const (
	callsMax    = 512
	releasesMax = 256
	waitsMax    = 2816
	// reserveMax is a further share for takes and barrier parties, which must be present to count.
	reserveMax = 256
)

const (
	// lineThreshold is the number of waits from which each name gets at most lineMax more.
	lineThreshold = 1024
	lineMax       = 256
	// A wait that finds no room asks again after pollPause, plus pollCost for each such wait.
	pollPause = 250 * time.Millisecond
	pollCost  = 5 * time.Millisecond
)

// slots is a FIFO semaphore with one item for each slot in use.
type slots chan struct{}

func (s slots) tryTake() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// room decides when a session's calls may be sent.
type room struct {
	calls, releases, waits, reserve slots
	// inLine counts the waits that are in a line, and polling those that found no room.
	inLine, polling atomic.Int64

	mu    sync.Mutex
	lines map[subject]*line
}

func newRoom() *room {
	return &room{
		calls: make(slots, callsMax), releases: make(slots, releasesMax),
		waits: make(slots, waitsMax), reserve: make(slots, reserveMax), lines: map[subject]*line{},
	}
}

// subject is what a call waits for.
type subject struct {
	kind, name string
	// Waits for a lock, election or counter that also agree in these end in the order of arrival.
	owner   string
	atLeast int64
}

// The kinds of subjects, as the log names them.
const (
	kindLock     = "lock"
	kindElection = "election"
	kindCounter  = "counter"
	kindBarrier  = "barrier"
	kindQueue    = "queue"
	kindJob      = "job"
)

func (s subject) isOrdered() bool { return s.kind != kindBarrier && s.kind != kindQueue }

// line holds back the waits for one subject that could not end yet anyway.
type line struct {
	front slots
	size  int // guarded by room.mu
}

// join adds a wait to the subject's line, until leave is called.
func (r *room) join(to subject) (front slots, leave func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.lines[to]
	if l == nil {
		l = &line{front: make(slots, lineMax)}
		r.lines[to] = l
	}
	l.size++
	r.inLine.Add(1)
	return l.front, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.inLine.Add(-1)
		if l.size--; l.size == 0 {
			delete(r.lines, to)
		}
	}
}

// occupy waits for a slot.
func (s *Session) occupy(ctx, life context.Context, from slots) error {
	if from.tryTake() {
		return nil
	}
	select {
	case from <- struct{}{}:
		return nil
	case <-ctx.Done():
	case <-life.Done():
	}
	return s.client.explain(endedBy(ctx, life, false), nil)
}

// waitFor makes a call that waits in the cluster, once there is room for it. Until then it repeats
// the call as a probe, which does not wait, so that other waits cannot block one that could end.
// call must finish the request.
func waitFor[T any](ctx context.Context, s *Session, wanted subject, call func(request) (T, error)) (none T, err error) {
	if wanted.kind != kindQueue { // An idle worker is nothing to report.
		defer s.client.reportLongWait(wanted)()
	}
	room := s.room
	if wanted.isOrdered() && (len(room.waits) >= lineThreshold || room.inLine.Load() > 0) {
		front, leave := room.join(wanted)
		defer leave()
		if err := s.occupy(ctx, s.life, front); err != nil {
			return none, err
		}
		defer func() { <-front }()
	}
	if room.waits.tryTake() {
		return call(s.number(room.waits).waiting())
	}
	return pollFor(ctx, s, wanted, call)
}

func pollFor[T any](ctx context.Context, s *Session, wanted subject, call func(request) (T, error)) (none T, err error) {
	room, reserve := s.room, slots(nil)
	if !wanted.isOrdered() {
		if reserve = room.reserve; reserve.tryTake() {
			return call(s.number(reserve).waiting())
		}
	}
	for {
		r, err := s.begin(ctx, laneCalls)
		if err != nil {
			return none, err
		}
		r.waitMs = new(uint64)
		if response, err := call(r); !errors.Is(err, ErrLockHeld) && !errors.Is(err, errWaitTimedOut) {
			return response, err
		}
		var taken slots
		select {
		case room.waits <- struct{}{}:
			taken = room.waits
		case reserve <- struct{}{}:
			taken = reserve
		case <-time.After(pollPause + pollCost*time.Duration(room.polling.Add(1))):
		case <-ctx.Done():
		case <-s.life.Done():
		}
		room.polling.Add(-1)
		if taken != nil {
			return call(s.number(taken).waiting())
		}
	}
}
