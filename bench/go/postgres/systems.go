package main

import (
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"time"

	"conclave.example/conclave"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// As in River's own benchmark. Its default cooldown of 100 ms would limit its rate.
const (
	handlers      = 2000
	fetchCooldown = 2 * time.Millisecond
)

type mail struct {
	Number int64 `json:"number"`
}

func (mail) Kind() string { return "mail" }

type system interface {
	enqueue(tx pgx.Tx, job mail)
	// fill commits many jobs at once.
	fill(jobs int)
	// work runs handlers until stop ends, and returns once their jobs are recorded as done.
	work(stop context.Context, handle func(mail))
}

type withConclave struct{ pool *pgxpool.Pool }

func (withConclave) enqueue(tx pgx.Tx, job mail) {
	must(tx.Exec(ctx, "SELECT conclave.enqueue('mail', $1)", string(must(json.Marshal(job)))))
}

func (c withConclave) fill(jobs int) {
	must(c.pool.Exec(ctx, `SELECT count(conclave.enqueue('mail', '{"number":0}')) FROM generate_series(1, $1)`, jobs))
}

func (withConclave) work(stop context.Context, handle func(mail)) {
	client := must(conclave.Connect(conclave.Config{}))
	defer client.Close()
	check(client.Queue("mail").Work(stop, func(_ context.Context, job *conclave.Job) error {
		var args mail
		check(json.Unmarshal(job.Body, &args))
		handle(args)
		return nil
	}, conclave.Concurrency(handlers)))
}

type withRiver struct {
	driver   *riverpgxv5.Driver
	producer *river.Client[pgx.Tx]
}

func newRiver(pool *pgxpool.Pool) withRiver {
	driver := riverpgxv5.New(pool)
	must(must(rivermigrate.New(driver, nil)).Migrate(ctx, rivermigrate.DirectionUp, nil))
	return withRiver{driver, must(river.NewClient(driver, &river.Config{}))}
}

func (r withRiver) enqueue(tx pgx.Tx, job mail) { must(r.producer.InsertTx(ctx, tx, job, nil)) }

func (r withRiver) fill(jobs int) {
	all := make([]river.InsertManyParams, jobs)
	for i := range all {
		all[i].Args = mail{}
	}
	must(r.producer.InsertManyFast(ctx, all))
}

func (r withRiver) work(stop context.Context, handle func(mail)) {
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(_ context.Context, job *river.Job[mail]) error {
		handle(job.Args)
		return nil
	}))
	client := must(river.NewClient(r.driver, &river.Config{
		FetchCooldown:     fetchCooldown,
		FetchPollInterval: 10 * fetchCooldown,
		Logger:            slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})),
		Queues:            map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: handlers}},
		Workers:           workers,
	}))
	check(client.Start(ctx))
	<-stop.Done()
	check(client.Stop(ctx))
}
