package conclave

import (
	"context"
	"sync"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// pinInterval is the pause between the moves of a pin.
const pinInterval = 10 * time.Second

// pin keeps a safe point from passing any open transaction of a session.
type pin struct {
	session *Session
	name    string
	// created is closed once the cluster has the pin, or has rejected it with err.
	created chan struct{}
	err     error

	mu sync.Mutex
	// starts has the timestamp of each open transaction, or a lower one while it waits for that.
	starts map[*Timestamp]struct{}
}

// transactionKey identifies an open transaction within its client.
type transactionKey struct {
	name  string
	start Timestamp
}

// pinOf returns the session's pin. A new one is created in the background, since a caller that leaves
// would leave a pin that nobody moves.
func (s *Session) pinOf(name string) *pin {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.pins[name]
	if p == nil {
		p = &pin{session: s, name: name, created: make(chan struct{}), starts: map[*Timestamp]struct{}{}}
		s.pins[name] = p
		go p.maintain()
	}
	return p
}

// maintain creates the pin, and moves it until the session ends.
func (p *pin) maintain() {
	s := p.session
	if p.err = p.send(0); p.err != nil {
		s.mu.Lock()
		delete(s.pins, p.name)
		s.mu.Unlock()
	}
	close(p.created)
	for p.err == nil && sleep(s.life, s.client.pinInterval) {
		if err := p.move(); err != nil && s.life.Err() == nil {
			s.client.config.Logger.Warn("conclave: cannot move a pin, which holds back its safe point; retrying", "name", p.name, "error", err)
		}
	}
}

func (p *pin) move() error {
	// This comes first: a transaction that the minimum misses then gets a higher timestamp.
	at, err := p.session.client.Timestamp(p.session.life)
	if err != nil {
		return err
	}
	p.locked(func() {
		for start := range p.starts {
			at = min(at, *start)
		}
	})
	return p.send(at)
}

// send retries for as long as the session lasts.
func (p *pin) send(at Timestamp) error {
	s := p.session
	request := &pb.PinSafePointRequest{Name: p.name, SessionId: s.id, At: uint64(at)}
	_, err := pb.NewSafePointClient(caller{client: s.client, life: s.life}).Pin(context.Background(), request)
	s.noteError(err)
	return err
}

// cover runs a transaction.
func (p *pin) cover(ctx context.Context, work func(context.Context, Timestamp) error) error {
	client := p.session.client
	select {
	case <-p.created:
	case <-ctx.Done():
		return client.unanswered(ctx)
	}
	if p.err != nil {
		return withoutEffect(copyOf(p.err))
	}
	entry := new(client.oracle.highest())
	p.locked(func() { p.starts[entry] = struct{}{} })
	defer p.locked(func() { delete(p.starts, entry) })
	start, err := client.Timestamp(ctx)
	if err != nil {
		return err
	}
	p.locked(func() { *entry = start })
	key := transactionKey{p.name, start}
	client.pinned.Store(key, p)
	defer client.pinned.Delete(key)
	return work(ctx, start)
}

// confirm asks the cluster whether the session is alive. A renewal does that without a write.
func (p *pin) confirm(ctx context.Context) error {
	s := p.session
	request := &pb.RenewSessionRequest{SessionId: s.id, Attachment: attachment}
	_, err := pb.NewSessionClient(caller{client: s.client, life: s.life, isRead: true}).Renew(ctx, request)
	s.noteError(err)
	if s.life.Err() != nil {
		return context.Cause(s.life)
	}
	return err
}

func (p *pin) locked(access func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	access()
}
