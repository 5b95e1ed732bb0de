package conclave_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"conclave.example/conclave"
)

// workAll runs a worker for several queues until the test ends.
func workAll(t *testing.T, ctx context.Context, client *conclave.Client, queues []string, handler conclave.Handler, options ...conclave.WorkOption) {
	ctx, stop := context.WithCancel(ctx)
	done := spawn(func() error { return client.Work(ctx, queues, handler, options...) })
	t.Cleanup(func() { stop(); ok(t, <-done) })
}

// servedOrder gives the queues a, b and e three tasks each, and returns the order in which a worker of a to e runs them.
func servedOrder(t *testing.T, options ...conclave.WorkOption) (order string) {
	ctx, name := begin(t)
	client, task := shared.Client(t), conclave.NewTask[struct{}, struct{}]("note", name)
	for _, letter := range strings.Repeat("eba", 3) {
		must(task.Enqueue(ctx, client, struct{}{}, func(job *conclave.NewJob) { job.Queue = name + string(letter) }))(t)
	}
	started := make(chan string, 9)
	router := conclave.Router(task.Handle(func(_ context.Context, job *conclave.Job, _ struct{}) (struct{}, error) {
		started <- strings.TrimPrefix(job.Queue(), name)
		return struct{}{}, nil
	}))
	workAll(t, ctx, client, []string{name + "a", name + "b", name + "a", name + "c", name + "d", name + "e"}, router, options...)
	for range cap(started) {
		order += receive(t, started)
	}
	return order
}

func TestBusyQueuesTakeTurns(t *testing.T) { equal(t, servedOrder(t), "abeabeabe") }

func TestInOrderEmptiesEarlierQueuesFirst(t *testing.T) {
	equal(t, servedOrder(t, conclave.InOrder()), "aaabbbeee")
}

func TestBusyWorkerLeavesItsOtherQueuesToOthers(t *testing.T) {
	ctx, name := begin(t)
	client, other := shared.Client(t), shared.Client(t)
	idle, busy := other.Queue(name+"-idle"), other.Queue(name)
	started, proceed := make(chan string, 2), make(chan struct{})
	defer close(proceed)
	workAll(t, ctx, client, []string{name + "-idle", name}, func(_ context.Context, job *conclave.Job) error {
		started <- job.Queue()
		<-proceed
		return nil
	})
	eventually(t, func() bool { return must(idle.Info(ctx))(t).Waiting == 1 })
	put(t, ctx, busy, "")
	equal(t, receive(t, started), name)
	equal(t, must(idle.Info(ctx))(t).Waiting, 0)
	put(t, ctx, idle, "")
	equal(t, receive(t, step(t, ctx, idle, 1)).Attempt, 1)
}

func TestFollowingJobStaysInTheQueueOfItsParent(t *testing.T) {
	ctx, name := begin(t)
	client, queues := shared.Client(t), []string{name + "a", name + "b"}
	for _, queue := range queues {
		put(t, ctx, client.Queue(queue), queue)
	}
	followed := make(chan bool, 2)
	workAll(t, ctx, client, queues, func(_ context.Context, job *conclave.Job) error {
		if job.Key == "" {
			job.Then(conclave.NewJob{Key: "follower", Body: job.Body})
		} else {
			followed <- job.Queue() == string(job.Body)
		}
		return nil
	}, conclave.Concurrency(2))
	equal(t, receive(t, followed) && receive(t, followed), true)
}

func TestWorkerNeedsOneToAHundredNames(t *testing.T) {
	ctx, name := begin(t)
	client := shared.Client(t)
	var queues []string
	for i := range 101 {
		queues = append(queues, fmt.Sprint(name, "-", i))
	}
	for _, invalid := range [][]string{nil, {name, ""}, queues} {
		is(t, client.Work(ctx, invalid, succeed), conclave.ErrInvalid)
	}
	workAll(t, ctx, client, slices.Repeat(queues[:100], 2), succeed)
	last := client.Queue(queues[99])
	must(last.Result(ctx, put(t, ctx, last, "")))(t)
}
