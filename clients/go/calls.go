package conclave

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
)

// attemptTimeout is the first wait for a response, after which another member is tried. It doubles
// with each timeout, so that a slow request succeeds eventually.
const attemptTimeout = time.Second

// caller is a connection for the generated stubs that retries, logs in and fails over.
type caller struct {
	client *Client
	// life ends the call, like its context.
	life context.Context
	// patience limits the retries; 0: no limit.
	patience time.Duration
	// isRead: the request changes nothing. isOnce: it is not safe to apply twice.
	isRead, isOnce bool
	// waits: the response may take any time, so the call follows the client to another member.
	waits bool
	// prepare runs before each attempt.
	prepare func()
}

func (c *Client) idempotent() caller {
	return caller{client: c, life: c.life, patience: c.config.Timeout}
}

func (c *Client) reading() caller {
	return caller{client: c, life: c.life, patience: c.config.Timeout, isRead: true}
}

func (c *Client) once() caller {
	return caller{client: c, life: c.life, patience: c.config.Timeout, isOnce: true}
}

// polling is for long polls, which outlast outages.
func (c *Client) polling() caller {
	return caller{client: c, life: c.life, isRead: true, waits: true}
}

// Invoke sends a request until a member responds to it.
func (c caller) Invoke(outer context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	ctx, cancel := within(outer, c.life)
	defer cancel(nil)
	started, limit := time.Now(), attemptTimeout
	if c.isOnce {
		limit = c.patience // Abandoning the attempt would leave its outcome unknown.
	}
	mayHaveApplied, badCertificates := false, 0
	for failures := 1; ctx.Err() == nil; failures++ {
		sent := time.Now()
		failure := c.attempt(ctx, limit, method, request, response)
		if failure == nil {
			return nil
		}
		mayHaveApplied = mayHaveApplied || failure.MayHaveApplied && !c.isRead
		final := *failure // Concurrent calls share the failure of a login.
		final.MayHaveApplied = mayHaveApplied
		if !failure.isTemporary() {
			return &final
		}
		if failure.isCertificate() {
			badCertificates++
		}
		isHopeless := time.Since(started) >= c.patience || badCertificates >= 2*len(c.client.members.all)
		if ctx.Err() == nil && (c.isOnce && mayHaveApplied || c.patience > 0 && isHopeless) {
			final.Reason = ErrUnavailable
			return &final
		}
		if time.Since(sent) >= limit {
			limit = min(2*limit, 8*attemptTimeout)
		}
		sleep(ctx, backoff(failures))
	}
	return endedBy(outer, c.life, mayHaveApplied)
}

// attempt sends a request to the current member, and leaves that member if it is at fault.
func (c caller) attempt(ctx context.Context, limit time.Duration, method string, request, response any) *Error {
	m, tenure := c.client.members.pick()
	var attempt context.Context
	var cancel context.CancelFunc
	if c.waits {
		attempt, cancel = context.WithCancel(ctx)
		defer context.AfterFunc(tenure, cancel)()
	} else {
		attempt, cancel = context.WithTimeout(ctx, limit)
	}
	defer cancel()
	if c.prepare != nil {
		c.prepare()
	}
	failure := c.client.send(attempt, m, method, request, response)
	if failure == nil {
		c.client.followLeader(m, response)
	} else if failure.blamesMember() && !isOver(ctx) && tenure.Err() == nil {
		c.client.members.move(m, c.client.members.after(m, 1))
	}
	return failure
}

// isOver also detects a deadline that a member enforced just before the context did.
func isOver(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && time.Until(deadline) < time.Millisecond
}

// NewStream is needed for the stubs' interface. Streams use [follow].
func (caller) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, newError(ErrInvalid, "this connection supports only unary calls")
}

// send makes one attempt at one member.
func (c *Client) send(ctx context.Context, m *member, method string, request, response any) *Error {
	token, failure := c.login.tokenFor(ctx, m)
	if failure != nil {
		return failure
	}
	var reached peer.Peer
	if err := m.conn.Invoke(withToken(ctx, token), method, request, response, grpc.Peer(&reached)); err != nil {
		return c.login.review(token, fromStatus(err, reached.Addr != nil))
	}
	return nil
}

// receiver is the receiving side of a stream.
type receiver[T any] interface{ Recv() (T, error) }

// opener opens a stream on one member's connection.
type opener[T any] func(context.Context, *grpc.ClientConn) (receiver[T], error)

// follow passes a stream's messages to handle, and reopens it after temporary failures and when
// the client switches members. It returns nil once handle returns false.
func follow[T any](outer context.Context, c *Client, open opener[T], handle func(T) bool) error {
	ctx, cancel := within(outer, c.life)
	defer cancel(nil)
	for failures := 0; sleep(ctx, backoff(failures)); failures++ {
		m, tenure := c.members.pick()
		attempt, stop := within(ctx, tenure)
		failure := readStream(attempt, c, m, open, func(message T) bool {
			failures = 0
			return handle(message)
		})
		if failure != nil && failure.blamesMember() && !isOver(attempt) {
			c.members.move(m, c.members.after(m, 1))
		}
		stop(nil)
		if failure == nil {
			return nil
		} else if !failure.isTemporary() {
			return failure
		}
	}
	return endedBy(outer, c.life, false)
}

func readStream[T any](ctx context.Context, c *Client, m *member, open opener[T], handle func(T) bool) *Error {
	token, failure := c.login.tokenFor(ctx, m)
	if failure != nil {
		return failure
	}
	stream, err := open(withToken(ctx, token), m.conn)
	for err == nil {
		var message T
		if message, err = stream.Recv(); err == nil && !handle(message) {
			return nil
		}
	}
	if err == io.EOF {
		return newError(ErrUnavailable, "the member ended the stream")
	}
	return c.login.review(token, fromStatus(err, false))
}
