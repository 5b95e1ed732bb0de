// Lock deploys while it holds the lock "deploy".
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"conclave.example/conclave"
)

func run(ctx context.Context) error {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		return err
	}
	defer client.Close()
	return client.WithLock(ctx, "deploy", func(ctx context.Context, lock *conclave.Lock) error {
		return deploy(ctx, lock.Token())
	})
}

// deploy stands for work that stops when ctx ends, and passes the token to what it changes.
func deploy(ctx context.Context, token uint64) error {
	fmt.Println("deploying with token", token)
	return ctx.Err()
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}
