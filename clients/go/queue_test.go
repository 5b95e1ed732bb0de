package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"conclave.example/conclave"
)

// work runs a worker until the test ends, or until stop, which returns the worker's error.
func work(t *testing.T, ctx context.Context, q conclave.Queue, handler conclave.Handler, options ...conclave.WorkOption) (stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	done := spawn(func() error { return q.Work(ctx, handler, options...) })
	stop = sync.OnceValue(func() error { cancel(); return <-done })
	t.Cleanup(func() { _ = stop() })
	return stop
}

func put(t *testing.T, ctx context.Context, q conclave.Queue, body string) uint64 {
	t.Helper()
	return must(q.Put(ctx, conclave.NewJob{Body: []byte(body), KeepResult: time.Hour}))(t)
}

func TestHandlerOutcomes(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Backoff: new(time.Millisecond), Attempts: new(2)}))
	var snoozed bool
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		job.SetResult(fmt.Append(nil, "attempt ", job.Attempt))
		switch body := string(job.Body); {
		case body == "panic":
			panic("broken")
		case body == "permanent":
			return conclave.Permanent(fmt.Errorf("attempt %d \xff", job.Attempt))
		case body == "retry" && job.Attempt == 1:
			return conclave.RetryAfter(0, errors.New("again"))
		case body == "snooze" && !snoozed:
			snoozed = true
			return conclave.Snooze(time.Millisecond)
		case body == "large":
			job.SetResult(make([]byte, 8<<20))
		case body == "rejected":
			job.Then(conclave.NewJob{Body: make([]byte, 1<<20+1)})
		}
		return nil
	})
	for body, want := range map[string]string{
		"plain": "attempt 1", "retry": "attempt 2", "snooze": "attempt 1",
		"panic": "JOB_DEAD: the handler panicked: broken", "permanent": "JOB_DEAD: attempt 1 ?",
		"large": "RESULT_DROPPED", "rejected": "JOB_DEAD: conclave: INVALID",
	} {
		result, err := q.Result(ctx, put(t, ctx, q, body))
		if got := fmt.Sprint(string(result), " ", err); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", body, got, want)
		}
	}
	is(t, errOf(q.Result(ctx, 1<<60)), conclave.ErrJobNotFound)
}

func TestConcurrencyAndGracefulStop(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	must(q.PutAll(ctx, make([]conclave.NewJob, 5)...))(t)
	started, proceed := make(chan struct{}, 5), make(chan struct{})
	working, stop := context.WithCancel(ctx)
	done := spawn(func() error {
		return q.Work(working, func(ctx context.Context, job *conclave.Job) error {
			started <- struct{}{}
			<-proceed
			job.Then(conclave.NewJob{Queue: name + "-next"})
			return ctx.Err()
		}, conclave.Concurrency(3))
	})
	for range 3 {
		receive(t, started)
	}
	equal(t, must(q.Info(ctx))(t).Claimed, 3)
	stop()
	close(proceed)
	ok(t, receive(t, done))
	info := must(q.Info(ctx))(t)
	equal(t, [3]uint64{info.Ready, info.Claimed, info.Totals.Done}, [3]uint64{2, 0, 3})
	equal(t, must(shared.Client(t).Queue(name+"-next").Info(ctx))(t).Ready, 3)
}

// blocked is a handler that reports its context and runs until that ends.
func blocked(contexts chan<- context.Context) conclave.Handler {
	return func(ctx context.Context, _ *conclave.Job) error {
		contexts <- ctx
		<-ctx.Done()
		return ctx.Err()
	}
}

func TestHandlerLearnsWhyItsClaimEnded(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q := client.Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Attempts: new(1)}))
	contexts := make(chan context.Context, 8)
	stop := work(t, ctx, q, blocked(contexts), conclave.StopTimeout(0))

	number := put(t, ctx, q, "")
	running := receive(t, contexts)
	equal(t, must(q.Cancel(ctx, number))(t), true)
	is(t, causeOf(t, running), conclave.ErrJobCancelled)
	is(t, errOf(q.Result(ctx, number)), conclave.ErrJobCancelled)

	must(q.Put(ctx, conclave.NewJob{AttemptTimeout: 5 * time.Second}))(t)
	is(t, causeOf(t, receive(t, contexts)), conclave.ErrAttemptTimedOut)

	put(t, ctx, q, "")
	running = receive(t, contexts)
	ok(t, must(client.Session(ctx))(t).Close(ctx))
	is(t, causeOf(t, running), conclave.ErrSessionLost)

	put(t, ctx, q, "")
	running = receive(t, contexts)
	ok(t, stop())
	is(t, causeOf(t, running), conclave.ErrWorkerStopped)
	eventually(t, func() bool { return must(q.Info(ctx))(t).Ready == 1 }) // Its only attempt was not used.
}

// beat sends heartbeats for a while.
func beat(ctx context.Context, job *conclave.Job, d time.Duration) error {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if err := job.Heartbeat(ctx); err != nil {
			return err
		}
	}
	return nil
}

func TestHeartbeatsKeepAClaimAndSilenceEndsIt(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	const timeout = 3 * time.Second
	silent := make(chan context.Context, 8)
	work(t, ctx, q, func(ctx context.Context, job *conclave.Job) error {
		if len(job.Body) == 0 {
			return blocked(silent)(ctx, job)
		}
		job.SetResult(fmt.Append(nil, job.Attempt))
		return beat(ctx, job, timeout*3/2)
	}, conclave.HeartbeatTimeout(timeout), conclave.Concurrency(2), conclave.StopTimeout(0))
	put(t, ctx, q, "")
	equal(t, string(must(q.Result(ctx, put(t, ctx, q, "beat")))(t)), "1")
	is(t, causeOf(t, receive(t, silent)), conclave.ErrClaimLost)
}

func TestJobThatComesStraightBackKeepsItsNewClaim(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	const timeout = 3 * time.Second
	job := conclave.NewJob{Key: "k", Replace: true, KeepResult: time.Hour}
	var runs atomic.Int32
	work(t, ctx, q, func(ctx context.Context, claimed *conclave.Job) error {
		switch runs.Add(1) {
		case 1:
			return conclave.Snooze(0)
		case 2:
			return conclave.RetryAfter(0, errors.New("again"))
		case 3:
			return errOf(q.Put(ctx, job))
		}
		return beat(ctx, claimed, timeout*3/2)
	}, conclave.HeartbeatTimeout(timeout), conclave.Concurrency(2))
	must(q.Result(ctx, must(q.Put(ctx, job))(t)))(t)
	equal(t, runs.Load(), 4)
}

func TestStoppedWorkerClaimsNothing(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Attempts: new(1)}))
	stop := work(t, ctx, q, func(context.Context, *conclave.Job) error { return nil })
	eventually(t, func() bool { return must(q.Info(ctx))(t).Waiting == 1 })
	ok(t, stop())
	eventually(t, func() bool { return must(q.Info(ctx))(t).Waiting == 0 })
	key := conclave.NewJob{Key: "once"}
	equal(t, must(q.Put(ctx, key))(t), must(q.Put(ctx, key))(t))
	equal(t, must(q.Info(ctx))(t).Ready, 1)
}

func TestSchedule(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	// A retry of the call comes before the first run, and so returns the same times.
	next := must(q.Schedule(ctx, conclave.Schedule{Name: name, Every: 4 * time.Second, RunMissed: true}))(t)
	runs := make(chan time.Time, 100)
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error { runs <- job.ScheduledFor; return nil })
	equal(t, next[0].Sub(receive(t, runs)), 0)
	ok(t, q.Unschedule(ctx, name))
}

func TestGuardedWorkerStopsWhenItsGuardFails(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q := client.Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Attempts: new(1)}))
	must(q.PutAll(ctx, make([]conclave.NewJob, 3)...))(t)
	lock := must(client.Lock(ctx, name))(t)
	err := q.Guarded(lock.Guard()).Work(ctx, func(ctx context.Context, _ *conclave.Job) error { return lock.Unlock(ctx) })
	is(t, err, conclave.ErrNotHolder)
	equal(t, must(q.Info(ctx))(t).Ready, 3)
}

func TestCancellingAJobThatIsDoneKeepsItsKeyAndResult(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	job := conclave.NewJob{Key: "key", KeepKey: time.Hour, KeepResult: time.Hour}
	number := must(q.Put(ctx, job))(t)
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		job.SetResult([]byte("paid"))
		return nil
	})
	must(q.Result(ctx, number))(t)
	equal(t, must(q.Cancel(ctx, number))(t), false)
	equal(t, must(q.Put(ctx, job))(t), number)
	equal(t, string(must(q.Result(ctx, number))(t)), "paid")
}

func TestGuardedQueueMakesNoUnguardedChange(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	number := put(t, ctx, q, "")
	guarded := q.Guarded(conclave.Guard{Name: name, Token: 1})
	is(t, errOf(guarded.Cancel(ctx, number)), conclave.ErrInvalid)
	is(t, guarded.Configure(ctx, conclave.QueueOptions{Paused: new(true)}), conclave.ErrInvalid)
	is(t, errOf(guarded.Schedule(ctx, conclave.Schedule{Name: name, Every: time.Hour})), conclave.ErrInvalid)
	is(t, errOf(guarded.CancelMatching(ctx, conclave.DeadOnly())), conclave.ErrInvalid)
	is(t, errOf(guarded.RedriveMatching(ctx, conclave.DeadOnly())), conclave.ErrInvalid)
	is(t, guarded.Unschedule(ctx, name), conclave.ErrInvalid)
	equal(t, must(q.Info(ctx))(t).Ready, 1)
}
