package conclave

import (
	"context"
	"io"
	"log/slog"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// silenceMin is the least wait for a report of progress, which a member sends twice a second.
const silenceMin = 3 * time.Second

// receiver is the receiving side of a stream.
type receiver[T any] interface {
	Header() (metadata.MD, error)
	Recv() (T, error)
}

// source describes a stream that can be reopened on any member.
type source[T any] struct {
	open func(context.Context, *grpc.ClientConn) (receiver[T], error)
	// subject names the stream in the log.
	subject slog.Attr
	// timeout limits the retries before the first message; 0: no limit.
	timeout time.Duration
	// greets: every attempt begins with a message, so silence means a hung member.
	greets bool
}

// follow passes a stream's messages to handle, and reopens it after temporary failures and when
// the client switches members. After the first message, a token may be late by [Config.Timeout]; then the
// stream fails, since the user may have been deleted. It logs each outage that lasts as long, and its
// end, and returns nil once handle returns false.
func follow[T any](outer context.Context, c *Client, from source[T], handle func(T) bool) error {
	ctx, cancel := within(outer, c.life)
	defer cancel(nil)
	retries := c.retries(from.timeout)
	var downSince, rejectedSince time.Time
	var previous *Error
	hasWarned := false
	for failures := 0; sleep(ctx, backoff(failures)); failures++ {
		l, tenure := c.members.pick()
		attempt, stop := within(ctx, tenure)
		sent, disarm := time.Now(), func() bool { return false }
		expire := func() { stop(context.DeadlineExceeded) }
		if retries.timeout > 0 {
			// A hung member must not use up the time in which another one could respond.
			disarm = time.AfterFunc(min(retries.limit, retries.timeout-time.Since(retries.started)), expire).Stop
		} else if from.greets {
			disarm = time.AfterFunc(2*retries.limit, expire).Stop
		}
		// A resumed stream may have nothing to deliver, so its acceptance ends the outage.
		wasAccepted := false
		accepted := func() {
			if hasWarned {
				c.config.Logger.Info("conclave: the stream has resumed", from.subject)
			}
			downSince, rejectedSince, hasWarned, wasAccepted = time.Time{}, time.Time{}, false, true
			c.noteSuccess()
			l.member.noteSuccess()
		}
		failure := readStream(attempt, c, l, from, accepted, func(message T) bool {
			disarm()
			failures, retries.timeout = 0, 0
			return handle(message)
		})
		if failure != nil {
			failure = l.diagnose(failure)
		}
		disarm()
		stop(nil)
		l.release()
		if failure != nil && failure.isStaleToken && rejectedSince.IsZero() {
			rejectedSince = time.Now()
		}
		mayAwaitToken := retries.timeout == 0 && time.Since(rejectedSince) < c.config.Timeout
		if failure == nil {
			return nil
		} else if retries.isFinal(failure) && !(failure.isStaleToken && mayAwaitToken) {
			return failure
		} else if isOver(ctx) {
			continue
		}
		if context.Cause(attempt) == context.DeadlineExceeded {
			failure = newError(ErrUnavailable, "the member did not respond")
			if previous != nil && time.Since(sent) < retries.limit {
				failure = previous // The timeout has cut this attempt short, so it says nothing.
			}
		}
		// Proxies end streams that are silent for long. If the member is at fault, the retry fails too.
		isWorn := wasAccepted && context.Cause(attempt) != context.DeadlineExceeded && time.Since(sent) > attemptTimeout
		if failure = failure.at(l.member); !isWorn && tenure.Err() == nil {
			c.noteFailure(l, tenure, failure)
		}
		if retries.giveUp(sent, failure) {
			final := *failure // Concurrent calls share the failure of a login.
			final.Reason, final.MayHaveApplied = ErrUnavailable, false
			return c.orOldServer(&final, retries.oldServer)
		}
		previous = failure
		if downSince.IsZero() {
			downSince = time.Now()
		} else if !hasWarned && time.Since(downSince) >= c.config.Timeout {
			hasWarned = true
			c.config.Logger.Warn("conclave: no member serves the stream; retrying", from.subject, "error", failure)
		}
	}
	return c.explain(endedBy(outer, c.life, false), nil)
}

// readStream makes one attempt on one link.
func readStream[T any](ctx context.Context, c *Client, l *link, from source[T], accepted func(), handle func(T) bool) *Error {
	token, failure := c.login.tokenFor(ctx, l)
	if failure != nil {
		return failure
	}
	conn, done := l.streamConn()
	defer done()
	stream, err := from.open(withToken(ctx, token), conn)
	if err == nil {
		// A stream that is refused has no header, and Recv returns the cause.
		if header, _ := stream.Header(); header != nil {
			accepted()
		}
	}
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

// stream makes one attempt of a call that reports its progress, until onResponse has seen the last message.
func (c caller) stream(outer context.Context, conn *grpc.ClientConn, method string, request, response any) *Error {
	ctx, cancel := context.WithCancel(outer)
	defer cancel()
	limit := max(c.timeout, silenceMin)
	silence := time.AfterFunc(limit, cancel)
	defer silence.Stop()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
	isSent, hasBegun := err == nil, false
	if isSent {
		err = stream.SendMsg(request)
	}
	for err == nil {
		if err = stream.RecvMsg(response); err == nil {
			if c.onResponse() {
				return nil
			}
			hasBegun = true
			silence.Reset(limit)
		}
	}
	if err == io.EOF {
		err = status.Error(codes.Unavailable, "the member ended the stream early")
	} else if ctx.Err() != nil && outer.Err() == nil {
		err = status.Error(codes.DeadlineExceeded, "the member fell silent")
	}
	failure := fromStatus(err, isSent)
	failure.MayHaveApplied = failure.MayHaveApplied || hasBegun
	return failure
}
