package conclave_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

type none = struct{}

type letter struct {
	To    string `json:"to"`
	Pages int    `json:"pages"`
}

func echo[Args any](_ context.Context, _ *conclave.Job, args Args) (Args, error) { return args, nil }

func contains(t *testing.T, got any, wanted ...string) {
	t.Helper()
	for _, want := range wanted {
		if !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("got %v, want it to contain %q", got, want)
		}
	}
}

func panicOf(call func()) (panicked any) {
	defer func() { panicked = recover() }()
	call()
	return nil
}

// roundTrip sends args through a worker that returns them.
func roundTrip[Args any](t *testing.T, ctx context.Context, queue string, args Args) Args {
	t.Helper()
	client, task := shared.Client(t), conclave.NewTask[Args, Args]("echo", queue)
	stop := work(t, ctx, client.Queue(queue), conclave.Router(task.Handle(echo)))
	result := must(task.Result(ctx, client, must(task.Enqueue(ctx, client, args))(t)))(t)
	ok(t, stop())
	return result
}

func TestTaskValuesArriveUnchanged(t *testing.T) {
	ctx, name := begin(t)
	type extremes struct {
		Min  int64
		Max  uint64
		Text string
	}
	sent := extremes{math.MinInt64 + 1, math.MaxUint64, "<é \"\x00 😀>"}
	equal(t, roundTrip(t, ctx, name, sent), sent)
	untyped := roundTrip(t, ctx, name, map[string]any{"id": uint64(math.MaxUint64)})
	equal[any](t, untyped["id"], json.Number("18446744073709551615"))
	equal(t, *roundTrip(t, ctx, name, &envelope{Note: 1}), envelope{Note: 1})
	equal(t, roundTrip[map[string]int](t, ctx, name, nil) != nil, true)
	equal(t, roundTrip(t, ctx, name, none{}), none{})
}

func TestTasksUseTheCommonFormat(t *testing.T) {
	ctx, name := begin(t)
	send, ping := conclave.NewTask[*letter, *letter]("send", name), conclave.NewTask[none, none]("ping", name)
	equal(t, string(must(send.Job(&letter{"<ann>", 2}))(t).Body), `{"task":"send","args":{"to":"<ann>","pages":2}}`)
	equal(t, string(must(send.Lenient().Job(nil))(t).Body), `{"task":"send","args":{}}`)

	q := shared.Client(t).Queue(name)
	work(t, ctx, q, conclave.Router(send.Handle(echo), ping.Handle(echo)))
	for body, want := range map[string]string{
		`{"task": "ping"}`:                 `null`,
		` {"args": null , "task": "ping"}`: `null`,
		`{"task": "send", "args": {"to": "ann", "pages": 0}, "TASK": "ping", "Args": 1, "id": []}`: `{"to":"ann","pages":0}`,
	} {
		equal(t, string(must(q.Result(ctx, put(t, ctx, q, body)))(t)), want)
	}
}

func TestUnfitJobsAreDeadAtOnce(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	var attempts atomic.Int64
	client.Use(func(next conclave.Handler) conclave.Handler {
		return func(ctx context.Context, job *conclave.Job) error {
			attempts.Add(1)
			return next(ctx, job)
		}
	})
	q := client.Queue(name)
	send, ping := conclave.NewTask[letter, letter]("send", name), conclave.NewTask[none, none]("ping", name)
	work(t, ctx, q, conclave.Router(send.Handle(echo), ping.Handle(echo)))
	const notObject, noName, unfit = "not a JSON object", `no name under "task"`, `invalid arguments for task "send"`
	bodies := map[string][]string{
		``: {notObject}, `null`: {notObject}, `["send"]`: {notObject}, `{"task": "send"} 1`: {notObject},
		"{\"task\": \"send\", \"args\": {\"to\": \"\xff\"}}": {notObject},
		`{}`: {noName}, `{"Task": "send"}`: {noName}, `{"task": 1}`: {noName}, `{"task": null}`: {noName},
		`{"task": "send", "args": ["ann"]}`:                                  {unfit, notObject},
		`{"task": "send", "args": {"to": "", "pages": "2"}}`:                 {unfit, "pages"},
		`{"task": "send", "args": {"to": "", "pages": 1.5}}`:                 {unfit, "pages"},
		`{"task": "send", "args": {"pages": null }}`:                         {unfit, `"pages" is null`},
		`{"task": "send", "args": {"to": "", "pages": 9223372036854775808}}`: {unfit, "pages"},
		`{"task": "send", "args": {"to": "ann"}}`:                            {unfit, `"pages" is missing`, "omitzero"},
	}
	for body, want := range bodies {
		err := errOf(q.Result(ctx, put(t, ctx, q, body)))
		is(t, err, conclave.ErrJobDead)
		contains(t, err, want...)
	}
	equal(t, attempts.Load(), int64(len(bodies)))
}

func TestUnknownNamesAreRetriedAfterAtLeastAMinute(t *testing.T) {
	send, ping := conclave.NewTask[letter, letter]("send", "q"), conclave.NewTask[none, none]("ping", "q")
	router := conclave.Router(send.Handle(echo), ping.Handle(echo))
	const registered = `["ping" "send"]`
	for body, want := range map[string][]string{
		`{"task": "send:all"}`:                                   {`unknown task "send:all"`, registered},
		`{"task": "` + strings.Repeat("x", 2000) + `"}`:          {"unknown task", `x"; the registered`, registered},
		`{"task": "send", "args": {"cc": "bob"}}`:                {`invalid arguments for task "send"`, `unknown argument "cc"`, `["pages" "to"]`},
		`{"task": "send", "args": {"To": "ann"}}`:                {`unknown argument "To"`},
		`{"task": "send", "args": {"pages": null, "urgent": 1}}`: {`unknown argument "urgent"`},
		`{"task": "ping", "args": {"to": "ann"}}`:                {`task "ping"`, `unknown argument "to"`},
	} {
		// No delay leaves it to the backoff, which by default is 64 s after the seventh attempt.
		for number, delay := range map[uint32]time.Duration{1: time.Minute, 6: time.Minute, 7: 0} {
			attempt := conclavetest.NewAttempt(conclave.NewJob{Body: []byte(body)})
			attempt.Job.Attempt = number
			outcome := attempt.Run(t.Context(), router)
			equal(t, outcome.State, conclavetest.Failed)
			equal(t, outcome.Delay, delay)
			contains(t, outcome.Err, want...)
			equal(t, len(outcome.Err.Error()) < 1024, true)
			equal(t, errors.Is(outcome.Err, conclave.ErrUnknownTask), strings.HasPrefix(want[0], "unknown task"))
		}
	}
}

func TestOldWorkerLeavesANewTaskToANewOne(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q, inGroup := client.Queue(name), func(job *conclave.NewJob) { job.Group = "ann" }
	ping, send := conclave.NewTask[none, none]("ping", name, inGroup), conclave.NewTask[letter, letter]("send", name, inGroup)
	stop := work(t, ctx, q, conclave.Router(ping.Handle(echo)))
	added, behind := must(send.Enqueue(ctx, client, letter{To: "ann"}))(t), must(ping.Enqueue(ctx, client, none{}))(t)
	contains(t, awaitStatus(t, ctx, q.Job(added), conclave.JobRetrying).Error, `unknown task "send"`)
	awaitStatus(t, ctx, q.Job(behind), conclave.JobBlocked)
	ok(t, stop())

	drained := must(conclavetest.Drain(ctx, q, conclave.Router(ping.Handle(echo), send.Handle(echo))))(t)
	equal(t, drained.Completed, 2)
	equal(t, must(send.Result(ctx, client, added))(t), letter{To: "ann"})
}

type envelope struct {
	*envelope
	Stamp int `json:"stamp,omitempty"`
	Note  int `json:"note"`
}

// upper has its own encoding, with a name that is none of its fields'.
type upper struct{ text string }

func (u *upper) MarshalJSON() ([]byte, error) { return json.Marshal(map[string]string{"v": u.text}) }

func (u *upper) UnmarshalJSON(encoded []byte) error {
	var fields map[string]string
	err := json.Unmarshal(encoded, &fields)
	u.text = strings.ToUpper(fields["v"])
	return err
}

func TestArgumentNamesFollowEncodingJSON(t *testing.T) {
	ctx, name := begin(t)
	type parcel struct {
		envelope
		letter `json:"letter"`
		Note   *string `json:"note"`
		Weight int64   `json:",string"`
		Secret string  `json:"-"`
		Sent   time.Time
	}
	sent := parcel{envelope: envelope{Stamp: 1}, letter: letter{"ann", 2}, Weight: 3, Sent: time.Unix(4, 0).UTC()}
	equal(t, roundTrip(t, ctx, name, sent), sent)
	equal(t, roundTrip(t, ctx, name, upper{"ann"}), upper{"ANN"})

	q := shared.Client(t).Queue(name)
	work(t, ctx, q, conclave.Router(conclave.NewTask[parcel, parcel]("post", name).Handle(echo)))
	for args, want := range map[string]string{`{"Secret": ""}`: `"Secret"`, `{"to": ""}`: `"to"`} {
		job := q.Job(put(t, ctx, q, `{"task": "post", "args": `+args+`}`))
		contains(t, awaitStatus(t, ctx, job, conclave.JobRetrying).Error, "unknown", want)
	}
}

func TestOnlyTopLevelNamesMustBeKnown(t *testing.T) {
	type left struct{ ID, Title int }
	type right struct {
		ID      int
		Heading int `json:"Title"`
	}
	type bundle struct {
		left
		right
		Letters []letter
	}
	run := func(route conclave.Route, args string) conclavetest.Outcome {
		job := conclave.NewJob{Body: []byte(`{"task": "t", "args": ` + args + `}`)}
		return conclavetest.NewAttempt(job).Run(t.Context(), conclave.Router(route))
	}
	fixed := conclave.NewTask[bundle, bundle]("t", "q").Handle(echo)
	equal(t, string(run(fixed, `{"Title": 1, "Letters": [{"to": "ann", "cc": 1}]}`).Result), `{"Title":1,"Letters":[{"to":"ann","pages":0}]}`)
	contains(t, run(fixed, `{"ID": 1}`).Err, "unknown", `"ID"`) // An ambiguous name belongs to no field.
	open := conclave.NewTask[map[string]letter, map[string]letter]("t", "q").Handle(echo)
	equal(t, string(run(open, `{"a": {"cc": 1}}`).Result), `{"a":{"to":"","pages":0}}`)
}

func TestUnusableTasksAreRejected(t *testing.T) {
	send := conclave.NewTask[letter, letter]("send", "mail")
	contains(t, panicOf(func() { conclave.NewTask[none, none]("", "mail") }), "not a task name")
	contains(t, panicOf(func() { conclave.NewTask[none, none]("\xff", "mail") }), "not a task name")
	contains(t, panicOf(func() { conclave.NewTask[string, none]("send", "mail") }), "a struct or a map, not string")
	contains(t, panicOf(func() { conclave.NewTask[[]letter, none]("send", "mail") }), "a struct or a map")
	contains(t, panicOf(func() { conclave.Router(send.Handle(nil)) }), `"send" needs`)
	contains(t, panicOf(func() { conclave.Router(conclave.Route{}) }), "needs a task")
	namesake := conclave.NewTask[none, none]("send", "other")
	contains(t, panicOf(func() { conclave.Router(send.Handle(echo), namesake.Handle(echo)) }), `"send" is registered twice`)

	loose := conclave.NewTask[any, none]("loose", "mail")
	for _, args := range []any{1, []int{}, time.Now(), map[string]any{"n": math.NaN()}, json.RawMessage("{\"a\":\"\xff\"}")} {
		is(t, errOf(loose.Job(args)), conclave.ErrInvalid)
	}
	is(t, errOf(loose.Enqueue(t.Context(), shared.Client(t), 1)), conclave.ErrInvalid)
	is(t, errOf(conclave.Task[none, none]{}.Job(none{})), conclave.ErrInvalid)
}

func TestJobOptionsApplyAfterDefaults(t *testing.T) {
	common, due := headers{"team": "a"}, time.Now().Add(time.Hour)
	ping := conclave.NewTask[none, none]("ping", "mail", func(job *conclave.NewJob) {
		job.Headers, job.Priority, job.Due, job.Attempts = common, 5, due, 3
	})
	changed := must(ping.Job(none{}, func(job *conclave.NewJob) {
		job.Headers["user"], job.Queue, job.Priority, job.KeepResult = "ann", "urgent", 0, 0
	}))(t)
	plain, body := must(ping.Job(none{}))(t), []byte(`{"task":"ping","args":{}}`)
	want := []conclave.NewJob{
		{Queue: "urgent", Body: body, Headers: headers{"team": "a", "user": "ann"}, Due: due, Attempts: 3},
		{Queue: "mail", Body: body, Headers: headers{"team": "a"}, Due: due, Attempts: 3, Priority: 5, KeepResult: time.Hour},
	}
	if got := []conclave.NewJob{changed, plain}; !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func TestTaskErrorsAndPanicsAreRetried(t *testing.T) {
	ctx, name := begin(t)
	client, task := shared.Client(t), conclave.NewTask[none, uint32]("flaky", name)
	q := client.Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Backoff: new(time.Millisecond)}))
	work(t, ctx, q, conclave.Router(task.Handle(func(_ context.Context, job *conclave.Job, _ none) (uint32, error) {
		if job.Attempt == 1 {
			return 0, errors.New("failed")
		} else if job.Attempt == 2 {
			panic("broken")
		}
		return job.Attempt, nil
	})))
	equal(t, must(task.Result(ctx, client, must(task.Enqueue(ctx, client, none{}))(t)))(t), 3)
	number := must(task.Enqueue(ctx, client, none{}, func(job *conclave.NewJob) { job.Attempts = 2 }))(t)
	contains(t, errOf(task.Result(ctx, client, number)), "JOB_DEAD: the handler panicked: broken")
}

type explosive struct{}

func (explosive) MarshalJSON() ([]byte, error) { panic("boom") }

func TestAResultThatCannotBeKeptDoesNotRepeatItsJob(t *testing.T) {
	ctx, name := begin(t)
	client, log := logging(t, shared.Config)
	task := conclave.NewTask[letter, any]("compute", name)
	results := map[string]any{"nan": math.NaN(), "channel": make(chan int), "panic": explosive{}, "large": strings.Repeat("x", 65<<10), "damaged": "\xff"}
	var runs atomic.Int64
	work(t, ctx, client.Queue(name), conclave.Router(task.Handle(func(_ context.Context, job *conclave.Job, l letter) (any, error) {
		runs.Add(1)
		job.Then(conclave.NewJob{Queue: name + "-next"})
		return results[l.To], nil
	})))
	for kind := range results {
		is(t, errOf(task.Result(ctx, client, must(task.Enqueue(ctx, client, letter{To: kind}))(t))), conclave.ErrResultDropped)
	}
	equal(t, runs.Load(), 5)
	equal(t, must(client.Queue(name+"-next").Info(ctx))(t).Ready, 5)
	equal(t, log.count("cannot encode a task's result"), 4)
}

func TestResultsOfOtherWorkers(t *testing.T) {
	ctx, name := begin(t)
	client, task := shared.Client(t), conclave.NewTask[none, letter]("send", name)
	q := client.Queue(name)
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		job.SetResult([]byte(job.Headers["result"]))
		return nil
	})
	result := func(encoded string) (letter, error) {
		number := must(task.Enqueue(ctx, client, none{}, func(job *conclave.NewJob) { job.Headers["result"] = encoded }))(t)
		return task.Result(ctx, client, number)
	}
	equal(t, must(result(`{"to": "ann", "added": 1}`))(t), letter{To: "ann"})
	is(t, errOf(result(``)), conclave.ErrResultDropped)
	contains(t, errOf(result(`{"to": 1}`)), `does not fit task "send"`)
	contains(t, errOf(result(`{} and more`)), "not JSON")
}

func TestTaskJobsInPutsFollowUpsAndSchedules(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	write, send := conclave.NewTask[letter, none]("write", name), conclave.NewTask[letter, none]("send", name+"-out")
	sent := make(chan string, 100)
	router := conclave.Router(
		write.Handle(func(_ context.Context, job *conclave.Job, l letter) (none, error) {
			next, err := send.Job(l)
			job.Then(next)
			return none{}, err
		}),
		send.Handle(func(_ context.Context, job *conclave.Job, l letter) (none, error) {
			sent <- l.To + " in " + job.Queue()
			return none{}, nil
		}),
	)
	q := client.Queue(write.Queue())
	work(t, ctx, q, router)
	work(t, ctx, client.Queue(send.Queue()), router)
	must(q.PutAll(ctx, must(send.Job(letter{To: "ann"}))(t), must(write.Job(letter{To: "bob"}))(t)))(t)
	equal(t, receive(t, sent), "ann in "+send.Queue())
	equal(t, receive(t, sent), "bob in "+send.Queue())

	schedule := conclave.Schedule{Name: name, Every: time.Second, Job: must(send.Job(letter{To: "cy"}))(t)}
	contains(t, errOf(q.Schedule(ctx, schedule)), "INVALID_ARGUMENT", send.Queue())
	q = client.Queue(send.Queue())
	must(q.Schedule(ctx, schedule))(t)
	for range 2 {
		equal(t, receive(t, sent), "cy in "+send.Queue())
	}
	ok(t, q.Unschedule(ctx, name))
}

func TestAScheduledTaskKeepsItsKey(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	ping := conclave.NewTask[none, none]("ping", name, func(job *conclave.NewJob) { job.Key = "only" })
	q := client.Queue(name)
	must(q.Schedule(ctx, conclave.Schedule{Name: name, Every: time.Second, Job: must(ping.Job(none{}))(t)}))(t)
	eventually(t, func() bool { return must(q.Info(ctx))(t).Ready > 0 })
	must(ping.Enqueue(ctx, client, none{}))(t)
	equal(t, must(q.Info(ctx))(t).Ready, 1)
	ok(t, q.Unschedule(ctx, name))
}

func TestMiddlewareSeesTasks(t *testing.T) {
	ctx, name := begin(t)
	client, seen := shared.Client(t), make(chan string, 10)
	client.UsePut(func(next conclave.PutFunc) conclave.PutFunc {
		return func(ctx context.Context, jobs []conclave.NewJob) ([]uint64, error) {
			seen <- "put " + conclave.TaskName(jobs[0].Body)
			return next(ctx, jobs)
		}
	})
	client.Use(func(next conclave.Handler) conclave.Handler {
		return func(ctx context.Context, job *conclave.Job) error {
			err := next(ctx, job)
			seen <- "ran " + conclave.TaskName(job.Body)
			if !errors.Is(err, conclave.ErrUnknownTask) {
				return err
			} else if job.Attempt == 1 {
				return conclave.RetryAfter(0, err)
			}
			return conclave.Permanent(err)
		}
	})
	known, unknown := conclave.NewTask[none, string]("known", name), conclave.NewTask[none, none]("unknown", name)
	work(t, ctx, client.Queue(name), conclave.Router(known.Handle(func(_ context.Context, job *conclave.Job, _ none) (string, error) {
		return job.Headers["traceparent"], nil
	})))
	number := must(known.Enqueue(conclave.WithTraceContext(ctx, traceparent(1), ""), client, none{}))(t)
	equal(t, must(known.Result(ctx, client, number))(t), traceparent(1))
	is(t, errOf(unknown.Result(ctx, client, must(unknown.Enqueue(ctx, client, none{}))(t))), conclave.ErrJobDead)
	for _, want := range []string{"put known", "ran known", "put unknown", "ran unknown", "ran unknown"} {
		equal(t, receive(t, seen), want)
	}
	equal(t, conclave.TaskName([]byte("plain")), "")
}

func TestTaskRejectsTheKeyOfAnotherTask(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	mail, charge := conclave.NewTask[none, none]("mail", name), conclave.NewTask[none, none]("charge", name)
	for _, replace := range []bool{false, true} {
		keyed := func(job *conclave.NewJob) { job.Queue, job.Key, job.Replace = fmt.Sprint(name, replace), "k", replace }
		number := must(mail.Enqueue(ctx, client, none{}, keyed))(t)
		_, err := charge.Enqueue(ctx, client, none{}, keyed)
		is(t, err, conclave.ErrInvalid)
		contains(t, err, fmt.Sprint("belongs to job ", number))
		equal(t, must(mail.Enqueue(ctx, client, none{}, keyed))(t), number)
	}
}

func TestKeepKeyNeedsAKey(t *testing.T) {
	ctx, name := begin(t)
	_, err := shared.Client(t).Queue(name).Put(ctx, conclave.NewJob{KeepKey: time.Hour})
	contains(t, err, "KeepKey needs a Key")
}
