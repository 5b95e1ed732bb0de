package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"time"

	"conclave.example/conclave"
)

func ExampleConnect() {
	// Without Endpoints, it reads CONCLAVE_ENDPOINTS and the other variables of the conclave command.
	client, err := conclave.Connect(conclave.Config{Timeout: 30 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close() // Releases all that the client holds.

	visits, err := client.Counter("visits").Add(context.Background(), 1)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(visits)
	// Output: 1
}

func ExampleLock() {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	lock, err := client.Lock(ctx, "schema")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock(ctx)

	_, err = client.TryLock(ctx, "schema")
	fmt.Println("held:", errors.Is(err, conclave.ErrLockHeld))
	// The lock's context ends if it is lost, and its guard then rejects the write.
	err = client.Guarded(lock.Guard()).Put(lock.Context(), "version", []byte("7"))
	fmt.Println("written:", err == nil)
	// Output:
	// held: true
	// written: true
}

func ExampleElection_Lead() {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	election := client.Election("primary")
	err = election.Lead(ctx, []byte("host-1"), func(ctx context.Context, l *conclave.Leadership) error {
		ctx, cancel := l.UntilStepDown(ctx)
		defer cancel()
		// A service would run until ctx ends. Returning earlier resigns.
		leader, err := election.Leader(ctx)
		if leader != nil {
			fmt.Printf("%s leads\n", leader.Value)
		}
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: host-1 leads
}

func ExampleQueue_Work() {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	queue := client.Queue("uploads")
	_, err = queue.Put(ctx, conclave.NewJob{Body: []byte("cat.png")})
	if err != nil {
		log.Fatal(err)
	}
	err = queue.Work(ctx, func(ctx context.Context, job *conclave.Job) error {
		fmt.Printf("%s, attempt %d\n", job.Body, job.Attempt)
		cancel() // Stops the worker once this job is reported.
		return nil
	}, conclave.Concurrency(4))
	if err != nil {
		log.Fatal(err)
	}
	// Output: cat.png, attempt 1
}

func ExampleTask() {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	type Text struct {
		Words string `json:"words"`
	}
	shout := conclave.NewTask[Text, string]("shout", "texts")

	// The worker is usually another process, in any language.
	router := conclave.Router(shout.Handle(func(_ context.Context, _ *conclave.Job, text Text) (string, error) {
		return strings.ToUpper(text.Words), nil
	}))
	go client.Queue(shout.Queue()).Work(ctx, router)

	number, err := shout.Enqueue(ctx, client, Text{"hello"}, func(job *conclave.NewJob) { job.Priority = 5 })
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(shout.Result(ctx, client, number))
	// Output: HELLO <nil>
}

// A periodic task is a schedule of the task's job.
func ExampleTask_Job() {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	tick := conclave.NewTask[struct{}, struct{}]("tick", "clock")
	job, err := tick.Job(struct{}{})
	if err != nil {
		log.Fatal(err)
	}
	queue := client.Queue(tick.Queue())
	_, err = queue.Schedule(ctx, conclave.Schedule{Name: "tick", Every: time.Second, Job: job})
	if err != nil {
		log.Fatal(err)
	}
	err = queue.Work(ctx, conclave.Router(tick.Handle(func(ctx context.Context, job *conclave.Job, _ struct{}) (struct{}, error) {
		defer cancel() // Stops the worker.
		fmt.Printf("%s\n", job.Body)
		return struct{}{}, queue.Unschedule(ctx, "tick")
	})))
	if err != nil {
		log.Fatal(err)
	}
	// Output: {"task":"tick","args":{}}
}

func ExampleClient_Use() {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	client.Use(func(next conclave.Handler) conclave.Handler {
		return func(ctx context.Context, job *conclave.Job) error {
			err := next(ctx, job)
			fmt.Printf("task %s: %v\n", conclave.TaskName(job.Body), err)
			return err
		}
	})

	export := conclave.NewTask[struct{}, int]("export", "exports")
	go client.Queue(export.Queue()).Work(ctx, conclave.Router(export.Handle(func(context.Context, *conclave.Job, struct{}) (int, error) {
		return 0, conclave.Permanent(errors.New("no such table"))
	})))
	number, err := export.Enqueue(ctx, client, struct{}{})
	if err != nil {
		log.Fatal(err)
	}
	_, err = export.Result(ctx, client, number)
	fmt.Println("dead:", errors.Is(err, conclave.ErrJobDead))
	// Output:
	// task export: no such table
	// dead: true
}

func ExampleClient_Timestamp() {
	client, err := conclave.Connect(conclave.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	first, err := client.Timestamp(ctx)
	if err != nil {
		log.Fatal(err)
	}
	second, err := client.Timestamp(ctx) // Any client would get a higher one.
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(second > first)
	// Output: true
}
