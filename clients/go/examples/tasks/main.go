// Tasks serves or enqueues the task "greet", which workers in other languages can serve too.
//
//	tasks work QUEUE              serves it until it is interrupted
//	tasks greet QUEUE NAME TIMES  enqueues it and prints its result
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"conclave.example/conclave"
)

type request struct {
	Name  string `json:"name"`
	Times int    `json:"times"`
}

type greeting struct {
	Text     string `json:"text"`
	Language string `json:"language"`
}

func greet(_ context.Context, _ *conclave.Job, r request) (greeting, error) {
	if r.Times < 0 || r.Times > 1000 {
		return greeting{}, conclave.Permanent(errors.New("times must be from 0 to 1000"))
	}
	greetings := slices.Repeat([]string{"hello " + r.Name}, r.Times)
	return greeting{Text: strings.Join(greetings, " "), Language: "go"}, nil
}

func enqueue(ctx context.Context, client *conclave.Client, task conclave.Task[request, greeting], name, times string) error {
	count, err := strconv.Atoi(times)
	if err != nil {
		return fmt.Errorf("TIMES must be an integer: %w", err)
	}
	number, err := task.Enqueue(ctx, client, request{Name: name, Times: count})
	if err != nil {
		return err
	}
	result, err := task.Result(ctx, client, number)
	if err != nil {
		return err
	}
	fmt.Printf("%s: %s\n", result.Language, result.Text)
	return nil
}

func run(ctx context.Context, args []string) error {
	isWorker := len(args) == 2 && args[0] == "work"
	if !isWorker && (len(args) != 4 || args[0] != "greet") {
		return errors.New("usage: tasks work QUEUE | tasks greet QUEUE NAME TIMES")
	}
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		return err
	}
	defer client.Close()
	task := conclave.NewTask[request, greeting]("greet", args[1])
	if isWorker {
		return client.Queue(task.Queue()).Work(ctx, conclave.Router(task.Handle(greet)))
	}
	return enqueue(ctx, client, task, args[2], args[3])
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}
