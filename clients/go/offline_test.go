package conclave_test

import (
	"context"
	"errors"
	"io"
	"reflect"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

func TestOfflineOutcomes(t *testing.T) {
	type outcome = conclavetest.Outcome
	next := conclave.NewJob{Queue: "next"}
	for _, test := range []struct {
		reason   conclave.Reason
		returned error
		want     outcome
	}{
		{"", nil, outcome{State: conclavetest.Done, Result: []byte("mail to ann"), Next: []conclave.NewJob{next}}},
		{"", io.EOF, outcome{State: conclavetest.Failed}},
		{"", conclave.RetryAfter(time.Minute, io.EOF), outcome{State: conclavetest.Failed, Delay: time.Minute}},
		{"", conclave.Permanent(io.EOF), outcome{State: conclavetest.Dead}},
		{"", conclave.Snooze(time.Hour), outcome{State: conclavetest.Snoozed, Delay: time.Hour}},
		{"", conclave.SnoozeGroup(-time.Hour), outcome{State: conclavetest.Snoozed, Delay: time.Second, IsGroupSnoozed: true}},
		{"", conclave.SnoozeGroup(48 * time.Hour), outcome{State: conclavetest.Snoozed, Delay: 24 * time.Hour, IsGroupSnoozed: true}},
		{conclave.ErrJobCancelled, nil, outcome{State: conclavetest.Lost}},
		{conclave.ErrSessionExpired, io.EOF, outcome{State: conclavetest.Lost}},
		{conclave.ErrWorkerStopped, io.EOF, outcome{State: conclavetest.Requeued}},
		{conclave.ErrWorkerStopped, nil, outcome{State: conclavetest.Requeued}},
	} {
		attempt := conclavetest.NewAttempt(conclave.NewJob{Queue: "mail", Body: []byte(" to ann")})
		got := attempt.Run(t.Context(), func(ctx context.Context, job *conclave.Job) error {
			ok(t, job.Heartbeat(ctx))
			job.SetResult(append([]byte(job.Queue()), job.Body...))
			job.Then(next)
			if test.reason != "" {
				go attempt.Interrupt(test.reason)
				is(t, causeOf(t, ctx), test.reason)
			}
			return test.returned
		})
		if test.want.Err = test.returned; !reflect.DeepEqual(got, test.want) {
			t.Errorf("got %+v, want %+v", got, test.want)
		}
		equal(t, attempt.Heartbeats(), 1)
	}
}

func TestOfflinePanicsAndDroppedResults(t *testing.T) {
	attempt := conclavetest.NewAttempt(conclave.NewJob{})
	panicked := attempt.Run(t.Context(), func(_ context.Context, job *conclave.Job) error {
		job.Then(conclave.NewJob{})
		panic("broken")
	})
	equal(t, panicked.State, conclavetest.Failed)
	contains(t, panicked.Err, "the handler panicked: broken")
	large := attempt.Run(t.Context(), func(_ context.Context, job *conclave.Job) error {
		job.SetResult(make([]byte, 65<<10))
		return nil
	})
	equal(t, large.IsResultDropped && large.Result == nil && large.Next == nil, true)
}

func TestOfflineHeartbeatsFailWithTheClaim(t *testing.T) {
	for reason, want := range map[conclave.Reason]error{
		conclave.ErrJobCancelled: conclave.ErrClaimLost, conclave.ErrSessionExpired: conclave.ErrSessionLost, conclave.ErrWorkerStopped: nil,
	} {
		attempt := conclavetest.NewAttempt(conclave.NewJob{})
		attempt.Interrupt(reason)
		is(t, attempt.Job.Heartbeat(t.Context()), want)
	}
}

func TestOfflineLocksBehaveLikeRealOnes(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	check := func(acquire func() (lock *conclave.Lock, force func())) {
		lock, _ := acquire()
		equal(t, lock.Guard(), conclave.Guard{Name: name, Token: lock.Token()})
		ok(t, errors.Join(lock.Context().Err(), lock.Downgrade(ctx), lock.Unlock(ctx), lock.Unlock(ctx)))
		is(t, causeOf(t, lock.Context()), conclave.ErrReleased)
		is(t, lock.Downgrade(ctx), conclave.ErrNotHolder)

		lock, force := acquire()
		force()
		is(t, causeOf(t, lock.Context()), conclave.ErrForced)
		is(t, lock.Downgrade(ctx), conclave.ErrNotHolder)
		is(t, lock.Unlock(ctx), conclave.ErrForced)
	}
	check(func() (*conclave.Lock, func()) {
		return must(client.Lock(ctx, name))(t), func() { ok(t, client.ForceRelease(ctx, name, 0, "test")) }
	})
	check(func() (*conclave.Lock, func()) {
		lock, grant := conclavetest.NewLock(name, 7)
		return lock, func() { grant.Lose(conclave.ErrForced) }
	})
}

func TestOfflineGrantsRecordCalls(t *testing.T) {
	ctx := t.Context()
	lock, grant := conclavetest.NewLock("db", 7)
	equal(t, lock.Token(), 7)
	equal(t, grant.IsDowngraded() || grant.IsReleased(), false)
	ok(t, lock.Downgrade(ctx))
	equal(t, grant.IsDowngraded(), true)

	leadership, grant := conclavetest.NewLeadership("primary", 3)
	equal(t, grant.Proclaimed() == nil, true)
	ok(t, leadership.Proclaim(ctx, []byte("ready")))
	grant.Lose(conclave.ErrSessionExpired)
	is(t, leadership.Proclaim(ctx, []byte("late")), conclave.ErrSessionLost)
	equal(t, string(grant.Proclaimed()), "ready")
	equal(t, grant.IsReleased(), false)
	is(t, leadership.Resign(ctx), conclave.ErrSessionExpired)
	equal(t, grant.IsReleased(), true)
}
