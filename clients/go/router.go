package conclave

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// unknownDelay is the least wait of a job whose task or argument is unknown, so that its attempts outlast
	// a rolling deployment.
	unknownDelay = time.Minute
	// shortBackoffs is how many attempts have a shorter default backoff: the sixth has 32 s, the seventh 64 s.
	shortBackoffs = 6
)

// ErrUnknownTask matches the error of a [Router] that has no route for a job's task. [Middleware] can
// replace it, for example with [Permanent] to give such a job up at once.
var ErrUnknownTask = errors.New("unknown task")

// Route is a task and the function that serves it; see [Task.Handle].
type Route struct {
	name  string
	serve func(ctx context.Context, job *Job, args []byte) error
}

// Router returns a handler for [Queue.Work] or [Client.Work] that passes each job to the route with exactly
// its task's name. Several workers and queues may share the handler.
//
// A job that is not a task is dead at once. One that has no route fails its attempt, since a newer worker
// may know the task: it is retried after a minute, and from its seventh attempt on after its queue's backoff.
//
// It panics if two routes have the same name, or one lacks a task or a function.
func Router(routes ...Route) Handler {
	byName := map[string]Route{}
	for _, route := range routes {
		if route.name == "" || route.serve == nil {
			panic(fmt.Sprintf("conclave: the route %q needs a task from NewTask and a function", route.name))
		} else if _, isTaken := byName[route.name]; isTaken {
			panic(fmt.Sprintf("conclave: task %q is registered twice", route.name))
		}
		byName[route.name] = route
	}
	names := slices.Sorted(maps.Keys(byName))
	return func(ctx context.Context, job *Job) error {
		name, args, err := decodeTask(job.Body)
		if err != nil {
			return Permanent(fmt.Errorf("the job is not a task: %w", err))
		}
		route, isKnown := byName[name]
		if !isKnown {
			// The cluster truncates errors, so a long name would displace the list.
			return retryElsewhere(job, fmt.Errorf("%w %.100q; the registered tasks are %q", ErrUnknownTask, name, names))
		}
		return route.serve(ctx, job, args)
	}
}

// retryElsewhere returns the error for a job that only a worker of a newer release can run.
func retryElsewhere(job *Job, err error) error {
	if job.Attempt <= shortBackoffs {
		return RetryAfter(unknownDelay, err)
	}
	return err
}
