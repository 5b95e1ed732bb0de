package conclave_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"conclave.example/conclave"
)

func TestSubmitTellsDuplicates(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	client.UsePut(func(next conclave.PutFunc) conclave.PutFunc { return next })
	q := client.Queue(name)
	old := must(q.Put(ctx, conclave.NewJob{Key: "old"}))(t)
	receipts := must(q.Submit(ctx, conclave.NewJob{Key: "old"}, conclave.NewJob{Key: "new"}, conclave.NewJob{Key: "new"}, conclave.NewJob{}))(t)
	same(t, receipts, conclave.Receipt{Number: old, IsDuplicate: true}, conclave.Receipt{Number: receipts[1].Number},
		conclave.Receipt{Number: receipts[1].Number, IsDuplicate: true}, conclave.Receipt{Number: receipts[3].Number})
}

func TestPutThatCouldNotDoWhatItSaysIsRejected(t *testing.T) {
	ctx, name := begin(t)
	q, job := shared.Client(t).Queue(name), conclave.NewJob{Key: "k", Group: "g"}
	must(q.Put(ctx, job))(t)
	drains(t, ctx, q, func(context.Context, *conclave.Job) error { return conclave.Permanent(errors.New("dead")) }, 0, 1, 0, 0)
	for reason, job := range map[conclave.Reason]conclave.NewJob{
		conclave.ErrKeyOfDeadJob: job, conclave.ErrUnknownBatch: {After: []string{name}}, conclave.ErrInvalid: {AllowEmpty: true},
	} {
		err := errOf(q.Put(ctx, job))
		is(t, err, reason)
		is(t, err, conclave.ErrInvalid)
	}
	must(q.Put(ctx, conclave.NewJob{After: []string{name}, AllowEmpty: true, Attempts: 1}))(t)
	is(t, drains(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		job.Then(conclave.NewJob{After: []string{name}})
		return nil
	}, 0, 1, 0, 0)[0], conclave.ErrUnknownBatch)
}

func TestConfigureSetsAllOptionsOrNone(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	for _, options := range []conclave.QueueOptions{
		{Unordered: new(true), HaltOnDead: new(true)}, {Rate: new(-1)}, {Rate: new(1 << 32)}, {KeepDead: new(-time.Hour)},
	} {
		options.Attempts = new(2)
		is(t, q.Configure(ctx, options), conclave.ErrInvalid)
	}
	ok(t, q.Configure(ctx, conclave.QueueOptions{Paused: new(true)}))
	before := must(q.Info(ctx))(t)
	equal(t, before.Settings.GetAttemptsMax(), 25)
	equal(t, before.Ordering.GetHaltOnDead(), true)

	ok(t, q.Configure(ctx, conclave.QueueOptions{
		Attempts: new(2), KeepResult: new(time.Second), Fair: new(true), Unordered: new(true), GroupRate: new(5),
	}))
	info := must(q.Info(ctx))(t)
	same(t, []any{info.Settings.GetAttemptsMax(), info.Policy.GetResultKeptMs(), info.GroupRate.GetRateMax()}, any(uint32(2)), any(uint64(1000)), any(uint32(5)))
	equal(t, info.Settings.GetPaused() && info.Ordering.GetFair() && info.Unordered, true)
}
