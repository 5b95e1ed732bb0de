package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"conclave.example/conclave"
)

// caused is an error whose text lacks that of its cause.
type caused struct {
	text  string
	cause error
}

func (c *caused) Error() string { return c.text }
func (c *caused) Unwrap() error { return c.cause }

// endless is a chain of new errors, of a type that is not comparable.
type endless []int

func (endless) Error() string { return "again" }
func (endless) Unwrap() error { return endless{} }

// hostile is an error whose text comes from a function.
type hostile func() string

func (h hostile) Error() string { return h() }

func jam(value any) error { panic(value) }

func jamAgain() error {
	defer func() { panic(recover()) }()
	return jam("jam")
}

func TestFailedAttemptRecordsItsPlaceAndCauses(t *testing.T) {
	ctx, name := begin(t)
	root, long := errors.New("root"), strings.Repeat("é", 2000)
	cycle, deep := &caused{text: "a"}, root
	cycle.cause = &caused{"b", cycle}
	for i := range 500 {
		deep = &caused{fmt.Sprint("level ", i), deep}
	}
	cyclicMap := map[string]any{}
	cyclicMap["self"] = cyclicMap
	var garbled hostile
	garbled = func() string { panic(garbled) }
	returning := func(err error) func() error { return func() error { return err } }
	const frame = `\n  at \S+ \(causes_test\.go:\d+\)`
	const place, atJam = `(` + frame + `){1,3}`, `\n  at conclave_test\.jam \(causes_test\.go:\d+\)(` + frame + `){0,2}`
	endings := []struct {
		want string
		end  func() error
	}{
		{`outer: root`, returning(conclave.Permanent(fmt.Errorf("outer: %w", root)))},
		{`outer\ncaused by: inner: root`, returning(&caused{"outer", fmt.Errorf("inner: %w", root)})},
		{`a\nroot\ncaused by: b`, returning(errors.Join(cycle, root))},
		{`a\ncaused by: b`, returning(cycle)},
		{`again`, returning(endless{})},
		{`é{512}`, returning(conclave.Permanent(errors.New(long)))},
		{`é{200,}\ncaused by: root`, returning(fmt.Errorf("%s: %w", long, root))},
		{`level 499(\ncaused by: level \d+)+\ncaused by: root`, returning(deep)},
		{`a\?\ncaused by: b\?`, returning(&caused{"a\xff", errors.New("b\xff")})},
		{`outer\ncaused by: a conclave_test.hostile whose Error method panics`, returning(&caused{"outer", garbled})},
		{`the handler panicked: a conclave_test.hostile that cannot be printed` + place, returning(garbled)},
		{`the handler exited without returning` + place, returning(hostile(func() string { runtime.Goexit(); return "" }))},
		{`the handler returned an error whose Error method hangs`, returning(hostile(func() string { <-ctx.Done(); return "" }))},
		{`the handler exited without returning` + place, func() error { runtime.Goexit(); return nil }},
		{`the handler panicked: jam` + atJam, jamAgain},
		{`the handler panicked: é{150,}` + atJam + `\ncaused by: root`, func() error { return jam(&caused{long, root}) }},
		{`the handler panicked: a conclave_test.hostile that cannot be printed` + atJam, func() error { return jam(garbled) }},
		{`the handler panicked: a map\[string\]interface {} that cannot be printed` + atJam, func() error { return jam(cyclicMap) }},
		{`the handler panicked: assignment to entry in nil map` + place, func() error { map[int]int(nil)[0]++; return nil }},
	}
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Attempts: new(1)}))
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error { return endings[job.Body[0]].end() })
	for i, ending := range endings {
		dead, _ := errors.AsType[*conclave.Error](errOf(q.Result(ctx, put(t, ctx, q, string(rune(i))))))
		if !regexp.MustCompile(`^` + ending.want + `$`).MatchString(dead.Message) {
			t.Errorf("got %q, want %s", dead.Message, ending.want)
		}
	}
}

func TestVerdictIsFoundAmongBrokenErrors(t *testing.T) {
	cycle := &caused{}
	cycle.cause = cycle
	equal(t, conclave.IsSnooze(cycle), false)
	equal(t, conclave.IsSnooze(errors.Join(cycle, (*fragile)(nil), conclave.Snooze(0))), true)
}

// brokenLog is a log handler whose methods panic.
type brokenLog struct{ slog.Handler }

func (brokenLog) Enabled(context.Context, slog.Level) bool { return true }

func TestJobFailsAlthoughTheLoggerPanics(t *testing.T) {
	ctx, name := begin(t)
	config := shared.Config
	config.Logger = slog.New(brokenLog{})
	q := connect(t, config).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Attempts: new(1)}))
	work(t, ctx, q, func(context.Context, *conclave.Job) error { return jam("jam") })
	contains(t, errOf(q.Result(ctx, put(t, ctx, q, ""))), "JOB_DEAD: the handler panicked: jam")
}
