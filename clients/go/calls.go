package conclave

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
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
	// timeout limits the retries; 0: no limit.
	timeout time.Duration
	// isRead: the request changes nothing. isOnce: it is not safe to apply twice.
	isRead, isOnce bool
	// obeysBlocks: the call is refused under a lost grant. The writes of a session check that themselves.
	obeysBlocks bool
	// waits: the response may take any time, so the call follows the client to another member.
	waits bool
	// isMultiplexed: the call may use a channel, where it continues if its caller leaves.
	isMultiplexed bool
	lane          lane
	// headers are pairs of a name and a value, for a call that is not multiplexed.
	headers []string
	// prepare runs before each attempt, with the failure of the previous one.
	prepare func(*Error)
	// onSent, if set, runs whenever an attempt is queued on a channel. Later calls are sent after it.
	onSent func()
	// onResponse, if set, makes the response a stream, and runs after each of its messages.
	onResponse func() (isLast bool)
}

func (c *Client) idempotent() caller {
	return caller{client: c, life: c.life, timeout: c.config.Timeout, obeysBlocks: true}
}

// control is for the calls that keep a session alive or end it.
func (c *Client) control() caller {
	return caller{client: c, life: c.life, timeout: c.config.Timeout, lane: laneControl}
}

func (c *Client) reading() caller {
	return caller{client: c, life: c.life, timeout: c.config.Timeout, isRead: true}
}

func (c *Client) once() caller {
	return caller{client: c, life: c.life, timeout: c.config.Timeout, isOnce: true, obeysBlocks: true}
}

// polling is for long polls, which outlast outages.
func (c *Client) polling() caller {
	return caller{client: c, life: c.life, isRead: true, waits: true}
}

// retries decides how long each attempt of a call may take, and when the call gives up.
type retries struct {
	started time.Time
	// timeout limits the retries; 0: no limit.
	timeout time.Duration
	// limit is the wait for the next attempt's response.
	limit                    time.Duration
	members, badCertificates int
	wrongEndpoints           []*member
	// oldServer is the last failure from a server that is too old.
	oldServer *Error
}

func (c *Client) retries(timeout time.Duration) retries {
	return retries{started: time.Now(), timeout: timeout, limit: c.attemptTimeout, members: len(c.members.all)}
}

// isFinal records the failure of an attempt, and reports whether no further attempt could succeed.
func (r *retries) isFinal(failure *Error) bool {
	if m := failure.wrongEndpoint; m != nil && !slices.Contains(r.wrongEndpoints, m) {
		r.wrongEndpoints = append(r.wrongEndpoints, m)
	}
	if failure.isOldServer() {
		r.oldServer = failure
	}
	return !failure.isTemporary() || len(r.wrongEndpoints) == r.members
}

// giveUp records the temporary failure of an attempt, and reports whether it was the last one.
func (r *retries) giveUp(sent time.Time, failure *Error) bool {
	if time.Since(sent) >= r.limit {
		r.limit = min(2*r.limit, 8*attemptTimeout)
	}
	if failure.isCertificate() {
		r.badCertificates++
	}
	return r.timeout > 0 && (time.Since(r.started) >= r.timeout || r.badCertificates >= 2*r.members)
}

// Invoke sends a request until a member responds to it.
func (c caller) Invoke(outer context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	if c.obeysBlocks {
		if err := checkBlocks(outer); err != nil {
			return err
		}
	}
	ctx, cancel := within(outer, c.life)
	defer cancel(nil)
	retries := c.client.retries(c.timeout)
	if c.isOnce {
		retries.limit = c.timeout // Abandoning the attempt would leave its outcome unknown.
	}
	mayHaveApplied := false
	var last *Error
	for failures := 1; ctx.Err() == nil; failures++ {
		if c.prepare != nil {
			c.prepare(last)
		}
		sent := time.Now()
		// The loop has checked the session's deadline. Each further check would cost a system call.
		failure := c.attempt(ctx.Context, retries.limit, method, request, response)
		if failure == nil {
			return nil
		}
		mayHaveApplied = mayHaveApplied || failure.MayHaveApplied && !c.isRead
		final := *failure // Concurrent calls share the failure of a login.
		final.MayHaveApplied = mayHaveApplied
		// A release that failed for good would leave its grant or job with a live session.
		mustPersist := c.lane == laneReleases && (isLoginRejection(failure) || failure.isUnrouted || failure.isOldServer())
		if retries.isFinal(failure) && !mustPersist {
			return &final
		}
		if ctx.Err() == nil && (c.isOnce && mayHaveApplied || retries.giveUp(sent, failure)) {
			final.Reason = ErrUnavailable
			return c.client.orOldServer(&final, retries.oldServer)
		}
		if last == nil || !isOver(ctx) {
			last = failure
		}
		// A proxy may have ended the channel over any of its calls. Alone, each gets its own verdict.
		if failure.rejectedChannel || failure.brokeChannel && !c.waits {
			c.isMultiplexed = false
		}
		pause := backoff(failures)
		if isLoginRejection(failure) && !failure.isStaleToken {
			pause = loginPause
		}
		sleep(ctx, pause)
	}
	if c.waits || outer.Err() == context.Canceled {
		last = nil // It may be long over, or only the result of the cancellation.
	}
	return c.client.explain(endedBy(outer, c.life, mayHaveApplied), last)
}

// attempt sends a request on the current link, and leaves that link if it is at fault.
func (c caller) attempt(ctx context.Context, limit time.Duration, method string, request, response any) *Error {
	l, tenure := c.client.members.pick()
	defer l.release()
	var attempt context.Context
	var cancel context.CancelFunc
	if c.waits {
		attempt, cancel = context.WithCancel(ctx)
		defer context.AfterFunc(tenure, cancel)()
	} else if c.onResponse != nil {
		attempt, cancel = context.WithCancel(ctx) // Only its silence is limited.
	} else {
		attempt, cancel = context.WithTimeout(ctx, limit)
	}
	defer cancel()
	failure := c.send(attempt, l, method, request, response)
	switch {
	case failure == nil:
		c.client.noteSuccess()
		c.client.followLeader(l.member, response)
	case failure.isNewestToken:
		c.client.noteFailure(l, tenure, failure)
	case !failure.isTemporary() || attempt.Err() == context.Canceled:
	case isOver(ctx):
		if !c.waits {
			c.client.trouble.CompareAndSwap(nil, failure)
		}
	default:
		c.client.noteFailure(l, tenure, failure)
	}
	return failure
}

func (c *Client) noteSuccess() {
	// Reading first keeps concurrent calls from contending for the cache line.
	if c.trouble.Load() != nil || c.isInOutage.Load() || !c.wasServed.Load() {
		c.trouble.Store(nil)
		c.isInOutage.Store(false)
		c.wasServed.Store(true)
	}
}

// noteFailure records the failure of an attempt, and leaves its link if another member may do better.
func (c *Client) noteFailure(l *link, tenure context.Context, failure *Error) {
	if failure.isBlameless {
		return
	}
	c.trouble.Store(failure)
	// Leaving a member that is merely busy would repeat all waits, and make that worse.
	isBusy := failure.code == codes.DeadlineExceeded && l.isBacklogged()
	isAtFault := failure.blamesMember() && !isBusy
	c.isInOutage.Store(isAtFault)
	if (isAtFault || failure.isNewestToken) && tenure.Err() == nil {
		c.members.leave(l)
	}
}

// explain adds to the error of an interrupted call why it made no progress: its own last failure,
// or else the client's.
func (c *Client) explain(failure, last *Error) *Error {
	// A reason of its own, such as the loss of a lock, says more.
	if last = cmp.Or(last, c.trouble.Load()); last != nil && failure.Reason == ErrInterrupted {
		failure.Message += "; last failure: " + last.Message
	}
	return failure
}

// isOver also detects a deadline that a member enforced just before the context did.
func isOver(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && time.Until(deadline) < time.Millisecond
}

// NewStream is needed for the stubs' interface. Streams use [follow] or onResponse.
func (caller) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, newError(ErrInvalid, "this connection supports only unary calls")
}

// send makes one attempt on one link.
func (c caller) send(ctx context.Context, l *link, method string, request, response any) *Error {
	token, failure := c.client.login.tokenFor(ctx, l)
	if failure == nil {
		failure = c.client.login.review(token, c.transmit(ctx, l, token, method, request, response))
	}
	if failure != nil {
		return l.diagnose(failure)
	}
	l.member.noteSuccess()
	return nil
}

func (c caller) transmit(ctx context.Context, l *link, token, method string, request, response any) *Error {
	if c.isMultiplexed {
		if failure, ok := c.multiplex(ctx, l, token, method, request, response); ok {
			return failure
		}
	}
	var conn *grpc.ClientConn
	if c.waits || c.onResponse != nil {
		var done func()
		conn, done = l.streamConn()
		defer done()
	} else {
		conn = l.conn(c.lane)
	}
	if ctx = withToken(ctx, token); c.headers != nil {
		ctx = metadata.AppendToOutgoingContext(ctx, c.headers...)
	}
	if c.onResponse != nil {
		return c.stream(ctx, conn, method, request, response)
	}
	var reached peer.Peer
	if err := conn.Invoke(ctx, method, request, response, grpc.Peer(&reached)); err != nil {
		return fromStatus(err, reached.Addr != nil)
	}
	return nil
}
