package conclave_test

import (
	"context"
	"testing"

	"conclave.example/conclave"
)

func TestBadInputFailsAndChangesNothing(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	q := client.Queue(name)
	put(t, ctx, q, "")
	client.Use(func(conclave.Handler) conclave.Handler { return nil })
	for _, err := range []error{
		client.WithLock(ctx, name, nil),
		client.Election(name).Lead(ctx, nil, nil),
		errOf(client.Lock(ctx, "")),
		errOf(client.Lock(ctx, name, conclave.Reentrant(""))),
		errOf(client.Lock(ctx, name, conclave.Semaphore(5, 1))),
		errOf(client.Lock(ctx, name, conclave.Semaphore(0, 0))),
		errOf(q.Guarded(conclave.Guard{}).Put(ctx, conclave.NewJob{})),
		q.Work(ctx, nil),
		q.Work(ctx, func(context.Context, *conclave.Job) error { return nil }),
	} {
		is(t, err, conclave.ErrInvalid)
	}
	client.UsePut(func(conclave.PutFunc) conclave.PutFunc { return nil })
	is(t, errOf(q.Put(ctx, conclave.NewJob{})), conclave.ErrInvalid)
	equal(t, must(q.Info(ctx))(t).Ready, 1)
	must(client.TryLock(ctx, name))(t)
}

func TestNilOptionsAndMiddlewareAreAbsent(t *testing.T) {
	ctx, name := begin(t)
	client, task := shared.Client(t), conclave.NewTask[none, none]("ping", name, nil)
	client.Use(nil)
	client.UsePut(nil)
	work(t, ctx, client.Queue(name), conclave.Router(task.Handle(echo)), nil)
	must(task.Result(ctx, client, must(task.Enqueue(ctx, client, none{}, nil))(t)))(t)
	must(client.Lock(ctx, name, nil))(t)
	is(t, errOf(client.TryLock(ctx, name, nil)), conclave.ErrLockHeld)
}
