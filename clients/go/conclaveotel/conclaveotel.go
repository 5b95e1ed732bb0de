// Package conclaveotel records OpenTelemetry spans for the puts and workers of a Conclave client.
// It is a module of its own, so that the client does not depend on OpenTelemetry.
package conclaveotel

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"conclave.example/conclave"
)

// The messaging conventions are not stable, so their names are not taken from a versioned package.
const (
	system        = attribute.Key("messaging.system")
	operationName = attribute.Key("messaging.operation.name")
	operationType = attribute.Key("messaging.operation.type")
	destination   = attribute.Key("messaging.destination.name")
	messageID     = attribute.Key("messaging.message.id")
	messageCount  = attribute.Key("messaging.batch.message_count")
	attempt       = attribute.Key("messaging.conclave.attempt")
	errorType     = attribute.Key("error.type")
)

// Option configures [Instrument].
type Option func(*options)

type options struct{ provider trace.TracerProvider }

// WithTracerProvider uses this provider instead of the global one.
func WithTracerProvider(provider trace.TracerProvider) Option {
	return func(o *options) { o.provider = provider }
}

// Instrument gives each put of the client a producer span, and each attempt of its workers a consumer
// span that continues the job's trace. Call it once, before starting workers. Jobs carry W3C trace
// context, whatever the global propagator is.
func Instrument(client *conclave.Client, with ...Option) {
	o := options{provider: otel.GetTracerProvider()}
	for _, option := range with {
		option(&o)
	}
	s := spans{o.provider.Tracer("conclave")}
	client.UsePut(s.send)
	client.Use(s.process)
}

type spans struct{ tracer trace.Tracer }

func (s spans) send(next conclave.PutFunc) conclave.PutFunc {
	return func(ctx context.Context, jobs []conclave.NewJob) ([]uint64, error) {
		// The conventions call it a producer only if a job carries its context.
		kind, links := trace.SpanKindClient, []trace.Link(nil)
		for _, job := range jobs {
			if _, isSet := job.Headers["traceparent"]; !isSet {
				kind = trace.SpanKindProducer
			} else {
				links = append(links, linksTo(extract(job.Headers))...)
			}
		}
		ctx, span := s.start(ctx, "send", commonQueue(jobs), trace.WithSpanKind(kind), trace.WithLinks(links...))
		defer span.End()
		if len(jobs) > 1 {
			span.SetAttributes(messageCount.Int(len(jobs)))
		}
		numbers, err := next(ctx, jobs)
		if err != nil {
			fail(span, err)
		} else if len(numbers) == 1 {
			span.SetAttributes(messageID.String(strconv.FormatUint(numbers[0], 10)))
		}
		return numbers, err
	}
}

func (s spans) process(next conclave.Handler) conclave.Handler {
	return func(ctx context.Context, job *conclave.Job) error {
		// An invalid parent starts a trace, and hides the span in which the worker was started.
		parent := extract(job.Headers)
		ctx, span := s.start(trace.ContextWithSpanContext(ctx, parent), "process", job.Queue(),
			trace.WithSpanKind(trace.SpanKindConsumer), trace.WithLinks(linksTo(parent)...),
			trace.WithAttributes(messageID.String(strconv.FormatUint(job.Number, 10)), attempt.Int64(int64(job.Attempt))))
		defer span.End()
		failure := errNoReturn
		defer func() { fail(span, failure) }()
		err := next(ctx, job)
		failure = failureOf(ctx, err)
		return err
	}
}

var errNoReturn = errors.New("the handler panicked, or exited without returning")

// failureOf returns why an attempt failed, if it did, given what its handler returned.
func failureOf(ctx context.Context, err error) error {
	if ctx.Err() != nil && !errors.Is(context.Cause(ctx), conclave.ErrWorkerStopped) {
		return context.Cause(ctx) // The claim is over, so the handler's outcome does not count.
	} else if conclave.IsSnooze(err) {
		return nil
	}
	return err
}

// start starts a span, and makes it the trace context of the jobs that are enqueued under it.
func (s spans) start(ctx context.Context, operation, queue string, with ...trace.SpanStartOption) (context.Context, trace.Span) {
	name := operation
	attributes := []attribute.KeyValue{system.String("conclave"), operationName.String(operation), operationType.String(operation)}
	if queue != "" {
		name, attributes = operation+" "+queue, append(attributes, destination.String(queue))
	}
	ctx, span := s.tracer.Start(ctx, name, append(with, trace.WithAttributes(attributes...))...)
	if span.SpanContext().IsValid() {
		headers := propagation.MapCarrier{}
		propagation.TraceContext{}.Inject(ctx, headers)
		ctx = conclave.WithTraceContext(ctx, headers["traceparent"], headers["tracestate"])
	}
	return ctx, span
}

// commonQueue returns the queue of all jobs, or "" if they differ.
func commonQueue(jobs []conclave.NewJob) string {
	if len(jobs) == 0 || slices.ContainsFunc(jobs, func(job conclave.NewJob) bool { return job.Queue != jobs[0].Queue }) {
		return ""
	}
	return jobs[0].Queue
}

func extract(headers map[string]string) trace.SpanContext {
	carrier := propagation.MapCarrier{"traceparent": withKnownFlags(headers["traceparent"]), "tracestate": headers["tracestate"]}
	return trace.SpanContextFromContext(propagation.TraceContext{}.Extract(context.Background(), carrier))
}

// withKnownFlags clears the reserved flags of a traceparent, which the propagator would reject.
func withKnownFlags(parent string) string {
	const start, end, sampledAndRandom = 53, 55, 0b11
	if len(parent) < end || parent != strings.ToLower(parent) {
		return parent
	}
	flags, err := strconv.ParseUint(parent[start:end], 16, 8)
	if err != nil {
		return parent
	}
	return fmt.Sprintf("%s%02x%s", parent[:start], flags&sampledAndRandom, parent[end:])
}

func linksTo(span trace.SpanContext) []trace.Link {
	if !span.IsValid() {
		return nil
	}
	return []trace.Link{{SpanContext: span}}
}

// fail marks the span as failed, unless err is nil.
func fail(span trace.Span, err error) {
	if err == nil {
		return
	}
	kind := fmt.Sprintf("%T", err)
	// Not errors.As: the Unwrap method of a handler's nil pointer would panic.
	if known, ok := err.(*conclave.Error); ok && known != nil {
		kind = string(known.Reason)
	}
	span.SetAttributes(errorType.String(kind))
	// Sprint survives an Error method that panics. Invalid UTF-8 could not be exported.
	span.SetStatus(codes.Error, strings.ToValidUTF8(fmt.Sprint(err), "?"))
}
