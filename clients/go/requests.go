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
	// unfinishedMax is the cluster's limit for the unfinished IDs in a request.
	unfinishedMax = 4096
	// cleanupWait is how long an interrupted call waits for its cleanup, which then continues in
	// the background.
	cleanupWait = time.Second
)

// requests allocates a session's request IDs. The cluster applies each ID once, and keeps its
// response until the ID is acknowledged.
type requests struct {
	last     uint64
	inFlight []uint64 // ascending
}

func (r *requests) begin() uint64 {
	r.last++
	r.inFlight = append(r.inFlight, r.last)
	return r.last
}

func (r *requests) finish(id uint64) {
	if i, ok := slices.BinarySearch(r.inFlight, id); ok {
		r.inFlight = slices.Delete(r.inFlight, i, i+1)
	}
}

// watermark is the ID up to which all requests have finished.
func (r *requests) watermark() uint64 {
	if len(r.inFlight) == 0 {
		return r.last
	}
	return r.inFlight[0] - 1
}

// acknowledge records in number which requests have finished.
func (r *requests) acknowledge(number *pb.RequestNumber) {
	number.Acknowledged, number.Unfinished = r.watermark(), nil
	open := len(r.inFlight)
	if r.last-number.Acknowledged-uint64(open) <= uint64(max(finishedMax, open)) {
		return
	}
	number.Acknowledged = r.last
	number.Unfinished = slices.Clone(r.inFlight[:min(open, unfinishedMax)])
	if open > unfinishedMax {
		number.Acknowledged = r.inFlight[unfinishedMax] - 1
	}
}

// request is one request ID, with a connection that retries for as long as the session lives.
type request struct {
	caller
	session *Session
	number  *pb.RequestNumber
}

func (s *Session) begin() request {
	s.mu.Lock()
	defer s.mu.Unlock()
	number := &pb.RequestNumber{Attachment: attachment, Request: s.requests.begin()}
	prepare := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.requests.acknowledge(number)
	}
	return request{caller{client: s.client, life: s.life, isNumbered: true, prepare: prepare}, s, number}
}

// waiting returns the request for a call that waits in the cluster.
func (r request) waiting() request {
	r.waits = true
	return r
}

// finish retires the ID, which must not be sent again. err is the request's outcome.
func (r request) finish(err error) {
	s := r.session
	s.heard(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests.finish(r.number.Request)
	s.grants.forget(s.requests.watermark())
}

// withdraw ends the request's wait, unless its outcome is decided.
func (r request) withdraw() error {
	withdrawal := &pb.WithdrawRequest{SessionId: r.session.id, Number: r.number}
	_, err := pb.NewSessionClient(r).Withdraw(context.Background(), withdrawal)
	return err
}

// ask makes a call that applies at most once, however often it is retried.
func ask[T any](ctx context.Context, sc scope, call func(request) (T, error)) (response T, err error) {
	s, err := sc.session(ctx)
	if err != nil {
		return response, err
	}
	r := s.begin()
	response, err = call(r)
	r.finish(err)
	return response, err
}

// await is like ask for a call that waits in the cluster. If the call fails while it may still
// wait, it is withdrawn. An outcome that was already decided is returned, or passed to undo if it
// arrives too late for that.
func await[T any](ctx context.Context, s *Session, call func(context.Context, request) (T, error), undo func(T)) (T, error) {
	r := s.begin()
	response, err := call(ctx, r.waiting())
	if !MayHaveApplied(err) {
		r.finish(err)
		return response, err
	}
	type outcome struct {
		response T
		err      error
	}
	outcomes, left := make(chan outcome), make(chan struct{})
	defer close(left)
	go func() {
		var o outcome
		if o.err = r.withdraw(); o.err == nil {
			o.response, o.err = call(context.Background(), r)
		}
		r.finish(o.err)
		select {
		case outcomes <- o:
		case <-left:
			if o.err == nil && undo != nil {
				undo(o.response)
			}
		}
	}()
	select {
	case o := <-outcomes:
		if o.err == nil {
			return o.response, nil
		} else if errors.Is(o.err, Reason("CANCELLED")) {
			err = withoutEffect(err)
		}
	case <-time.After(cleanupWait):
	}
	return response, err
}

// background runs a cleanup to its end. The returned function waits for it until ctx has been over
// for cleanupWait, so that a program that is being stopped still leaves nothing behind.
func background(cleanup func() error) (wait func(context.Context) error) {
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
		case <-time.After(cleanupWait):
			return interrupted(ctx, true)
		}
	}
}
