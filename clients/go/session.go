package conclave

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// attachment identifies the process that opened a session. This client never takes one over.
const attachment = 1

const sessionNameBytesMax = 256

// SessionOptions configures a session.
type SessionOptions struct {
	// TTL is how long the cluster keeps the session without a renewal: 500 ms to 24 h, by default
	// 10 s. Below 3 s, a session may not survive the election of a new leader.
	TTL time.Duration
	// Name and Metadata are shown in listings. The default name is HOST/PID.
	Name     string
	Metadata map[string]string
}

// Session owns grants and claims, which end with it. It is renewed until it is closed or lost.
// Unlike a [Client], it is never replaced: after a loss, its calls fail with [ErrSessionLost].
type Session struct {
	scope
	id       int64
	ttl      time.Duration
	deadline atomic.Int64 // on the clock of now
	// afterlife bounds renewals and releases. It outlasts life only while Close waits for the chores.
	life, afterlife context.Context
	// retire ends life, and end ends both.
	retire, end context.CancelCauseFunc
	// chores counts what would cost a job an attempt if the session closed now: the takes in flight, the
	// jobs that have not started, and the outcomes that are being reported.
	chores   tally
	room     *room
	claims   claims
	puts     *merger[mergedJob, *pb.PutJobsResponse]
	acks     *merger[*pb.JobResult, *pb.FinishJobsResponse]
	stops    *merger[*pb.JobClaim, *pb.FinishJobsResponse]
	progress *progressSender
	// isOn020: the cluster has shown that its upgrade to 0.2.0 is finished.
	isOn020 atomic.Bool
	// failedRenewal is the most telling failure since a renewal was confirmed.
	failedRenewal atomic.Pointer[Error]

	mu       sync.Mutex
	requests requests
	grants   grants
	// memberships are those in slots, by owner.
	memberships map[string]*membership
	// pins are by the name of their safe point.
	pins map[string]*pin
	// longestDelay is the longest lock-delay of any grant so far.
	longestDelay time.Duration

	closing sync.Once
	closed  func(context.Context) error
	// wasLost: it had ended before the first Close, which sets this.
	wasLost bool
}

// NewSession opens a session of its own. ctx bounds only the opening.
func (c *Client) NewSession(ctx context.Context, options SessionOptions) (*Session, error) {
	return c.newSession(ctx, c.idempotent(), options)
}

func (c *Client) newSession(ctx context.Context, conn caller, options SessionOptions) (*Session, error) {
	if options.TTL < 0 {
		return nil, newError("INVALID_TTL", "the TTL is negative")
	} else if err := checkUnit("SessionOptions.TTL", options.TTL); err != nil {
		return nil, err
	} else if c.isClosed() {
		return nil, errClosed()
	}
	if options.Name == "" {
		host, _ := os.Hostname()
		options.Name = processName(cmp.Or(host, "unknown"), os.Getpid())
	}
	s, sent, err := openSession(ctx, conn, options)
	if err != nil {
		return nil, err
	}
	s.scope, s.room, s.pins = scope{client: c, fixed: s}, newRoom(), map[string]*pin{}
	s.puts, s.acks, s.stops, s.progress = newPutMerger(s), newAckMerger(s), newStopMerger(s), &progressSender{session: s}
	s.confirm(sent)
	afterlife, end := context.WithCancelCause(c.life)
	life, retire := context.WithCancelCause(afterlife)
	s.life, s.retire = &checked{life, s.checkDeadline}, retire
	s.afterlife, s.end = &checked{afterlife, s.checkDeadline}, end
	if !c.track(s) {
		return nil, errors.Join(errClosed(), s.Close(ctx))
	}
	go s.keepAlive(sent)
	go s.watch()
	s.reportRecovery()
	return s, nil
}

func processName(host string, pid int) string {
	suffix := "/" + strconv.Itoa(pid)
	return cut(host, sessionNameBytesMax-len(suffix)) + suffix
}

// openSession returns a new session, and a time from which the cluster keeps it for its TTL.
func openSession(ctx context.Context, conn caller, options SessionOptions) (*Session, time.Duration, error) {
	request := &pb.OpenSessionRequest{
		TtlMs: millis(options.TTL), Name: options.Name, Metadata: options.Metadata, Secret: make([]byte, 16),
	}
	rand.Read(request.Secret)
	sent := now()
	multiplexed := conn
	multiplexed.isMultiplexed = true // That shows the server's version without a round trip of its own.
	opened, err := pb.NewSessionClient(multiplexed).Open(ctx, request)
	if err != nil {
		return nil, 0, withoutEffect(err) // A session that nobody uses only expires.
	}
	s := &Session{id: opened.SessionId, ttl: time.Duration(opened.TtlMs) * time.Millisecond}
	if now()-sent < s.ttl/3 {
		return s, sent, nil
	}
	// Any of the attempts may have opened it, so only a renewal shows how long it lasts.
	timed := conn
	timed.prepare = func(*Error) { sent = now() }
	_, err = pb.NewSessionClient(timed).Renew(ctx, &pb.RenewSessionRequest{SessionId: s.id, Attachment: attachment})
	if errors.Is(err, ErrSessionLost) {
		return openSession(ctx, conn, options)
	}
	return s, sent, withoutEffect(err)
}

// ID returns the session's ID, which is also an etcd lease ID.
func (s *Session) ID() int64 { return s.id }

// Context returns a context that ends with the session; [context.Cause] tells why. If renewals
// fail, it ends before the cluster can expire the session, provided that the rates of their clocks
// differ by at most 5%.
func (s *Session) Context() context.Context { return s.life }

// Close ends the session's contexts, and then releases everything that it holds. If the cluster
// does not confirm, the session expires after its TTL. Closing a lost session does nothing.
// Like [Lock.Unlock], it is completed even if ctx has ended, and further calls wait for it too.
//
// Jobs that its workers have claimed and not started are given back without using an attempt, and
// handlers that have returned are reported. A job whose handler still runs loses its attempt.
func (s *Session) Close(ctx context.Context) error {
	s.closing.Do(func() {
		s.closed = func(context.Context) error { return nil }
		s.wasLost = s.life.Err() != nil
		if !s.wasLost {
			s.retire(newError(ErrSessionClosed, "the session was closed"))
			s.closed = s.client.background(s.shutDown)
		}
	})
	return s.closed(ctx)
}

// shutDown gives the chores up to half of [Config.Timeout], and the closing the rest.
func (s *Session) shutDown() error {
	conn, started := s.client.control(), time.Now()
	select {
	case <-s.chores.zero():
	case <-time.After(conn.timeout / 2):
	}
	s.end(context.Cause(s.life))
	conn.timeout -= min(time.Since(started), conn.timeout/2)
	return s.sendClose(conn)
}

// closeLost closes a lost session that the cluster may still keep, which ends the bench of a member
// that has joined again. Its holders first get the time to stop that an expiry would leave them.
func (s *Session) closeLost() {
	s.mu.Lock()
	grace := s.remaining() + s.ttl/100*15 + s.longestDelay
	s.mu.Unlock()
	if sleep(s.client.life, grace) {
		_ = s.sendClose(s.client.control()) // Otherwise it expires.
	}
}

func (s *Session) noteLockDelay(delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.longestDelay = max(s.longestDelay, delay)
}

func (s *Session) sendClose(conn caller) error {
	request := &pb.CloseSessionRequest{SessionId: s.id, Attachment: attachment}
	_, err := pb.NewSessionClient(conn).Close(context.Background(), request)
	if errors.Is(err, ErrSessionLost) {
		return nil
	}
	return err
}

// confirm extends the deadline to 85% of the TTL after a confirmed renewal was sent. The cluster
// counts the full TTL from its arrival.
func (s *Session) confirm(sent time.Duration) {
	s.deadline.Store(max(s.deadline.Load(), int64(sent+s.ttl/100*85)))
}

func (s *Session) remaining() time.Duration { return time.Duration(s.deadline.Load()) - now() }

func (s *Session) checkDeadline() {
	if s.remaining() > 0 {
		return
	}
	expired := newError(ErrSessionExpired, "no renewal of the session was confirmed in time")
	if last := s.failedRenewal.Load(); last != nil {
		expired.Message += "; last failure: " + last.Message
	}
	s.end(expired)
}

// abandon frees what the cluster refuses to take back. The session is left to expire, so that its
// holders can stop.
func (s *Session) abandon(refusal error) {
	if s.life.Err() == nil {
		s.client.config.Logger.Warn("conclave: cannot give up slots; letting the session expire", "error", refusal)
		s.end(newError(ErrSessionExpired, "the session was left to expire: %v", refusal))
	}
}

// noteError ends the session if the cluster's response err says that it has ended.
func (s *Session) noteError(err error) {
	// An interrupted call may carry the loss of another session, whose context it was given. One
	// that Close has ended must not end the chores.
	if failure, ok := err.(*Error); ok && failure.Is(ErrSessionLost) && failure.cause == nil && s.life.Err() == nil {
		s.end(newError(failure.Reason, "%s", failure.Message))
	}
}
