package conclave

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
)

const (
	// mergedCallsMax is how many calls of one queue may be in flight before items gather. With only
	// one, a second caller would wait for two round trips.
	mergedCallsMax = 4
	// A merged call with this many items or bytes is full, and is sent at once.
	mergedItemsMax = 256
	mergedBytesMax = 64 << 10
	// itemBytesMax is the size of the largest item that is merged.
	itemBytesMax = 8000
)

// merger combines a session's concurrent calls, since a command costs the cluster far more than an
// item in it. No item waits for a timer or for another item, only for calls that are in flight.
type merger[Item, Response any] struct {
	session *Session
	lane    lane
	send    func(context.Context, request, string, []Item) (Response, error)
	// strip returns the smallest item that the cluster accepts in the place of this one.
	strip func(Item) Item

	mu       sync.Mutex
	backlogs map[string]*backlog[Item, Response]
}

func newMerger[Item, Response any](
	s *Session, lane lane, send func(context.Context, request, string, []Item) (Response, error), strip func(Item) Item,
) *merger[Item, Response] {
	return &merger[Item, Response]{
		session: s, lane: lane, send: send, strip: strip, backlogs: map[string]*backlog[Item, Response]{},
	}
}

// backlog holds the unsent items of one queue.
type backlog[Item, Response any] struct {
	unsent     []*part[Item, Response]
	bytes      int
	calls      int // in flight
	isFlushDue bool
}

// part is one caller's share of a call.
type part[Item, Response any] struct {
	ctx   context.Context
	item  Item
	bytes int
	// onSent, if set, is as for [caller].
	onSent func()

	// done is closed once the caller has a response, an error, or must send the item itself.
	done chan struct{}
	// leave is set while the item is in a merged call, and guarded by merger.mu.
	leave func()
	// hasTurn: the item is the only one, and counts as a call in flight. isSplit: its call was rejected.
	hasTurn, isSplit bool
	response         Response
	index            int
	err              error
}

// submit sends an item, and returns the response with the item's index in the request. The item must
// not change afterwards. If ctx ends before the item joins a call, it is never sent.
func (m *merger[Item, Response]) submit(ctx context.Context, queue string, item Item, bytes int, onSent func()) (response Response, index int, err error) {
	p := &part[Item, Response]{ctx: ctx, item: item, bytes: bytes, onSent: onSent, done: make(chan struct{})}
	if bytes <= itemBytesMax {
		if m.join(queue, p) {
			runtime.Gosched() // Goroutines that are ready to run may have items too.
			m.flush(queue, func(b *backlog[Item, Response]) { b.isFlushDue = false })
		}
		if err := m.await(queue, p); err != nil {
			return response, 0, err
		} else if p.hasTurn {
			defer m.endCall(queue)
		} else if !p.isSplit {
			return p.response, p.index, p.err
		}
	}
	response, err = executeIn(ctx, m.session, m.lane, func(r request) (Response, error) {
		r.onSent = onSent
		return m.send(ctx, r, queue, []Item{item})
	})
	return response, 0, err
}

// join adds an unsent item, and reports whether its caller must flush.
func (m *merger[Item, Response]) join(queue string, p *part[Item, Response]) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := m.backlogs[queue]
	if b == nil {
		b = &backlog[Item, Response]{}
		m.backlogs[queue] = b
	}
	b.unsent, b.bytes = append(b.unsent, p), b.bytes+p.bytes
	if b.isFlushDue || !b.maySend() {
		return false
	}
	b.isFlushDue = true
	return true
}

func (b *backlog[Item, Response]) maySend() bool {
	return len(b.unsent) > 0 && (b.calls < mergedCallsMax || len(b.unsent) >= mergedItemsMax || b.bytes >= mergedBytesMax)
}

// next removes the items for one call. It omits those whose callers are about to leave.
func (b *backlog[Item, Response]) next() (parts []*part[Item, Response]) {
	for bytes := 0; len(b.unsent) > 0 && len(parts) < mergedItemsMax && bytes < mergedBytesMax; {
		p := b.unsent[0]
		b.unsent, b.bytes = b.unsent[1:], b.bytes-p.bytes
		if p.ctx.Err() == nil {
			parts, bytes = append(parts, p), bytes+p.bytes
		}
	}
	return parts
}

func (m *merger[Item, Response]) endCall(queue string) {
	m.flush(queue, func(b *backlog[Item, Response]) { b.calls-- })
}

// flush changes a backlog, and then starts the calls that it allows.
func (m *merger[Item, Response]) flush(queue string, change func(*backlog[Item, Response])) {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := m.backlogs[queue]
	for change(b); b.maySend(); {
		if parts := b.next(); len(parts) > 0 {
			b.calls++
			m.start(queue, parts)
		}
	}
	if b.calls == 0 && !b.isFlushDue {
		delete(m.backlogs, queue)
	}
}

// start needs the mutex. A merged call is retried until its last caller has left.
func (m *merger[Item, Response]) start(queue string, parts []*part[Item, Response]) {
	if len(parts) == 1 {
		parts[0].hasTurn = true
		close(parts[0].done)
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	var left atomic.Int64
	leave := func() {
		if left.Add(1) == int64(len(parts)) {
			cancel()
		}
	}
	for _, p := range parts {
		p.leave = leave
	}
	go func() {
		defer cancel()
		response, err := m.sendMerged(ctx, queue, parts)
		m.endCall(queue)
		for i, p := range parts {
			p.response, p.index, p.err = response, i, copyOf(err)
			// Any one item may have caused a rejection.
			p.isSplit = err != nil && !MayHaveApplied(err)
			close(p.done)
		}
	}()
}

// await waits until the part is done, or returns the error of its context.
func (m *merger[Item, Response]) await(queue string, p *part[Item, Response]) error {
	select {
	case <-p.done:
		return nil
	case <-p.ctx.Done():
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-p.done:
		return nil
	default:
	}
	if p.leave != nil {
		p.leave()
	} else if b := m.backlogs[queue]; b != nil {
		if i := slices.Index(b.unsent, p); i >= 0 {
			b.unsent, b.bytes = slices.Delete(b.unsent, i, i+1), b.bytes-p.bytes
		}
	}
	return m.session.client.explain(interrupted(p.ctx, p.leave != nil), nil)
}

func (m *merger[Item, Response]) sendMerged(ctx context.Context, queue string, parts []*part[Item, Response]) (Response, error) {
	items := make([]Item, len(parts))
	for i, p := range parts {
		items[i] = p.item
	}
	return executeIn(ctx, m.session, m.lane, func(r request) (Response, error) {
		r.onSent = func() {
			for _, p := range parts {
				if p.onSent != nil {
					p.onSent()
				}
			}
		}
		response, err := m.send(ctx, r, queue, items)
		if MayHaveApplied(err) && ctx.Err() == nil && !errors.Is(err, ErrSessionLost) {
			return m.resolve(ctx, r, queue, items, err)
		}
		return response, err
	})
}

// resolve learns the outcome of a call whose retry was rejected, perhaps by a proxy for its size,
// while an earlier attempt may have applied. Once withdrawn, a request can no longer apply, and
// any request with its ID gets its response.
func (m *merger[Item, Response]) resolve(ctx context.Context, r request, queue string, items []Item, rejection error) (none Response, err error) {
	if r.withdraw() != nil {
		return none, rejection
	}
	stripped := make([]Item, len(items))
	for i, item := range items {
		stripped[i] = m.strip(item)
	}
	response, err := m.send(ctx, r, queue, stripped)
	if errors.Is(err, errCancelled) || errors.Is(err, ErrQueueFull) {
		return none, withoutEffect(rejection)
	} else if err != nil {
		return none, rejection
	}
	return response, nil
}
