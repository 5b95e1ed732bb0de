package conclave

import (
	"cmp"
	"context"
	"slices"
)

// Middleware wraps a worker's handler. It is called once for each worker, and the handler that it
// returns for each attempt. A panic of next passes through that handler. [TaskName] tells a job's task.
type Middleware func(next Handler) Handler

// PutFunc atomically enqueues jobs, each of which names its queue, and returns one number for
// each, or an error. It must not modify their bodies and headers, which are the caller's.
type PutFunc func(ctx context.Context, jobs []NewJob) ([]uint64, error)

// PutMiddleware wraps a call of [Queue.Put], [Queue.PutAll] or [Queue.Submit], with all its retries. It does not see
// schedules, or the jobs of [Job.Then].
type PutMiddleware func(next PutFunc) PutFunc

// middleware is a client's middleware, outermost first. It is replaced, never modified.
type middleware struct {
	handlers []Middleware
	puts     []PutMiddleware
}

// Use adds middleware to the workers that the client and its sessions start from now on. The first
// that is added runs outermost.
func (c *Client) Use(wrap Middleware) {
	if wrap != nil {
		c.changeMiddleware(func(m *middleware) { m.handlers = append(slices.Clip(m.handlers), wrap) })
	}
}

// UsePut adds middleware to the puts that the client and its sessions start from now on. The first
// that is added runs outermost.
func (c *Client) UsePut(wrap PutMiddleware) {
	if wrap != nil {
		c.changeMiddleware(func(m *middleware) { m.puts = append(slices.Clip(m.puts), wrap) })
	}
}

func (c *Client) changeMiddleware(change func(*middleware)) {
	for {
		old := c.middleware.Load()
		changed := *old
		if change(&changed); c.middleware.CompareAndSwap(old, &changed) {
			return
		}
	}
}

// wrapHandler adds the middleware, and passes a job's trace context through it to the jobs that follow.
// It returns nil if a middleware does.
func (m *middleware) wrapHandler(handler Handler) Handler {
	wrapped := Handler(func(ctx context.Context, job *Job) error {
		job.trace = traceOf(ctx)
		return handler(ctx, job)
	})
	for _, wrap := range slices.Backward(m.handlers) {
		if wrapped = wrap(wrapped); wrapped == nil {
			return nil
		}
	}
	return func(ctx context.Context, job *Job) error {
		// This also hides the trace context of the call that started the worker.
		ctx = WithTraceContext(ctx, job.Headers[parentHeader], job.Headers[stateHeader])
		job.trace = traceOf(ctx) // Middleware may add jobs without calling the handler.
		return wrapped(ctx, job)
	}
}

// putThroughMiddleware lets put enqueue jobs, inside the client's middleware.
func (q Queue) putThroughMiddleware(ctx context.Context, jobs []NewJob, put PutFunc) ([]uint64, error) {
	m := q.scope.client.middleware.Load()
	if len(jobs) == 0 {
		return nil, nil
	} else if len(m.puts) == 0 {
		return put(ctx, jobs)
	}
	named := slices.Clone(jobs)
	for i := range named {
		named[i].Queue = cmp.Or(named[i].Queue, q.name)
	}
	for _, wrap := range slices.Backward(m.puts) {
		if put = wrap(put); put == nil {
			return nil, newError(ErrInvalid, "a middleware returned no function")
		}
	}
	return put(ctx, named)
}
