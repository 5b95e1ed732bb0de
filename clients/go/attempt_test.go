package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"conclave.example/conclave"
)

// fragile is an error whose methods panic if it is nil.
type fragile struct{ cause error }

func (f *fragile) Error() string { return f.cause.Error() }
func (f *fragile) Unwrap() error { return f.cause }

func TestJobFailsAndIsLoggedHoweverItsHandlerEnds(t *testing.T) {
	ctx, name := begin(t)
	client, log := logging(t, shared.Config)
	q := client.Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Attempts: new(1)}))
	endings := map[string]func() error{
		"out of paper":                 func() error { return errors.New("out of paper") },
		"a nil *conclave_test.fragile": func() error { return (*fragile)(nil) },
		"wrapped: <nil>":               func() error { return fmt.Errorf("wrapped: %w", (*fragile)(nil)) },
		"invalid memory address":       func() error { return conclave.Permanent(&fragile{}) },
		"panicked: <nil>":              func() error { panic((*fragile)(nil)) },
		"exited without returning":     func() error { runtime.Goexit(); return nil },
	}
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error { return endings[string(job.Body)]() })
	for text := range endings {
		err := errOf(q.Result(ctx, put(t, ctx, q, text)))
		is(t, err, conclave.ErrJobDead)
		equal(t, strings.Contains(err.Error(), text) && log.count(text) > 0, true)
	}
}

// hanging is a handler that ignores its context if the job has a body, until the test ends.
func hanging(t *testing.T, started chan<- struct{}) conclave.Handler {
	return func(_ context.Context, job *conclave.Job) error {
		if len(job.Body) > 0 {
			started <- struct{}{}
			<-t.Context().Done()
		}
		return nil
	}
}

func TestHandlerThatOutlivesItsClaimIsLoggedAndReplaced(t *testing.T) {
	ctx, name := begin(t)
	client, log := logging(t, shared.Config)
	q, started := client.Queue(name), make(chan struct{}, 1)
	work(t, ctx, q, hanging(t, started))
	hung := put(t, ctx, q, "hang")
	receive(t, started)
	must(q.Cancel(ctx, hung))(t)
	must(q.Result(ctx, put(t, ctx, q, "")))(t)
	equal(t, log.count("a handler still runs"), 1)
}

func TestHandlerThatOutlivesTheStopTimeoutKeepsItsClaimAndReportsLate(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q, started, proceed := client.Queue(name), make(chan struct{}, 3), make(chan struct{})
	stop := work(t, ctx, q, func(ctx context.Context, job *conclave.Job) error {
		if string(job.Body) == "hang" {
			return hanging(t, started)(ctx, job)
		}
		started <- struct{}{}
		if <-proceed; string(job.Body) == "fail" {
			return ctx.Err()
		}
		return nil
	}, conclave.StopTimeout(0), conclave.Concurrency(3))
	for _, body := range []string{"hang", "fail", "succeed"} {
		put(t, ctx, q, body)
		receive(t, started)
	}
	ok(t, receive(t, spawn(stop)))
	equal(t, must(q.Info(ctx))(t).Claimed, 3)
	close(proceed)
	eventually(t, func() bool { return must(q.Info(ctx))(t).Ready == 2 })
	ok(t, client.Close())
	equal(t, must(shared.Client(t).Queue(name).Info(ctx))(t).Claimed, 0)
}

func TestStoppedWorkerDoesNotWaitForHandlersWithoutAClaim(t *testing.T) {
	ctx, name := begin(t)
	const limit = 100
	client, log := logging(t, shared.Config)
	q, started := client.Queue(name), make(chan struct{}, limit)
	stop := work(t, ctx, q, hanging(t, started), conclave.Concurrency(limit))
	// The last handler is one more than the worker abandons.
	for _, count := range []int{limit, 1} {
		numbers := must(q.PutAll(ctx, slices.Repeat([]conclave.NewJob{{Body: []byte("hang")}}, count)...))(t)
		for range numbers {
			receive(t, started)
		}
		for _, number := range numbers {
			must(q.Cancel(ctx, number))(t)
		}
	}
	eventually(t, func() bool { return log.count("too many handlers hang") == 1 })
	ok(t, receive(t, spawn(stop)))
}

func TestBusyWorkerKeepsNoticingCancellations(t *testing.T) {
	ctx, name := begin(t)
	q, contexts := shared.Client(t).Queue(name), make(chan context.Context, 1)
	work(t, ctx, q, blocked(contexts), conclave.Concurrency(2), conclave.StopTimeout(0))
	for range 12 {
		number := put(t, ctx, q, "")
		running := receive(t, contexts)
		must(q.Cancel(ctx, number))(t)
		cancelled := time.Now()
		is(t, causeOf(t, running), conclave.ErrJobCancelled)
		t.Log("noticed after", time.Since(cancelled))
	}
}

func TestOwnReportDoesNotLookLikeAnEndedClaim(t *testing.T) {
	ctx, name := begin(t)
	r, contexts, proceed := newRemote(t, ctx, name), make(chan context.Context, 2), make(chan struct{})
	stop := work(t, ctx, r.queue, func(ctx context.Context, job *conclave.Job) error {
		if len(job.Body) == 0 {
			return blocked(contexts)(ctx, job)
		}
		contexts <- ctx
		<-proceed
		return nil
	}, conclave.Concurrency(2))
	done := put(t, ctx, r.direct, "done")
	reporting := receive(t, contexts)
	cancelled := put(t, ctx, r.direct, "")
	running := receive(t, contexts)
	r.proxy.isMute.Store(true)
	close(proceed)
	must(r.direct.Result(ctx, done))(t)
	must(r.direct.Cancel(ctx, cancelled))(t)
	r.proxy.cut() // The new stream's list lacks both claims, while the report is repeated.
	receive(t, running.Done())
	ok(t, stop())
	equal(t, causeOf(t, reporting), context.Canceled)
	equal(t, r.log.count("cannot report"), 0)
	equal(t, must(r.client.Session(ctx))(t).TrackedClaims(), 0)
}

func TestAbortedWorkerReturnsWithoutACluster(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL, p.config.Timeout = 10*testTimeout, 2*time.Second
	q, contexts := connect(t, p.config).Queue(name), make(chan context.Context, 1)
	aborted, abort := context.WithCancel(context.Background())
	done := spawn(func() error { return q.Work(ctx, blocked(contexts), conclave.AbortOn(aborted)) })
	put(t, ctx, shared.Client(t).Queue(name), "")
	running := receive(t, contexts)
	p.disconnect()
	abort()
	ok(t, receive(t, done))
	is(t, context.Cause(running), conclave.ErrWorkerStopped)
}

func TestResultIsKeptIfRetentionIsSetWhileTheJobRuns(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	number := must(q.Put(ctx, conclave.NewJob{}))(t)
	work(t, ctx, q, func(ctx context.Context, job *conclave.Job) error {
		job.SetResult([]byte("receipt"))
		return q.Configure(ctx, conclave.QueueOptions{KeepResult: new(time.Minute)})
	})
	equal(t, string(must(q.Result(ctx, number))(t)), "receipt")
}
