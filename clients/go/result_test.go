package conclave_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"conclave.example/conclave"
)

func TestQueueReachesOnlyItsOwnJobsAndSchedules(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	own, other, nightly := client.Queue(name), client.Queue(name+"-other"), conclave.Schedule{Name: name, Every: time.Hour}
	number := put(t, ctx, own, "")
	is(t, errOf(other.Result(ctx, number)), conclave.ErrJobNotFound)
	is(t, other.Job(number).Wait(ctx), conclave.ErrJobNotFound)
	equal(t, must(other.Cancel(ctx, number))(t), false)
	equal(t, must(own.Cancel(ctx, number))(t), true)

	must(own.Schedule(ctx, nightly))(t)
	ok(t, other.Unschedule(ctx, name))
	is(t, client.Queue("").Unschedule(ctx, name), conclave.ErrInvalid)
	is(t, errOf(other.Schedule(ctx, nightly)), conclave.ErrNameInUse)
	ok(t, own.Unschedule(ctx, name))
	must(other.Schedule(ctx, nightly))(t)
}

func TestTaskReachesOnlyItsOwnJobs(t *testing.T) {
	ctx, name := begin(t)
	client, long := shared.Client(t), strings.Repeat("x", 200)
	q, task := client.Queue(name), conclave.NewTask[none, int]("own", name)
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error { job.SetResult([]byte("7")); return nil })
	for body, isOwn := range map[string]bool{
		`{"task": "own", "args": {"a": "` + long + `"}}`: true, `{"args": {"task": "other"}, "task": "own"}`: true,
		`{"args": {"a": "` + long + `"}, "task": "own"}`: true, `{"task": "other", "args": {"a": "` + long + `"}}`: false,
		`{"args": {"task": "own"}}`: false, `plain`: false, `[]`: false,
	} {
		number := put(t, ctx, q, body)
		ok(t, q.Job(number).Wait(ctx))
		if result, err := task.Result(ctx, client, number); isOwn {
			equal(t, must(result, err)(t), 7)
			is(t, errOf(conclave.NewTask[none, int]("own", name+"-other").Result(ctx, client, number)), conclave.ErrJobNotFound)
		} else {
			is(t, err, conclave.ErrJobNotFound)
		}
	}
}

func TestResultThatIsNotKeptIsAnErrorButNotForWait(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	job := q.Job(must(q.Put(ctx, conclave.NewJob{Key: "k", KeepKey: time.Hour}))(t))
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error { job.SetResult([]byte("42")); return nil })
	ok(t, job.Wait(ctx))
	err := errOf(job.Result(ctx))
	is(t, err, conclave.ErrResultDropped)
	contains(t, err, "KeepResult")
}
