package conclave

import (
	"context"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// failoverTime is how long renewals may fail while a new leader is elected.
	failoverTime = 1250 * time.Millisecond
	// clockPoll bounds a sleep, since Go's timers stop while the machine is suspended.
	clockPoll = 250 * time.Millisecond
)

type renewal struct {
	member  *member
	sent    time.Duration
	failure *Error
}

// keepAlive renews the session until it ends. When a response is late it also asks the next member,
// so that a hung member does not cost the session its grants.
func (s *Session) keepAlive(opened time.Duration) {
	interval := min(max(s.ttl/100*55-failoverTime, s.ttl/6), s.ttl/3)
	lateMin := min(max(s.ttl/24, 20*time.Millisecond), 500*time.Millisecond)
	lateMax := min(s.ttl/6, time.Second)
	ended := make(chan renewal)
	silent := map[*member]int{} // renewals in flight
	next, late := opened+interval, lateMin
	for s.life.Err() == nil {
		if now() >= next {
			m := s.leastSilent(silent)
			silent[m]++
			go s.renew(m, max(2*lateMax, s.ttl/3), ended)
			next, late = now()+late, min(2*late, lateMax)
		}
		select {
		case <-s.life.Done():
		case <-time.After(min(next-now(), s.remaining(), clockPoll)):
		case r := <-ended:
			silent[r.member]--
			if r.failure == nil && s.life.Err() == nil {
				s.confirm(r.sent)
				next, late = max(next, r.sent+interval), min(max(lateMin, 2*(now()-r.sent)), lateMax)
				if current, _ := s.client.members.pick(); silent[current] > 0 {
					s.client.members.move(current, r.member)
				}
			} else if r.failure != nil && s.remaining() <= s.ttl/100*85-interval {
				// The failure counts only if no other renewal has succeeded meanwhile.
				next = min(next, now()+max(lateMin/2, 20*time.Millisecond))
				if r.failure.blamesMember() {
					s.client.members.move(r.member, s.client.members.after(r.member, 1))
				}
			}
		}
	}
}

// leastSilent returns the member with the fewest renewals in flight, preferring the current one.
func (s *Session) leastSilent(silent map[*member]int) *member {
	members := s.client.members
	current, _ := members.pick()
	best := current
	for step := range members.all {
		if m := members.after(current, step); silent[m] < silent[best] {
			best = m
		}
	}
	return best
}

func (s *Session) renew(m *member, limit time.Duration, ended chan<- renewal) {
	ctx, cancel := context.WithTimeout(s.life, limit)
	defer cancel()
	r := renewal{member: m, sent: now()}
	request := &pb.RenewSessionRequest{SessionId: s.id, Attachment: attachment}
	r.failure = s.client.idempotent().send(ctx, m, pb.Session_Renew_FullMethodName, request, &pb.RenewSessionResponse{})
	if r.failure != nil {
		s.heard(r.failure)
	}
	select {
	case ended <- r:
	case <-s.life.Done():
	}
}
