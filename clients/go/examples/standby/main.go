// Standby is a service of which one instance is active, while the others wait to take over.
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
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	return client.Election("primary").Lead(ctx, []byte(host), func(ctx context.Context, l *conclave.Leadership) error {
		ctx, cancel := l.UntilStepDown(ctx) // ends at a transfer too
		defer cancel()
		return serve(ctx, l.Token())
	})
}

// serve stands for work that stops when ctx ends, and passes the term to what it changes.
func serve(ctx context.Context, term uint64) error {
	fmt.Println("active in term", term)
	<-ctx.Done()
	fmt.Println("no longer active:", context.Cause(ctx))
	return nil
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}
