package conclave

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// claimsMax is the cluster's limit for the claims in one call.
	claimsMax = 1000
	// roundMin is the time between calls while claims keep joining. Every slowRound-th round in a
	// row lasts slowRound times as long, so that a slow response arrives too.
	roundMin  = 300 * time.Millisecond
	slowRound = 8
	// sweepCalls limits the concurrent calls to a member without WaitClaims.
	sweepCalls = 32
	// sweepMs is the duration of a sweep, in which each claim has its turn.
	sweepMs = 500
)

// claims tells a worker's handlers when their claims end, with one call for all of them.
type claims struct {
	client *Client
	// changed has an item if the calls in progress are outdated.
	changed  slots
	sweeping sync.Mutex

	mu      sync.Mutex
	watched map[claimID]watchedClaim
}

type claimID struct{ number, token uint64 }

type watchedClaim struct {
	attempt uint32
	end     context.CancelCauseFunc
}

func newClaims(client *Client) *claims {
	return &claims{client: client, changed: make(slots, 1), watched: map[claimID]watchedClaim{}}
}

// watch calls end if the job's claim ends before unwatch is called.
func (cs *claims) watch(job *Job, end context.CancelCauseFunc) (unwatch func()) {
	id := claimID{job.claim.Number, job.claim.Token}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.watched[id] = watchedClaim{job.attempt, end}
	cs.changed.tryTake()
	return func() {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		delete(cs.watched, id)
	}
}

func (cs *claims) list() (listed []*pb.JobClaim) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for id := range cs.watched {
		listed = append(listed, &pb.JobClaim{Number: id.number, Token: id.token})
	}
	return listed
}

// run keeps calls open for the watched claims until ctx ends.
func (cs *claims) run(ctx context.Context) {
	for busyRounds := 1; ctx.Err() == nil; busyRounds++ {
		round, stop := context.WithCancel(ctx)
		for part := range slices.Chunk(cs.list(), claimsMax) {
			go cs.poll(round, part)
		}
		if sleep(ctx, roundMin); busyRounds%slowRound == 0 {
			sleep(ctx, (slowRound-1)*roundMin)
		}
		if len(cs.changed) == 0 {
			busyRounds = 0
		}
		select {
		case <-cs.changed:
		case <-ctx.Done():
		}
		stop()
	}
}

// poll waits until one of the claims ends, and then asks for the next round.
func (cs *claims) poll(ctx context.Context, part []*pb.JobClaim) {
	request := &pb.WaitClaimsRequest{Claims: part, WaitMs: pollMs}
	// Behind a proxy, only the missing response shows that a member hangs.
	bounded, cancel := context.WithTimeout(ctx, pollMs*time.Millisecond+pingPause)
	defer cancel()
	response, err := pb.NewQueueClient(cs.client.polling()).WaitClaims(bounded, request)
	for _, ended := range response.GetEnded() {
		cs.end(ended.GetClaim(), ended.State)
	}
	if errors.Is(err, errUnimplemented) {
		// A sweep that started anew with each round might never reach its last claims.
		cs.sweep(context.WithoutCancel(ctx))
		cs.changed.tryTake()
		return
	} else if err != nil {
		sleep(ctx, retryPause) // A revoked permission does not end the claims.
	}
	if ctx.Err() == nil {
		cs.changed.tryTake()
	}
}

// sweep watches all claims for a while with WaitClaim, unless another sweep does.
func (cs *claims) sweep(ctx context.Context) {
	if !cs.sweeping.TryLock() {
		return
	}
	defer cs.sweeping.Unlock()
	listed, stub := cs.list(), pb.NewQueueClient(cs.client.reading())
	turns := len(listed)/sweepCalls + 1
	var calls sync.WaitGroup
	for part := range slices.Chunk(listed, turns) {
		calls.Go(func() {
			for _, claim := range part {
				response, err := stub.WaitClaim(ctx, &pb.WaitClaimRequest{Claim: claim, WaitMs: uint64(sweepMs / turns)})
				if err == nil {
					cs.end(claim, response.State)
				} else if errors.Is(err, ErrUnavailable) {
					return
				}
			}
		})
	}
	calls.Wait()
}

func (cs *claims) end(claim *pb.JobClaim, state pb.WaitClaimResponse_State) {
	id := claimID{claim.GetNumber(), claim.GetToken()}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	watched, ok := cs.watched[id]
	switch {
	case !ok || state == pb.WaitClaimResponse_LIVE:
		return
	case state == pb.WaitClaimResponse_CANCELLED:
		watched.end(newError(ErrJobCancelled, "job %d was cancelled", id.number))
	case state == pb.WaitClaimResponse_TIMED_OUT:
		watched.end(newError(ErrAttemptTimedOut, "attempt %d of job %d timed out", watched.attempt, id.number))
	default:
		watched.end(newError(ErrClaimLost, "the claim of job %d has ended", id.number))
	}
	delete(cs.watched, id)
}
