package conclave_test

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

func awaitProgress(t *testing.T, ctx context.Context, job conclave.JobRef, want string) {
	t.Helper()
	eventually(t, func() bool { return string(must(job.Status(ctx))(t).Progress) == want })
}

func TestProgressIsSavedWhileAJobRunsAndEndsWithIt(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	job := q.Job(put(t, ctx, q, ""))
	attempt := receive(t, step(t, ctx, q, 1))
	equal(t, attempt.Progress() == nil, true)
	ok(t, attempt.SetProgress(map[string]uint64{"done": math.MaxUint64}))
	awaitProgress(t, ctx, job, `{"done":18446744073709551615}`)
	time.Sleep(1500 * time.Millisecond) // The sender ends after a second without changes, and must start again.
	ok(t, attempt.SetProgress(nil))
	awaitProgress(t, ctx, job, "null")
	attempt.verdict <- nil
	equal(t, awaitStatus(t, ctx, job, conclave.JobDone).Progress == nil, true)
}

func TestNextAttemptResumesAfterAFailureASnoozeAndADeath(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	job, jobs := q.Job(put(t, ctx, q, "")), step(t, ctx, q, 1)
	failed := errors.New("failed")
	for i, verdict := range []error{conclave.RetryAfter(0, failed), conclave.Snooze(0), conclave.Permanent(failed)} {
		attempt, done := receive(t, jobs), 0
		ok(t, attempt.DecodeProgress(&done))
		equal(t, done, i)
		ok(t, attempt.SetProgress(done+1))
		attempt.verdict <- verdict
	}
	equal(t, string(awaitStatus(t, ctx, job, conclave.JobDead).Progress), "3")
	must(q.RedriveMatching(ctx, conclave.DeadOnly()))(t)
	receive(t, jobs).verdict <- conclave.Snooze(0) // An attempt that sets nothing keeps the value.
	equal(t, string(receive(t, jobs).Progress()), "3")
}

func TestProgressThatIsSetAfterAStopIsSaved(t *testing.T) {
	ctx, name := begin(t)
	client, started := shared.Client(t), make(chan struct{})
	put(t, ctx, client.Queue(name), "")
	stop := work(t, ctx, client.Queue(name), func(ctx context.Context, job *conclave.Job) error {
		close(started)
		<-ctx.Done()
		return errors.Join(ctx.Err(), job.SetProgress("stopped"))
	}, conclave.StopTimeout(0))
	receive(t, started)
	ok(t, stop())
	next := receive(t, step(t, ctx, shared.Client(t).Queue(name), 1))
	equal(t, string(next.Progress()), `"stopped"`)
	equal(t, next.Attempt, 1)
}

func TestClusterAcceptsWhateverTheSetterDoes(t *testing.T) {
	ctx, name := begin(t)
	client, log := logging(t, shared.Config)
	q := client.Queue(name)
	put(t, ctx, q, "")
	jobs := step(t, ctx, q, 1)
	attempt := receive(t, jobs)
	for _, value := range []string{
		`"` + strings.Repeat("é", 511) + `"`, strings.Repeat("[", 512) + strings.Repeat("]", 512), `"\ud800"`, `1e999`, `"<\u0000>"`,
	} {
		ok(t, attempt.SetProgress(json.RawMessage(value)))
		for _, invalid := range []any{strings.Repeat("x", 1023), math.NaN(), make(chan int), json.RawMessage("{"), json.RawMessage("\"\xff\"")} {
			is(t, attempt.SetProgress(invalid), conclave.ErrInvalid)
		}
		attempt.verdict <- conclave.Snooze(0)
		attempt = receive(t, jobs)
		equal(t, string(attempt.Progress()), value)
	}
	equal(t, log.count("cannot"), 0)
}

// startAll returns the running attempts of this many new jobs.
func startAll(t *testing.T, ctx context.Context, q conclave.Queue, count int) (attempts []running) {
	putMany(t, ctx, q, make([]conclave.NewJob, count)...)
	jobs := step(t, ctx, q, count)
	for range count {
		attempts = append(attempts, receive(t, jobs))
	}
	return attempts
}

func TestTenThousandUpdatesMakeAFewRequests(t *testing.T) {
	ctx, name := beginAlone(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	q := cluster.Client(t).Queue(name)
	attempts, began := startAll(t, ctx, q, 1250), time.Now()
	for value := 1; value <= 8; value++ {
		for _, attempt := range attempts {
			ok(t, attempt.SetProgress(value))
		}
	}
	awaitProgress(t, ctx, q.Job(attempts[len(attempts)-1].Number), "8")
	eventually(t, func() bool {
		for job, err := range q.Find(ctx) {
			if ok(t, err); job.Progress != "8" {
				return false
			}
		}
		return true
	})
	// A round has two requests, and a slow machine may need more than one round.
	if requests, rounds := served(t, cluster, "Queue/Finish"), int(time.Since(began)/time.Second); requests < 2 || requests > 2*rounds {
		t.Fatalf("got %d requests in at most %d rounds", requests, rounds)
	}
}

// finishGate passes each Finish of a client to a function, which may hold it back or reject it.
func finishGate(t *testing.T, review func(*pb.FinishJobsRequest) error) *conclave.Client {
	client, g := gated(t)
	g.reviewFinish.Store(&review)
	return client
}

func TestFailureCarriesAValueThatIsInFlight(t *testing.T) {
	ctx, name := begin(t)
	held, proceed := make(chan string, 10), make(chan struct{})
	q := finishGate(t, func(finish *pb.FinishJobsRequest) error {
		if len(finish.Nacks) == 0 && len(finish.Progress) > 0 {
			held <- finish.Progress[0].Value
			select {
			case <-proceed:
			case <-ctx.Done():
			}
		}
		return nil
	}).Queue(name)
	job, jobs := q.Job(put(t, ctx, q, "")), step(t, ctx, q, 1)
	first := receive(t, jobs)
	ok(t, first.SetProgress(1))
	equal(t, receive(t, held), "1")
	first.verdict <- conclave.RetryAfter(0, errors.New("failed"))
	second := receive(t, jobs)
	equal(t, string(second.Progress()), "1")

	ok(t, second.SetProgress(2))
	time.Sleep(1500 * time.Millisecond)
	equal(t, len(held), 0) // Only one request is in flight.
	close(proceed)         // Its claim is stale by now, which harms neither the value nor the next attempt.
	awaitProgress(t, ctx, job, "2")
	second.verdict <- nil
	must(job.Result(ctx))(t)
}

func TestShortJobWritesNoProgress(t *testing.T) {
	ctx, name := begin(t)
	sent := make(chan *pb.JobProgress, 10)
	q := finishGate(t, func(finish *pb.FinishJobsRequest) error {
		for _, update := range finish.Progress {
			sent <- update
		}
		return nil
	}).Queue(name)
	work(t, ctx, q, func(ctx context.Context, job *conclave.Job) error {
		err := job.SetProgress(string(job.Body))
		if string(job.Body) == "long" {
			<-ctx.Done()
		}
		return err
	}, conclave.StopTimeout(0))
	must(q.Result(ctx, put(t, ctx, q, "short")))(t)
	put(t, ctx, q, "long")
	equal(t, receive(t, sent).Value, `"long"`)
}

func TestRejectedProgressIsSentAgainAndFailsNoReport(t *testing.T) {
	ctx, name := begin(t)
	var hasRejected atomic.Bool
	q := finishGate(t, func(finish *pb.FinishJobsRequest) error {
		if len(finish.Progress) > 0 && (len(finish.Nacks) > 0 || !hasRejected.Swap(true)) {
			return status.Error(codes.ResourceExhausted, "the message is too large")
		}
		return nil
	}).Queue(name)
	job := q.Job(put(t, ctx, q, ""))
	attempt := receive(t, step(t, ctx, q, 1))
	ok(t, attempt.SetProgress(1))
	awaitProgress(t, ctx, job, "1")
	equal(t, hasRejected.Load(), true)
	attempt.verdict <- conclave.Permanent(errors.New("failed"))
	is(t, errOf(job.Result(ctx)), conclave.ErrJobDead)
}

func TestProgressWithoutSpaceIsLoggedOnce(t *testing.T) {
	ctx, name := beginAlone(t)
	client, log := logging(t, serveWith(t, ctx, "--quota-backend-bytes", "2000000"))
	q := client.Queue(name)
	attempts := startAll(t, ctx, q, 1000)
	for _, attempt := range attempts {
		ok(t, attempt.SetProgress(strings.Repeat("x", 1000)))
	}
	eventually(t, func() bool { return log.count("no space for progress") > 0 })
	for _, attempt := range attempts[990:] {
		attempt.verdict <- conclave.Permanent(errors.New("failed"))
		is(t, errOf(q.Result(ctx, attempt.Number)), conclave.ErrJobDead)
	}
	equal(t, log.count("no space for progress"), 1)
}

func TestProgressNeedsNoCluster(t *testing.T) {
	attempt := conclavetest.NewAttempt(conclave.NewJob{Attempts: 1})
	equal(t, attempt.Job.LastAttempt && !attempt.Job.EnqueuedAt.IsZero(), true)
	equal(t, conclavetest.NewAttempt(conclave.NewJob{}).Job.LastAttempt, false)
	count := func(_ context.Context, job *conclave.Job) error {
		done := 10
		if err := job.DecodeProgress(&done); err != nil {
			return err
		}
		return job.SetProgress(done + 1)
	}
	ok(t, attempt.Run(t.Context(), count).Err)
	equal(t, string(attempt.Job.Progress()), "11")
	ok(t, attempt.Job.SetProgress(41))
	ok(t, attempt.Run(t.Context(), count).Err)
	equal(t, string(attempt.Job.Progress()), "42")
	ok(t, attempt.Job.SetProgress("text"))
	is(t, attempt.Run(t.Context(), count).Err, conclave.ErrInvalid)

	literal := &conclave.Job{}
	ok(t, count(t.Context(), literal))
	equal(t, string(literal.Progress()), "11")
}
