package conclaveotel_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"conclave.example/conclave"
	"conclave.example/conclave/conclaveotel"
	"conclave.example/conclave/conclavetest"
)

const (
	traceID, spanID = "0123456789abcdef0123456789abcdef", "0123456789abcdef"
	foreign         = "00-" + traceID + "-" + spanID + "-01"
)

var (
	cluster *conclavetest.Cluster
	names   atomic.Int64
)

func TestMain(m *testing.M) {
	var err error
	if cluster, err = conclavetest.Launch(conclavetest.Options{}); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer cluster.Stop()
	slog.SetDefault(slog.New(slog.DiscardHandler))
	m.Run()
}

// fixture is an instrumented client with a queue that no other test uses.
type fixture struct {
	*testing.T
	ctx      context.Context
	client   *conclave.Client
	name     string
	queue    conclave.Queue
	tracer   trace.Tracer
	exporter *tracetest.InMemoryExporter
}

func begin(t *testing.T) *fixture {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	f := &fixture{T: t, ctx: ctx, client: cluster.Client(t), name: fmt.Sprint("q", names.Add(1)), exporter: tracetest.NewInMemoryExporter()}
	provider := sdk.NewTracerProvider(sdk.WithSyncer(f.exporter))
	conclaveotel.Instrument(f.client, conclaveotel.WithTracerProvider(provider))
	f.queue, f.tracer = f.client.Queue(f.name), provider.Tracer("test")
	return f
}

func (f *fixture) equal(got, want any) {
	f.Helper()
	if got != want {
		f.Fatalf("got %v, want %v", got, want)
	}
}

func (f *fixture) put(ctx context.Context, job conclave.NewJob) uint64 {
	f.Helper()
	number, err := f.queue.Put(ctx, job)
	f.equal(err, nil)
	return number
}

// work starts a worker under a span, which none of its jobs may continue.
func (f *fixture) work(q conclave.Queue, handler conclave.Handler) {
	ctx, span := f.tracer.Start(f.ctx, "worker")
	ctx, stop := context.WithCancel(ctx)
	done := make(chan error)
	go func() { done <- q.Work(ctx, handler, conclave.Concurrency(20)) }()
	f.Cleanup(func() {
		stop()
		f.equal(<-done, nil)
		span.End()
	})
}

// spans waits until this many spans with the name have ended.
func (f *fixture) spans(name string, count int) tracetest.SpanStubs {
	f.Helper()
	for ; f.ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		spans := slices.DeleteFunc(f.exporter.GetSpans(), func(span tracetest.SpanStub) bool { return span.Name != name })
		if len(spans) >= count {
			f.equal(len(spans), count)
			return spans
		}
	}
	f.Fatalf("fewer than %d spans %q", count, name)
	return nil
}

// ancestry returns the names of a span and its ancestors.
func (f *fixture) ancestry(span tracetest.SpanStub) string {
	for _, other := range f.exporter.GetSpans() {
		if other.SpanContext.Equal(span.Parent.WithRemote(false)) {
			return span.Name + " < " + f.ancestry(other)
		}
	}
	return span.Name
}

func value(span tracetest.SpanStub, key attribute.Key) any {
	attributes := attribute.NewSet(span.Attributes...)
	if found, isSet := attributes.Value(key); isSet {
		return found.AsInterface()
	}
	return nil
}

func succeed(context.Context, *conclave.Job) error { return nil }

func TestConcurrentJobsEachStayInTheirOwnTrace(t *testing.T) {
	f, count := begin(t), 20
	var producers, together sync.WaitGroup
	for i := range count {
		producers.Go(func() {
			ctx, span := f.tracer.Start(f.ctx, fmt.Sprint("request ", i))
			defer span.End()
			if _, err := f.queue.Put(ctx, conclave.NewJob{Body: fmt.Append(nil, i)}); err != nil {
				t.Error(err)
			}
		})
	}
	producers.Wait()
	together.Add(count)
	f.work(f.queue, func(ctx context.Context, job *conclave.Job) error {
		together.Done()
		together.Wait()
		job.Then(conclave.NewJob{Queue: f.name + "n", Body: fmt.Appendf(nil, "then %s", job.Body)})
		_, err := f.client.Queue(f.name+"n").Put(ctx, conclave.NewJob{Body: fmt.Appendf(nil, "put %s", job.Body)})
		return err
	})
	f.work(f.client.Queue(f.name+"n"), func(ctx context.Context, job *conclave.Job) error {
		_, span := f.tracer.Start(ctx, string(job.Body))
		span.End()
		return nil
	})
	f.spans("process "+f.name, count)
	f.spans("process "+f.name+"n", 2*count)
	for i := range count {
		first := fmt.Sprintf("process %[1]s < send %[1]s < request %d", f.name, i)
		f.equal(f.ancestry(f.spans(fmt.Sprint("then ", i), 1)[0]), fmt.Sprintf("then %d < process %sn < %s", i, f.name, first))
		f.equal(f.ancestry(f.spans(fmt.Sprint("put ", i), 1)[0]), fmt.Sprintf("put %d < process %[2]sn < send %[2]sn < %s", i, f.name, first))
	}
}

func TestEachAttemptHasASpanWithItsOutcome(t *testing.T) {
	f := begin(t)
	f.equal(f.queue.Configure(f.ctx, conclave.QueueOptions{Backoff: new(time.Millisecond)}), nil)
	number := f.put(f.ctx, conclave.NewJob{})
	const noReturn = "the handler panicked, or exited without returning"
	runs := []struct {
		handle  func() error
		attempt int64
		failure string
	}{
		{func() error { return errors.New("bad \xff") }, 1, "bad ?"},
		{func() error { panic("boom") }, 2, noReturn},
		{func() error { runtime.Goexit(); return nil }, 3, noReturn},
		{func() error { return (*os.PathError)(nil) }, 4, "<nil>"},
		{func() error { return fmt.Errorf("later: %w", conclave.Snooze(0)) }, 5, ""},
		{func() error { return nil }, 5, ""},
	}
	var run atomic.Int64
	f.work(f.queue, func(context.Context, *conclave.Job) error { return runs[run.Add(1)-1].handle() })
	send := f.spans("send "+f.name, 1)[0]
	f.equal(send.SpanKind, trace.SpanKindProducer)
	f.equal(value(send, "messaging.message.id"), fmt.Sprint(number))
	for i, span := range f.spans("process "+f.name, len(runs)) {
		f.equal(span.SpanKind, trace.SpanKindConsumer)
		f.equal(span.Parent.SpanID(), send.SpanContext.SpanID())
		f.equal(span.Links[0].SpanContext.SpanID(), send.SpanContext.SpanID())
		f.equal(value(span, "messaging.system"), "conclave")
		f.equal(value(span, "messaging.operation.type"), "process")
		f.equal(value(span, "messaging.destination.name"), f.name)
		f.equal(value(span, "messaging.message.id"), fmt.Sprint(number))
		f.equal(value(span, "messaging.conclave.attempt"), runs[i].attempt)
		f.equal(span.Status.Code == codes.Error, runs[i].failure != "")
		f.equal(span.Status.Description, runs[i].failure)
	}
}

func TestAnAttemptThatLosesItsClaimHasFailed(t *testing.T) {
	f := begin(t)
	f.put(f.ctx, conclave.NewJob{})
	f.work(f.queue, func(ctx context.Context, job *conclave.Job) error {
		if _, err := f.queue.Cancel(f.ctx, job.Number); err != nil {
			return err
		}
		<-ctx.Done()
		return nil
	})
	f.equal(value(f.spans("process "+f.name, 1)[0], "error.type"), string(conclave.ErrJobCancelled))
}

func TestAnExplicitContextWins(t *testing.T) {
	f := begin(t)
	f.put(f.ctx, conclave.NewJob{Headers: map[string]string{"traceparent": foreign, "tracestate": "a=1"}})
	f.work(f.queue, func(_ context.Context, job *conclave.Job) error {
		job.Then(conclave.NewJob{Queue: f.name + "n"})
		return nil
	})
	f.work(f.client.Queue(f.name+"n"), succeed)
	send, next := f.spans("send "+f.name, 1)[0], f.spans("process "+f.name+"n", 1)[0]
	f.equal(send.SpanKind, trace.SpanKindClient)
	f.equal(send.Links[0].SpanContext.SpanID().String(), spanID)
	f.equal(f.spans("process "+f.name, 1)[0].Parent.SpanID().String(), spanID)
	f.equal(next.SpanContext.TraceID().String(), traceID)
	f.equal(next.SpanContext.TraceState().String(), "a=1")
}

func TestAJobWithoutAValidContextStartsATrace(t *testing.T) {
	f := begin(t)
	_, err := cluster.Client(t).Queue(f.name).Put(f.ctx, conclave.NewJob{})
	f.equal(err, nil)
	for _, invalid := range []string{"", "nonsense", "ff" + foreign[2:]} {
		f.put(f.ctx, conclave.NewJob{Headers: map[string]string{"traceparent": invalid}})
	}
	f.work(f.queue, succeed)
	for _, span := range f.spans("process "+f.name, 4) {
		f.equal(span.Parent.IsValid(), false)
		f.equal(span.Status.Code, codes.Unset)
	}
}

func TestAFailedPutOfSeveralQueues(t *testing.T) {
	f := begin(t)
	_, err := f.queue.PutAll(f.ctx, conclave.NewJob{}, conclave.NewJob{Queue: "other", Body: make([]byte, 1<<20+1)})
	f.equal(errors.Is(err, conclave.ErrInvalid), true)
	span := f.spans("send", 1)[0]
	f.equal(span.Status.Code, codes.Error)
	f.equal(value(span, "error.type"), "INVALID_ARGUMENT")
	f.equal(value(span, "messaging.batch.message_count"), int64(2))
	f.equal(value(span, "messaging.destination.name"), nil)
}

func TestTheTraceSurvivesAWorkerThatRecordsNothing(t *testing.T) {
	f := begin(t)
	withoutSDK := cluster.Client(t)
	conclaveotel.Instrument(withoutSDK)
	for flags, client := range map[string]*conclave.Client{"00": f.client, "01": withoutSDK} {
		q, got := client.Queue(f.name+flags), make(chan string, 1)
		_, err := q.Put(f.ctx, conclave.NewJob{Body: []byte("first"), Headers: map[string]string{"traceparent": foreign[:53] + flags}})
		f.equal(err, nil)
		f.work(q, func(_ context.Context, job *conclave.Job) error {
			if len(job.Body) > 0 {
				job.Then(conclave.NewJob{})
			} else {
				got <- job.Headers["traceparent"]
			}
			return nil
		})
		select {
		case parent := <-got:
			f.equal(parent[3:35]+parent[53:], traceID+flags)
		case <-f.ctx.Done():
			t.Fatal("the follow-up job never ran")
		}
	}
}

func TestUnknownFlagsDoNotBreakATrace(t *testing.T) {
	f := begin(t)
	f.put(f.ctx, conclave.NewJob{Headers: map[string]string{"traceparent": foreign[:53] + "f9"}})
	f.work(f.queue, succeed)
	f.equal(f.spans("process "+f.name, 1)[0].Parent.SpanID().String(), spanID)
}
