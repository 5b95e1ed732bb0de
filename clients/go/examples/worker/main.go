// Worker processes the queue "mail", four jobs at a time, until it is interrupted.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"conclave.example/conclave"
)

func run(ctx context.Context) error {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Queue("mail").Work(ctx, func(ctx context.Context, job *conclave.Job) error {
		return send(ctx, job.Body)
	}, conclave.Concurrency(4), conclave.StopTimeout(20*time.Second))
}

// send stands for work that stops when ctx ends, and is safe to repeat.
func send(ctx context.Context, mail []byte) error {
	fmt.Printf("sending %s\n", mail)
	return ctx.Err()
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}
