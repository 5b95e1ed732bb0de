package conclave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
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
	isLenient   bool
}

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
	return Task[Args, Result]{name: name, queue: queue, defaults: slices.Clone(defaults), parameters: parametersOf(args)}
}

// Name returns the name by which the task's jobs are routed.
func (t Task[Args, Result]) Name() string { return t.name }

// Queue returns the name of the queue that the task was declared with.
func (t Task[Args, Result]) Queue() string { return t.queue }

// Lenient returns a task that sends its arguments and its result as [encoding/json] encodes them, even if that
// changes or drops data. Use it if the other side declares other types, as in another language.
func (t Task[Args, Result]) Lenient() Task[Args, Result] {
	t.isLenient = true
	return t
}

// Strict returns a task that is not [Task.Lenient], which is the default.
func (t Task[Args, Result]) Strict() Task[Args, Result] {
	t.isLenient = false
	return t
}

// Job returns a job that runs the task, for [Queue.PutAll], [Queue.Submit], [Job.Then], a [Schedule] or a
// guarded queue. The options apply after the task's defaults. Nil args count as an empty JSON object.
//
// It fails with [ErrInvalid] unless args encode as a JSON object. Unless the task is [Task.Lenient], it also fails if
// they would not arrive as they are: they have a string that is not UTF-8, a value in an unexported field without the tag
// `json:"-"`, more than plain JSON in an interface, or something that does not decode into Args again.
func (t Task[Args, Result]) Job(args Args, options ...JobOption) (NewJob, error) {
	body, err := t.encode(&args)
	if err != nil {
		return NewJob{}, newError(ErrInvalid, "cannot encode the arguments of task %q: %v", t.name, err)
	}
	job := t.withOptions(options)
	job.Body = body
	return job, nil
}

// withOptions returns a job without its body.
func (t Task[Args, Result]) withOptions(options []JobOption) NewJob {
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
	return job
}

// encode returns the body of a job.
func (t Task[Args, Result]) encode(args *Args) ([]byte, error) {
	if t.name == "" {
		return nil, errors.New("the task is not from NewTask")
	}
	encoded, err := encodeArgs(args)
	if err == nil {
		err = t.checkStrictly(func() error {
			if damage := findDamage(args, "an argument"); damage != nil {
				return damage
			} else if err := t.parameters.decode(encoded, new(Args)); err != nil {
				return fmt.Errorf("they do not decode into their own type: %w", err)
			}
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	return encodeTask(t.name, encoded)
}

// checkStrictly runs a check unless the task is lenient. The check calls the application's methods, which may panic.
func (t Task[Args, Result]) checkStrictly(check func() error) (damage error) {
	if t.isLenient {
		return nil
	}
	defer func() {
		if panicked := recover(); panicked != nil {
			damage = fmt.Errorf("a marshaler or an unmarshaler panicked: %v", panicked)
		}
		if damage != nil {
			damage = fmt.Errorf("%w (to send it nevertheless, declare the task with NewTask(…).Lenient())", damage)
		}
	}()
	return check()
}

// Enqueue puts the job that [Task.Job] returns, with the guarantees of [Queue.Put], and returns its
// number. It fails with [ErrInvalid] if a job of another task has its Key. With Replace, it first searches the queue for that.
func (t Task[Args, Result]) Enqueue(ctx context.Context, client *Client, args Args, options ...JobOption) (uint64, error) {
	job, err := t.Job(args, options...)
	if err != nil {
		return 0, err
	}
	queue := client.Queue(cmp.Or(job.Queue, t.queue))
	if job.Key == "" {
		return queue.Put(ctx, job)
	}
	return putKeyedTask(ctx, queue, t.name, job)
}

// Result waits until a job of the task is done and returns its result. It fails like [JobRef.Result],
// or if the result does not fit the type. Fields that the type lacks are ignored.
//
// A job of another task or queue fails with [ErrJobNotFound]. So if an option of Enqueue has chosen another queue,
// ask a task that is declared with that one.
func (t Task[Args, Result]) Result(ctx context.Context, client *Client, number uint64) (Result, error) {
	var result, none Result
	ref := client.Queue(cmp.Or(t.withOptions(nil).Queue, t.queue)).Job(number)
	if job, err := ref.find(ctx, taskHeadBytes); err != nil {
		return none, err
	} else if !mayBeTask(job.Job.GetBody(), t.name) {
		return none, newError(ErrJobNotFound, "job %d is not one of task %q", number, t.name)
	}
	encoded, err := ref.awaitResult(ctx)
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
// If an argument has the wrong type or is missing, the job is dead at once. Only a pointer, or a field with the
// option omitempty or omitzero, is optional. If an argument has an unknown name, the job is
// retried like one whose task is unknown; see [Router]. Names are case-sensitive. Unknown fields within
// an argument are ignored. A number in an interface is a [encoding/json.Number].
//
// If the result cannot be encoded, or would not arrive as it is (see [Task.Job]), the worker logs that, and the
// job is done with [ErrResultDropped].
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
		if err != nil {
			return err
		} else if job.result, job.resultErr = encodeResult(&result); job.resultErr == nil {
			job.resultErr = t.checkStrictly(func() error { return findDamage(&result, "the result") })
		}
		return nil
	}}
}
