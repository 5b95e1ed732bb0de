package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

// fragile is an error whose methods panic if it is nil.
type fragile struct{ cause error }

func (f *fragile) Error() string { return f.cause.Error() }
func (f *fragile) Unwrap() error { return f.cause }

func TestJobFailsAndIsLoggedHoweverItsHandlerEnds(t *testing.T) {
	ctx, name := begin(t)
	client, log := logging(t, shared.Config)
	q := client.Queue(name)
	ok(t, q.Configure(ctx, &pb.QueueSettings{AttemptsMax: new(uint32(1))}, nil))
	endings := map[string]func() error{
		"out of paper":                 func() error { return errors.New("out of paper") },
		"a nil *conclave_test.fragile": func() error { return (*fragile)(nil) },
		"nil pointer dereference":      func() error { return fmt.Errorf("wrapped: %w", (*fragile)(nil)) },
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

func TestStopTimeoutHoldsForAHungHandlerAndRequeuesItsJob(t *testing.T) {
	ctx, name := begin(t)
	q, started := shared.Client(t).Queue(name), make(chan struct{}, 1)
	stop := work(t, ctx, q, hanging(t, started), conclave.StopTimeout(0))
	put(t, ctx, q, "hang")
	receive(t, started)
	ok(t, receive(t, spawn(stop)))
	eventually(t, func() bool { return must(q.Info(ctx))(t).Ready == 1 })
}

func TestAbortedWorkerReturnsWithoutACluster(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL, p.config.Timeout = 10*patience, 2*time.Second
	q, contexts := connect(t, p.config).Queue(name), make(chan context.Context, 1)
	aborted, abort := context.WithCancel(context.Background())
	done := spawn(func() error { return q.Work(ctx, blocked(contexts), conclave.AbortOn(aborted)) })
	put(t, ctx, q, "")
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
		return q.Configure(ctx, nil, &pb.QueuePolicy{ResultKeptMs: new(uint64(60_000))})
	})
	equal(t, string(must(q.Result(ctx, number))(t)), "receipt")
}
