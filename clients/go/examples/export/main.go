// Export is a long job that reports its progress, and resumes after its worker is stopped or killed.
//
//	export work            runs exports until it is interrupted
//	export start TENANT    enqueues one, and prints its progress until it has finished
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"conclave.example/conclave"
)

const rows = 40

// cursor has the names for which the console draws a bar.
type cursor struct {
	Done  int `json:"done"`
	Total int `json:"total"`
}

func export(ctx context.Context, job *conclave.Job) error {
	at := cursor{Total: rows}
	if err := job.DecodeProgress(&at); err != nil {
		return err
	}
	fmt.Printf("exporting for %s after row %d\n", job.Group, at.Done)
	for at.Done < at.Total {
		// This stands for writing a row, which must be safe to repeat: a crash loses the latest progress.
		if err := pause(ctx, 100*time.Millisecond); err != nil {
			return err
		}
		at.Done++
		if err := job.SetProgress(at); err != nil {
			return err
		}
	}
	return nil
}

func follow(ctx context.Context, job conclave.JobRef, tenant string) error {
	for {
		status, err := job.Status(ctx)
		if err != nil {
			return err
		} else if status == nil || status.Group != tenant {
			return errors.New("there is no such export")
		}
		fmt.Printf("%s %s\n", status.Status, status.Progress)
		switch status.Status {
		case conclave.JobDone, conclave.JobCancelled, conclave.JobDead:
			return nil
		}
		if err := pause(ctx, time.Second); err != nil {
			return err
		}
	}
}

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func run(ctx context.Context, args []string) error {
	isWorker := len(args) == 1 && args[0] == "work"
	if !isWorker && (len(args) != 2 || args[0] != "start") {
		return errors.New("usage: export work | export start TENANT")
	}
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		return err
	}
	defer client.Close()
	exports := client.Queue("exports")
	// The group only names the owner, whose failed export must not halt the next.
	if err := exports.Configure(ctx, conclave.QueueOptions{Unordered: new(true)}); err != nil {
		return err
	}
	if isWorker {
		// Without a timeout, a worker that is stopped would wait for the whole export.
		return exports.Work(ctx, export, conclave.StopTimeout(time.Second))
	}
	number, err := exports.Put(ctx, conclave.NewJob{Group: args[1], KeepResult: 24 * time.Hour})
	if err != nil {
		return err
	}
	return follow(ctx, exports.Job(number), args[1])
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}
