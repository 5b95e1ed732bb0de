package conclave_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

// awaitStatus returns the first status of a job that has this state.
func awaitStatus(t *testing.T, ctx context.Context, job conclave.JobRef, want conclave.JobState) (status *conclave.JobStatus) {
	t.Helper()
	eventually(t, func() bool {
		status = must(job.Status(ctx))(t)
		return status != nil && status.Status == want
	})
	return status
}

func TestStatusFollowsAJobToItsEnd(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	job := q.Job(must(q.Put(ctx, conclave.NewJob{Group: "ann", Key: "k", KeepResult: time.Hour}))(t))
	ready := awaitStatus(t, ctx, job, conclave.JobReady)
	equal(t, ready.Number, job.Number())
	equal(t, time.Since(ready.EnqueuedAt).Abs() < time.Hour, true)
	equal(t, ready.StartedAt.IsZero() && ready.FinishedAt.IsZero() && ready.Progress == nil, true)

	jobs := step(t, ctx, q, 1)
	receive(t, jobs).verdict <- conclave.Snooze(time.Millisecond)
	receive(t, jobs).verdict <- conclave.RetryAfter(0, errors.New("out of paper"))
	last := receive(t, jobs)
	equal(t, last.EnqueuedAt, ready.EnqueuedAt)
	claimed := awaitStatus(t, ctx, job, conclave.JobClaimed)
	equal(t, claimed.Error, "out of paper")
	equal(t, claimed.Attempts, 2)
	equal(t, claimed.StartedAt.Before(ready.EnqueuedAt) || !claimed.FinishedAt.IsZero(), false)

	last.SetResult([]byte("receipt"))
	last.verdict <- nil
	equal(t, string(must(job.Result(ctx))(t)), "receipt")
	done := awaitStatus(t, ctx, job, conclave.JobDone)
	same(t, []string{done.Group, done.Key}, "ann", "k")
	same(t, []time.Time{done.EnqueuedAt, done.StartedAt}, ready.EnqueuedAt, claimed.StartedAt)
	equal(t, done.Snoozes, 1)
	equal(t, done.FinishedAt.Before(done.StartedAt), false)
	equal(t, must(job.Cancel(ctx))(t), false)
}

func TestStatusNamesEachState(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	numbers := putMany(t, ctx, q, conclave.NewJob{}, conclave.NewJob{Group: "g"}, conclave.NewJob{Group: "g"},
		conclave.NewJob{Delay: time.Hour}, conclave.NewJob{Delay: time.Hour, KeepResult: time.Hour})
	jobs := step(t, ctx, q, 1)
	receive(t, jobs).verdict <- conclave.Permanent(errors.New("broken"))
	receive(t, jobs).verdict <- conclave.RetryAfter(time.Hour, errors.New("later"))
	equal(t, must(q.Job(numbers[4]).Cancel(ctx))(t), true)
	for i, want := range []conclave.JobState{conclave.JobDead, conclave.JobRetrying, conclave.JobBlocked, conclave.JobDelayed, conclave.JobCancelled} {
		isFinished := !awaitStatus(t, ctx, q.Job(numbers[i]), want).FinishedAt.IsZero()
		equal(t, isFinished, want == conclave.JobDead || want == conclave.JobCancelled)
	}
	is(t, errOf(q.Job(numbers[0]).Result(ctx)), conclave.ErrJobDead)
	is(t, errOf(q.Job(numbers[4]).Result(ctx)), conclave.ErrJobCancelled)
}

func isGone(t *testing.T, ctx context.Context, job conclave.JobRef) {
	t.Helper()
	equal(t, must(job.Status(ctx))(t), nil)
	is(t, errOf(job.Result(ctx)), conclave.ErrJobNotFound)
	equal(t, must(job.Cancel(ctx))(t), false)
}

func TestJobOfAnotherQueueIsGone(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q, billing := client.Queue(name), client.Queue(name+"-billing")
	own, foreign := must(q.Put(ctx, conclave.NewJob{}))(t), put(t, ctx, billing, "")
	for _, number := range []uint64{foreign, 0, 1 << 60} {
		isGone(t, ctx, q.Job(number))
	}
	awaitStatus(t, ctx, billing.Job(foreign), conclave.JobReady)
	is(t, errOf(q.Guarded(conclave.Guard{Name: name, Token: 1}).Job(foreign).Cancel(ctx)), conclave.ErrInvalid)

	equal(t, must(billing.Cancel(ctx, foreign))(t), true)
	awaitStatus(t, ctx, billing.Job(foreign), conclave.JobCancelled)
	isGone(t, ctx, q.Job(foreign))

	equal(t, must(q.Job(own).Cancel(ctx))(t), true)
	isGone(t, ctx, q.Job(own))
}

func TestJobThatTheUserMayNotReadIsGone(t *testing.T) {
	ctx, name := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	number := put(t, ctx, cluster.Client(t).Queue(name), "")
	for _, arguments := range []string{"user add root", "user grant root root", "user add ann", "auth enable"} {
		administer(t, ctx, cluster, arguments, "pw")
	}
	q := connect(t, conclave.Config{Endpoints: cluster.Config.Endpoints, User: "ann", Password: "pw"}).Queue(name)
	isGone(t, ctx, q.Job(number))
}

func TestRejectionByAProxyDoesNotLookLikeAJobThatIsGone(t *testing.T) {
	ctx, name := begin(t)
	proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }))
	proxy.Config.Protocols = new(http.Protocols)
	proxy.Config.Protocols.SetUnencryptedHTTP2(true)
	proxy.Start()
	t.Cleanup(proxy.Close)
	job := connect(t, conclave.Config{Endpoints: []string{proxy.Listener.Addr().String()}}).Queue(name).Job(1)
	for _, err := range []error{errOf(job.Status(ctx)), errOf(job.Result(ctx)), errOf(job.Cancel(ctx))} {
		is(t, err, conclave.ErrPermissionDenied)
	}
}

func TestHandlerKnowsItsLastAttemptAndItsSnoozes(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	must(q.Put(ctx, conclave.NewJob{Attempts: 2}))(t)
	jobs := step(t, ctx, q, 1)
	for _, run := range []struct {
		isLast  bool
		snoozes uint32
		verdict error
	}{
		{false, 0, conclave.Snooze(0)},
		{false, 0, conclave.Snooze(-time.Hour)},
		{false, 1, conclave.RetryAfter(0, errors.New("again"))},
		{true, 1, conclave.Snooze(time.Millisecond)},
		{true, 2, nil},
	} {
		job := receive(t, jobs)
		equal(t, job.LastAttempt, run.isLast)
		equal(t, job.Snoozes, run.snoozes)
		job.verdict <- run.verdict
	}
}

func TestFinishedJobsAreFoundLastFirst(t *testing.T) {
	ctx, name := begin(t)
	q, long := shared.Client(t).Queue(name), "report "+strings.Repeat("x", 200)+" tail"
	kept := putMany(t, ctx, q,
		conclave.NewJob{Body: []byte(long), Group: "ann", KeepResult: time.Hour, Delay: time.Hour},
		conclave.NewJob{Body: []byte("mail"), Key: "k", KeepResult: time.Hour},
	)
	putMany(t, ctx, q, conclave.NewJob{Body: []byte(long), Group: "bob", Delay: time.Hour})
	receive(t, step(t, ctx, q, 1)).verdict <- nil
	must(q.Result(ctx, kept[1]))(t)
	time.Sleep(5 * time.Millisecond) // The order is by milliseconds.
	must(q.Cancel(ctx, kept[0]))(t)

	finished := conclave.Finished()
	same(t, found(t, ctx, q, finished), kept...)
	same(t, found(t, ctx, q, finished, conclave.InGroup("ann")), kept[0])
	same(t, found(t, ctx, q, finished, conclave.BodyContains("REPORT")), kept[0])
	same(t, found(t, ctx, q, finished, conclave.HasKey("k")), kept[1])
	same(t, found(t, ctx, q, finished, conclave.BodyContains("tail")))
	is(t, findError(ctx, q, finished, conclave.DeadOnly()), conclave.ErrInvalid)
}

func findError(ctx context.Context, q conclave.Queue, conditions ...conclave.Condition) error {
	for _, err := range q.Find(ctx, conditions...) {
		if err != nil {
			return err
		}
	}
	return nil
}

func TestSearchOfFinishedJobsTakesSeveralSteps(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	numbers := putMany(t, ctx, q, slices.Repeat([]conclave.NewJob{{Body: []byte("x"), KeepResult: time.Hour}}, 1100)...)
	must(q.CancelMatching(ctx, conclave.BodyContains("x")))(t)
	same(t, slices.Sorted(slices.Values(found(t, ctx, q, conclave.Finished()))), numbers...)
	is(t, errOf(q.CancelMatching(ctx, conclave.Finished(), conclave.BodyContains("x"))), conclave.ErrInvalid)
	is(t, errOf(q.RedriveMatching(ctx, conclave.Finished(), conclave.BodyContains("x"))), conclave.ErrInvalid)
}
