package conclave

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// ErrUnknownTask matches the error of a [Router] that has no route for a job's task. [Middleware] can
// replace it, for example with [Snooze] while a deployment adds the task.
var ErrUnknownTask = errors.New("unknown task")

// Route is a task and the function that serves it; see [Task.Handle].
type Route struct {
	name  string
	serve func(ctx context.Context, job *Job, args []byte) error
}

// Router returns a handler for [Queue.Work] that passes each job to the route with exactly its task's
// name. A job that is not a task, or has no route, is dead at once, so every worker of a queue needs
// all of its tasks. Several workers and queues may share the handler.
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
			return Permanent(fmt.Errorf("%w %.100q; the registered tasks are %q", ErrUnknownTask, name, names))
		}
		return route.serve(ctx, job, args)
	}
}
