package conclave

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// finishedMax is how many finished requests a slow one may keep from being acknowledged.
	finishedMax = 64
	// cleanupWait is how long an interrupted call waits for its cleanup, which then continues in
	// the background.
	cleanupWait = time.Second
	// outageCleanupWait replaces it while the cluster does not respond.
	outageCleanupWait = 100 * time.Millisecond
)

// requests allocates a session's request IDs. The cluster applies each ID once, and keeps its
// response until the ID is acknowledged.
type requests struct {
	last     uint64
	inFlight []uint64 // ascending
	// unlisted counts the requests that have finished since the unfinished ones were last listed.
	unlisted int
}

func (r *requests) begin() uint64 {
	r.last++
	r.inFlight = append(r.inFlight, r.last)
	return r.last
}

func (r *requests) finish(id uint64) {
	if i, ok := slices.BinarySearch(r.inFlight, id); ok {
		r.inFlight = slices.Delete(r.inFlight, i, i+1)
		r.unlisted++
	}
}

// watermark is the ID up to which all requests have finished.
func (r *requests) watermark() uint64 {
	if len(r.inFlight) == 0 {
		return r.last
	}
	return r.inFlight[0] - 1
}

// acknowledge records in number which requests have finished. The list of unfinished ones may be
// long, so it is sent only from time to time, or if the cluster lacks room.
func (r *requests) acknowledge(number *pb.RequestNumber, lacksRoom bool) {
	number.Acknowledged, number.Unfinished = r.watermark(), nil
	open := len(r.inFlight)
	heldUp := int(r.last-number.Acknowledged) - open
	if lacksRoom || min(heldUp, r.unlisted) > max(finishedMax, open/16) {
		number.Acknowledged, number.Unfinished, r.unlisted = r.last, slices.Clone(r.inFlight), 0
	}
}

// request is one request ID, with a connection that retries for as long as the session lives.
type request struct {
	caller
	session *Session
	number  *pb.RequestNumber
	// waitMs is 0 if a call that could wait must not.
	waitMs *uint64
	slot   slots
}

// begin waits for room for a request that does not wait in the cluster.
func (s *Session) begin(ctx context.Context, lane lane) (request, error) {
	slot, life := s.room.calls, s.life
	if lane == laneReleases {
		slot, life = s.room.releases, s.afterlife
	}
	if err := s.occupy(ctx, life, slot); err != nil {
		return request{}, err
	}
	r := s.number(slot)
	r.lane, r.life = lane, life
	return r, nil
}

// number allocates the ID for a slot that was taken.
func (s *Session) number(slot slots) request {
	s.mu.Lock()
	defer s.mu.Unlock()
	number := &pb.RequestNumber{Attachment: attachment, Request: s.requests.begin()}
	prepare := func(last *Error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.requests.acknowledge(number, last != nil && last.Reason == errTooManyRequests)
	}
	conn := caller{client: s.client, life: s.life, isMultiplexed: true, prepare: prepare}
	return request{caller: conn, session: s, number: number, slot: slot}
}

// releasing returns the request for the calls that clean up after it.
func (r request) releasing() request {
	r.waits, r.lane, r.life = false, laneReleases, r.session.afterlife
	return r
}

// waiting returns the request for a call that waits in the cluster.
func (r request) waiting() request {
	r.waits = true
	return r
}

// finish retires the ID, which must not be sent again. err is the request's outcome.
func (r request) finish(err error) {
	s := r.session
	s.noteError(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests.finish(r.number.Request)
	s.grants.forget(s.requests.watermark())
	<-r.slot
}

// withdraw ends the request's wait, unless its outcome is decided.
func (r request) withdraw() error {
	withdrawal := &pb.WithdrawRequest{SessionId: r.session.id, Number: r.number}
	_, err := pb.NewSessionClient(r).Withdraw(context.Background(), withdrawal)
	return err
}

// execute makes a write that applies at most once, however often it is retried.
func execute[T any](ctx context.Context, sc scope, call func(request) (T, error)) (response T, err error) {
	s, err := sc.sessionToWrite(ctx)
	if err != nil {
		return response, err
	}
	return executeIn(ctx, s, laneCalls, call)
}

func executeIn[T any](ctx context.Context, s *Session, lane lane, call func(request) (T, error)) (response T, err error) {
	r, err := s.begin(ctx, lane)
	if err != nil {
		return response, err
	}
	response, err = call(r)
	r.finish(err)
	return response, err
}

// await is like execute for a call that waits in the cluster. If the call fails while it may still
// wait, it is withdrawn, and an outcome that was already decided is returned. A take waits for that
// outcome as long as its session lasts, since it may hold claims.
func await[T any](ctx context.Context, s *Session, wanted subject, call func(context.Context, request) (T, error)) (T, error) {
	return waitFor(ctx, s, wanted, func(r request) (T, error) { return awaitRequest(ctx, r, wanted.kind == kindQueue, call) })
}

func awaitRequest[T any](ctx context.Context, r request, isTake bool, call func(context.Context, request) (T, error)) (T, error) {
	response, err := call(ctx, r)
	if !MayHaveApplied(err) {
		r.finish(err)
		return response, err
	}
	type outcome struct {
		response T
		err      error
	}
	outcomes := make(chan outcome, 1)
	go func() {
		var o outcome
		r := r.releasing()
		if o.err = r.withdraw(); o.err == nil {
			o.response, o.err = call(context.Background(), r)
		}
		r.finish(o.err)
		outcomes <- o
	}()
	var expired <-chan time.Time
	if !isTake {
		expired = time.After(r.client.cleanupWait())
	}
	select {
	case o := <-outcomes:
		if o.err == nil {
			return o.response, nil
		} else if errors.Is(o.err, errCancelled) {
			err = withoutEffect(err)
		}
	case <-expired:
	}
	return response, err
}

func (c *Client) cleanupWait() time.Duration {
	if c.isInOutage.Load() {
		return outageCleanupWait
	}
	return cleanupWait
}

// background runs a cleanup to its end. The returned function waits for it until ctx has been over
// for cleanupWait, so that a program that is being stopped still leaves nothing behind.
func (c *Client) background(cleanup func() error) (wait func(context.Context) error) {
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = cleanup()
	}()
	return func(ctx context.Context) error {
		select {
		case <-done:
			return err
		case <-ctx.Done():
		}
		select {
		case <-done:
			return err
		case <-time.After(c.cleanupWait()):
			return c.explain(interrupted(ctx, true), nil)
		}
	}
}
