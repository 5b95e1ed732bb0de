package conclave

// A handler may set its progress for every row, but each write costs the cluster a command. For example,
// 10,000 jobs that each set it ten times a second would need 100,000 commands a second. So the setter only
// stores the value. A second later the session sends the latest values of all its jobs together, one request
// at a time, and a failure, snooze or release carries the value that it may not have sent yet.

import (
	"context"
	"sync"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// progressPause bounds both a job's writes and the work that it repeats after a crash.
	progressPause = time.Second
	// progressUpdatesMax is the cluster's limit for the values in one request.
	progressUpdatesMax = 1000
	// progressRequestBytes of values make a request full, well below the 1 MiB that nginx allows by default.
	progressRequestBytes = 256 << 10
)

// progressWarnings keeps a client from logging for each job why its progress is not saved.
type progressWarnings struct{ noSpace, rejected sync.Once }

func (c *Client) noteDroppedProgress(response *pb.FinishJobsResponse) {
	if dropped := response.GetProgressDropped(); len(dropped) > 0 {
		c.progressWarnings.noSpace.Do(func() {
			c.config.Logger.Warn("conclave: the cluster has no space for progress; jobs keep their previous values", "job", dropped[0].Number)
		})
	}
}

func (c *Client) noteRejectedProgress(err error) {
	c.progressWarnings.rejected.Do(func() { c.config.Logger.Warn("conclave: cannot save the progress of jobs", "error", err) })
}

// progressSender saves the progress of a session's jobs. It has a goroutine only while values change.
type progressSender struct {
	session *Session

	mu        sync.Mutex
	scheduled []*progress
	isRunning bool
}

// schedule has a value sent in the next round.
func (ps *progressSender) schedule(p *progress) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !p.isScheduled {
		p.isScheduled, ps.scheduled = true, append(ps.scheduled, p)
	}
	if !ps.isRunning {
		ps.isRunning = true
		go ps.run()
	}
}

// run pauses between the end of one round and the start of the next, so no job is written twice in a second.
func (ps *progressSender) run() {
	for sleep(ps.session.life, progressPause) {
		round := ps.nextRound()
		if len(round) == 0 {
			return
		}
		for len(round) > 0 {
			updates, used := ps.nextRequest(round)
			ps.send(updates, round[:used])
			round = round[used:]
		}
	}
}

// nextRound removes the scheduled values. If there are none, run must return.
func (ps *progressSender) nextRound() []*progress {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	round := ps.scheduled
	ps.scheduled, ps.isRunning = nil, len(round) > 0
	return round
}

// nextRequest reads the first values of a round, and tells how many it has used. It omits the jobs whose
// handler has returned or whose claim has ended.
func (ps *progressSender) nextRequest(round []*progress) (updates []*pb.JobProgress, used int) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for bytes := 0; used < len(round) && len(updates) < progressUpdatesMax && bytes < progressRequestBytes; used++ {
		p := round[used]
		p.isScheduled = false
		if ps.session.claims.holds(claimID{p.claim.Number, p.claim.Token}) {
			value := p.get()
			updates, bytes = append(updates, &pb.JobProgress{Claim: p.claim, Value: value}), bytes+len(value)
		}
	}
	return updates, used
}

// send ignores stale claims, since their own reports may have overtaken it. Its request ID keeps an attempt
// that was given up from arriving late and overwriting a newer value.
func (ps *progressSender) send(updates []*pb.JobProgress, sources []*progress) {
	if len(updates) == 0 {
		return
	}
	ctx, s := context.Background(), ps.session
	response, err := execute(ctx, s.scope, func(r request) (*pb.FinishJobsResponse, error) {
		return sendFinish(ctx, r, &pb.FinishJobsRequest{Progress: updates})
	})
	s.client.noteDroppedProgress(response)
	if err != nil && s.life.Err() == nil {
		s.client.noteRejectedProgress(err)
		for _, p := range sources {
			ps.schedule(p)
		}
	}
}
