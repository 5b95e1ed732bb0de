package main

import (
	"fmt"

	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

func (r run) queue() {
	queue := recipe.NewQueue(r.client, "queue")
	for _, job := range []string{"first", "second", "third"} {
		must(queue.Enqueue(job))
	}
	for range 3 {
		fmt.Println(queue.Dequeue())
	}
	// Dequeue blocks on an empty queue.
	taken := make(chan string, 1)
	next := begin(func() error {
		job, err := queue.Dequeue()
		taken <- job
		return err
	})
	fmt.Println("waits:", waits(next))
	must(queue.Enqueue("late"))
	fmt.Println(<-taken, <-next)
}

func (r run) priorityQueue() {
	queue := recipe.NewPriorityQueue(r.client, "priorities")
	must(queue.Enqueue("later", 7))
	must(queue.Enqueue("soon", 1))
	must(queue.Enqueue("later still", 7))
	for range 3 {
		fmt.Println(queue.Dequeue())
	}
}

func (r run) barrier() {
	barrier := recipe.NewBarrier(r.client, "barrier")
	must(barrier.Hold())
	fmt.Println("hold twice:", barrier.Hold())
	passed := begin(barrier.Wait)
	fmt.Println("waits:", waits(passed))
	must(barrier.Release())
	fmt.Println("passed:", <-passed, barrier.Wait())
}

func (r run) doubleBarrier() {
	const count = 3
	var barriers []*recipe.DoubleBarrier
	for range count {
		session := r.session()
		defer func() { must(session.Close()) }()
		barriers = append(barriers, recipe.NewDoubleBarrier(session, "double", count))
	}
	// The last participant unblocks all others, both when entering and when leaving.
	together := func(calls func(*recipe.DoubleBarrier) error) {
		var early []<-chan error
		for at, barrier := range barriers[:count-1] {
			early = append(early, begin(func() error { return calls(barrier) }))
			fmt.Println("waits:", waits(early[at]))
		}
		fmt.Println("last:", calls(barriers[count-1]))
		for _, result := range early {
			fmt.Println("with it:", <-result)
		}
	}
	together((*recipe.DoubleBarrier).Enter)
	session := r.session()
	fmt.Println("one too many:", recipe.NewDoubleBarrier(session, "double", count).Enter())
	must(session.Close())
	together((*recipe.DoubleBarrier).Leave)
}

func (r run) rwMutex() {
	session := r.session()
	one, other := recipe.NewRWMutex(session, "rw"), recipe.NewRWMutex(session, "rw")
	writer, late := recipe.NewRWMutex(session, "rw"), recipe.NewRWMutex(session, "rw")
	must(one.RLock())
	must(other.RLock())
	written := begin(writer.Lock)
	r.keys("rw/", 3)
	fmt.Println("writer waits:", waits(written))
	read := begin(late.RLock)
	r.keys("rw/", 4)
	fmt.Println("reader behind it waits:", waits(read))
	must(one.RUnlock())
	fmt.Println("writer waits:", waits(written))
	must(other.RUnlock())
	fmt.Println("writes:", <-written, waits(read))
	must(writer.Unlock())
	fmt.Println("reads:", <-read)
	must(late.RUnlock())
	must(session.Close())
}
