package conclave_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

const unitHint = " is 300ns, since a bare number counts nanoseconds"

func TestBareNumberIsRejected(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q, gc, election := client.Queue(name), client.SafePoint(name), client.Election(name)
	for option, err := range map[string]error{
		"LockDelay":             errOf(client.Lock(ctx, name, conclave.LockDelay(300))),
		"AtLeast":               errOf(client.Lock(ctx, name, conclave.AtLeast(300))),
		"PreemptAfter":          errOf(election.PreemptAfter(300).Campaign(ctx, nil)),
		"TransferWithin":        errOf(election.Transfer(ctx, conclave.TransferWithin(300))),
		"NewJob.KeepKey":        errOf(q.Put(ctx, conclave.NewJob{Key: "k", KeepKey: 300})),
		"NewJob.AttemptTimeout": errOf(q.Put(ctx, conclave.NewJob{AttemptTimeout: 300})),
		"NewJob.KeepResult":     errOf(q.Put(ctx, conclave.NewJob{KeepResult: 300})),
		"Backoff":               q.Configure(ctx, conclave.QueueOptions{Backoff: new(time.Duration(300))}),
		"Every":                 errOf(q.Schedule(ctx, conclave.Schedule{Name: name, Every: 300})),
		"HeartbeatTimeout":      q.Work(ctx, succeed, conclave.HeartbeatTimeout(300)),
		"StopTimeout":           q.Work(ctx, succeed, conclave.StopTimeout(300)),
		"Advance":               errOf(gc.Advance(ctx, 300)),
		"Hold":                  gc.Hold(ctx, "id", 1, 300),
		"SessionOptions.TTL":    errOf(client.NewSession(ctx, conclave.SessionOptions{TTL: 300})),
		"Config.Session.TTL":    errOf(conclave.Connect(conclave.Config{Session: conclave.SessionOptions{TTL: 300}})),
		"Config.Timeout":        errOf(conclave.Connect(conclave.Config{Timeout: 300})),
	} {
		is(t, err, conclave.ErrInvalid)
		contains(t, err, option+unitHint)
	}
	must(client.Lock(ctx, name, conclave.LockDelay(time.Millisecond), conclave.AtLeast(0)))(t)
}

func TestShortDelayAppliesAndIsLoggedOncePerOption(t *testing.T) {
	ctx, name := beginAlone(t) // The warnings are per process.
	conclave.ForgetWarnedOptions()
	client, log := logging(t, shared.Config)
	q := client.Queue(name)
	for range 2 {
		must(q.Put(ctx, conclave.NewJob{Delay: 300}))(t)
		for _, verdict := range []error{conclave.Snooze(300), conclave.RetryAfter(300, errors.New("busy"))} {
			once, stop := context.WithCancel(ctx)
			ok(t, q.Work(once, func(context.Context, *conclave.Job) error { stop(); return verdict }))
		}
	}
	for _, option := range []string{".Delay", "Snooze", "RetryAfter"} {
		equal(t, log.count(option+unitHint), 1)
	}
}

func TestUnixTimeAsADelayFailsTheAttempt(t *testing.T) {
	delay := time.Duration(time.Now().UnixNano())
	for _, verdict := range []error{conclave.Snooze(delay), conclave.SnoozeGroup(delay), conclave.RetryAfter(delay, errors.New("busy"))} {
		outcome := conclavetest.NewAttempt(conclave.NewJob{}).Run(t.Context(), func(context.Context, *conclave.Job) error { return verdict })
		equal(t, outcome.State, conclavetest.Failed)
		equal(t, outcome.Delay, 0)
		contains(t, outcome.Err, "over 20 years")
	}
}
