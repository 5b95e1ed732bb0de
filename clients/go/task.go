package conclave

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"
	"unicode/utf8"
)

// Task is a named kind of job with typed arguments and a typed result, which travel as JSON in the
// format that all clients share. Declare it once with [NewTask], for both producers and workers. It
// is immutable and safe for concurrent use.
//
// At any depth, a nil slice or map is encoded as an empty one, unless its type has a marshaler.
type Task[Args, Result any] struct {
	name, queue string
	defaults    []JobOption
	parameters  parameters
	once        *taskWarnings
	isStrict    bool
}

// taskWarnings keeps a task from logging a flaw of its arguments for each job.
type taskWarnings struct{ omission, decoding sync.Once }

// lossyTasks has the names of the tasks for which a loss of data was logged.
var lossyTasks sync.Map

// JobOption changes the job of a [Task]. It may set any field but Body. The job starts with the task's
// queue, empty headers and a KeepResult of an hour; a KeepResult of zero leaves that to the queue.
type JobOption func(*NewJob)

// NewTask declares a task. Args is a struct, a map or a pointer to one; package [encoding/json] names
// its fields. Use struct{} for no arguments or no result. The defaults apply to each of its jobs.
//
// It panics if the name is empty or not UTF-8, or if Args cannot hold a JSON object.
func NewTask[Args, Result any](name, queue string, defaults ...JobOption) Task[Args, Result] {
	if name == "" || !utf8.ValidString(name) {
		panic(fmt.Sprintf("conclave: %q is not a task name", name))
	}
	args := reflect.TypeFor[Args]()
	if !holdsObject(args) {
		panic(fmt.Sprintf("conclave: the arguments of task %q must be a struct or a map, not %v", name, args))
	}
	return Task[Args, Result]{
		name: name, queue: queue, defaults: slices.Clone(defaults), parameters: parametersOf(args), once: new(taskWarnings),
	}
}

// Name returns the name by which the task's jobs are routed.
func (t Task[Args, Result]) Name() string { return t.name }

// Queue returns the name of the queue that the task was declared with.
func (t Task[Args, Result]) Queue() string { return t.queue }

// Strict returns a task whose Job and Enqueue fail with [ErrInvalid] if the arguments would lose data:
// they hold a string that is not UTF-8, or a struct with data but no exported field.
func (t Task[Args, Result]) Strict() Task[Args, Result] {
	t.isStrict = true
	return t
}

// Job returns a job that runs the task, for [Queue.PutAll], [Job.Then], a [Schedule] or a guarded
// queue. The options apply after the task's defaults. Nil args count as an empty JSON object.
//
// It fails with [ErrInvalid] unless args encode as a JSON object. As in package [encoding/json], each byte
// of a string that is not UTF-8 becomes U+FFFD, and unexported fields are not sent; see [Task.Strict].
// Such a loss is logged once, unless the field's tag is `json:"-"`: here to [slog.Default], and by
// [Task.Enqueue] to [Config.Logger]. So are a task's first args if they do not decode into Args again.
func (t Task[Args, Result]) Job(args Args, options ...JobOption) (NewJob, error) {
	return t.job(slog.Default(), args, options)
}

func (t Task[Args, Result]) job(log *slog.Logger, args Args, options []JobOption) (NewJob, error) {
	body, err := t.encode(log, args)
	if err != nil {
		return NewJob{}, newError(ErrInvalid, "cannot encode the arguments of task %q: %v", t.name, err)
	}
	job := NewJob{Queue: t.queue, Headers: map[string]string{}, KeepResult: time.Hour}
	for _, option := range slices.Concat(t.defaults, options) {
		if option == nil {
			continue
		}
		option(&job)
		// The next option must not write to a map or slice that this one shares between jobs.
		headers := map[string]string{}
		maps.Copy(headers, job.Headers)
		job.Headers, job.After = headers, slices.Clone(job.After)
	}
	job.Body = body
	return job, nil
}

// encode returns the body of a job.
func (t Task[Args, Result]) encode(log *slog.Logger, args Args) ([]byte, error) {
	if t.name == "" {
		return nil, errors.New("the task is not from NewTask")
	}
	encoded, err := encodeArgs(&args)
	if err != nil {
		return nil, err
	}
	if err := t.inspect(log, &args); err != nil {
		return nil, err
	}
	t.once.decoding.Do(func() { t.tryDecoding(log, encoded) })
	return encodeTask(t.name, encoded)
}

// inspect logs the data that JSON loses. Only a strict task fails over that.
func (t Task[Args, Result]) inspect(log *slog.Logger, args *Args) error {
	var found inspection
	switch loss := found.visit(reflect.ValueOf(args), "an argument", 0); {
	case loss != nil && t.isStrict:
		return loss
	case loss != nil:
		if _, isLogged := lossyTasks.LoadOrStore(t.name, true); !isLogged {
			log.Warn("conclave: a task's arguments lose data in JSON; Task.Strict would reject them", "task", t.name, "error", loss)
		}
	case found.omitted != "":
		t.once.omission.Do(func() {
			log.Warn(`conclave: a field of a task's arguments is not sent; export it, or tag it json:"-"`, "task", t.name, "field", found.omitted)
		})
	}
	return nil
}

// tryDecoding only logs a failure, since the worker may have another type or language.
func (t Task[Args, Result]) tryDecoding(log *slog.Logger, encoded []byte) {
	err, crashed := contain(func() error { return t.parameters.decode(encoded, new(Args)) })
	if crashed != nil {
		err = errors.New("an unmarshaler did not return" + crashed.place)
	}
	if err != nil {
		log.Warn("conclave: a task's arguments do not decode into their own type; its workers need another", "task", t.name, "error", err)
	}
}

// Enqueue puts the job that [Task.Job] returns, with the guarantees of [Queue.Put], and returns its
// number.
func (t Task[Args, Result]) Enqueue(ctx context.Context, client *Client, args Args, options ...JobOption) (uint64, error) {
	job, err := t.job(client.config.Logger, args, options)
	if err != nil {
		return 0, err
	}
	return client.Queue(t.queue).Put(ctx, job)
}

// Result waits until a job of the task is done and returns its result. It fails like [Queue.Result],
// or if the result does not fit the type. Fields that the type lacks are ignored.
//
// It reaches a job of any queue and task. Check a number from outside the program with [JobRef.Status] first.
func (t Task[Args, Result]) Result(ctx context.Context, client *Client, number uint64) (Result, error) {
	var result, none Result
	encoded, err := client.Queue(t.queue).Result(ctx, number)
	if err != nil {
		return none, err
	} else if len(encoded) == 0 {
		return none, newError(ErrResultDropped, "job %d is done, but has no result", number)
	} else if err := decodeResult(encoded, &result); err != nil {
		return none, fmt.Errorf("conclave: job %d is done, but its result does not fit task %q: %w", number, t.name, err)
	}
	return result, nil
}

// Handle returns the route of a [Router] that serves the task with run, whose errors and panics count
// like those of a [Handler].
//
// If an argument has the wrong type, the job is dead at once. If one has an unknown name, the job is
// retried like one whose task is unknown; see [Router]. Names are case-sensitive. Unknown fields within
// an argument are ignored. A missing argument has its zero value, and a number in an interface is a
// [encoding/json.Number]. If the result cannot be encoded, the worker logs that, and the job is done
// with [ErrResultDropped].
func (t Task[Args, Result]) Handle(run func(ctx context.Context, job *Job, args Args) (Result, error)) Route {
	if run == nil {
		return Route{name: t.name} // Router rejects it.
	}
	return Route{t.name, func(ctx context.Context, job *Job, encoded []byte) error {
		var args Args
		if err := t.parameters.decode(encoded, &args); err != nil {
			err = fmt.Errorf("invalid arguments for task %q: %w", t.name, err)
			if errors.Is(err, errUnknownArgument) {
				return retryElsewhere(job, err)
			}
			return Permanent(err)
		}
		result, err := run(ctx, job, args)
		if err == nil {
			job.result, job.resultErr = encodeResult(&result)
		}
		return err
	}}
}
