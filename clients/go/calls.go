package conclave

import (
	"context"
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
	// isNumbered: the request has a request ID.
	isNumbered bool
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

// retries decides how long each attempt of a call may take, and when the call gives up.
type retries struct {
	started time.Time
	// patience limits the retries; 0: no limit.
	patience time.Duration
	// limit is the wait for the next attempt's response.
	limit                    time.Duration
	members, badCertificates int
}

func (c *Client) retries(patience time.Duration) retries {
	return retries{started: time.Now(), patience: patience, limit: attemptTimeout, members: len(c.members.all)}
}

// giveUp records the temporary failure of an attempt, and reports whether it was the last one.
func (r *retries) giveUp(sent time.Time, failure *Error) bool {
	if time.Since(sent) >= r.limit {
		r.limit = min(2*r.limit, 8*attemptTimeout)
	}
	if failure.isCertificate() {
		r.badCertificates++
	}
	return r.patience > 0 && (time.Since(r.started) >= r.patience || r.badCertificates >= 2*r.members)
}

// Invoke sends a request until a member responds to it.
func (c caller) Invoke(outer context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	ctx, cancel := within(outer, c.life)
	defer cancel(nil)
	retries := c.client.retries(c.patience)
	if c.isOnce {
		retries.limit = c.patience // Abandoning the attempt would leave its outcome unknown.
	}
	mayHaveApplied := false
	for failures := 1; ctx.Err() == nil; failures++ {
		sent := time.Now()
		failure := c.attempt(ctx, retries.limit, method, request, response)
		if failure == nil {
			return nil
		}
		mayHaveApplied = mayHaveApplied || failure.MayHaveApplied && !c.isRead
		final := *failure // Concurrent calls share the failure of a login.
		final.MayHaveApplied = mayHaveApplied
		if !failure.isTemporary() {
			return &final
		}
		if ctx.Err() == nil && (c.isOnce && mayHaveApplied || retries.giveUp(sent, failure)) {
			final.Reason = ErrUnavailable
			return &final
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
	failure := c.send(attempt, m, method, request, response)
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
func (c caller) send(ctx context.Context, m *member, method string, request, response any) *Error {
	token, failure := c.client.login.tokenFor(ctx, m)
	if failure != nil {
		return failure
	}
	if c.isNumbered {
		if failure, ok := c.client.multiplex(ctx, m, token, method, request, response); ok {
			return c.client.login.review(token, failure)
		}
	}
	var reached peer.Peer
	if err := m.conn.Invoke(withToken(ctx, token), method, request, response, grpc.Peer(&reached)); err != nil {
		return c.client.login.review(token, fromStatus(err, reached.Addr != nil))
	}
	return nil
}
