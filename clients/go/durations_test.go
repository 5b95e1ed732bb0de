package conclave_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"conclave.example/conclave"
)

func TestBareNumberIsLoggedOncePerOption(t *testing.T) {
	ctx, name := beginAlone(t) // The warnings are per process.
	conclave.ForgetWarnedOptions()
	client, log := logging(t, shared.Config)
	const hint = " is 300ns, since a bare number counts nanoseconds"
	must(client.Lock(ctx, name, conclave.LockDelay(time.Millisecond), conclave.AtLeast(0)))(t)
	equal(t, log.count("nanoseconds"), 0)

	for _, name := range []string{name + "a", name + "b"} {
		q, gc, election := client.Queue(name), client.SafePoint(name), client.Election(name+"-election")
		must(client.Lock(ctx, name, conclave.LockDelay(300), conclave.AtLeast(300)))(t)
		must(election.PreemptAfter(300).Campaign(ctx, nil))(t)
		is(t, errOf(election.Transfer(ctx, conclave.TransferWithin(300))), conclave.ErrNoSuccessor)
		must(q.Put(ctx, conclave.NewJob{Key: "k", Delay: 300, KeepKey: 300, AttemptTimeout: 300, KeepResult: 300}))(t)
		must(gc.Advance(ctx, 300))(t)
		contains(t, errOf(client.NewSession(ctx, conclave.SessionOptions{TTL: 300})), hint)
		contains(t, errOf(q.Schedule(ctx, conclave.Schedule{Name: name, Every: 300})), hint)
		contains(t, gc.Hold(ctx, "id", must(client.Timestamp(ctx))(t), 300), hint)
	}
	q := client.Queue(name)
	put(t, ctx, q, "")
	for _, verdict := range []error{conclave.Snooze(300), conclave.RetryAfter(300, errors.New("busy"))} {
		once, stop := context.WithCancel(ctx)
		handler := func(context.Context, *conclave.Job) error { stop(); return verdict }
		ok(t, q.Work(once, handler))
		ok(t, q.Work(once, handler, conclave.HeartbeatTimeout(300), conclave.StopTimeout(300)))
	}
	for _, option := range []string{
		"LockDelay", "AtLeast", "PreemptAfter", "TransferWithin", ".Delay", "KeepKey", "AttemptTimeout", "KeepResult",
		"Advance", "TTL", "Every", "Hold", "Snooze", "RetryAfter", "HeartbeatTimeout", "StopTimeout",
	} {
		if count := log.count(option + hint); count != 1 {
			t.Errorf("%s was logged %d times", option, count)
		}
	}
	_, log = logging(t, conclave.Config{Timeout: 300})
	equal(t, log.count("Config.Timeout"+hint), 1)
}
