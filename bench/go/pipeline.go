package main

import (
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// jobBody is the body of every job.
var jobBody = []byte(strings.Repeat("x", 100))

// pipeline is a queue whose producers and workers share one client.
type pipeline interface {
	// put enqueues a job, and waits for the confirmation.
	put()
	// work runs a worker for ever. It calls done for each job that it has acknowledged.
	work(done func())
}

// benchPipeline prints how many jobs per second separate workers complete, while each producer puts
// one job per call.
//
//	go-bench queue jetstream-workers|rabbitmq-workers ADDRESS,... PRODUCERS SECONDS WORKERS
func benchPipeline(system string, addresses, arguments []string) {
	workers, err := strconv.Atoi(arguments[2])
	must(err)
	var queue pipeline
	if system == "rabbitmq-workers" {
		queue = newQuorumQueue(addresses, workers)
	} else {
		queue = newPrefetchedStream(addresses)
	}
	var completed atomic.Int64
	for range workers {
		go queue.work(func() { completed.Add(1) })
	}
	began := time.Now()
	rate(arguments[0], arguments[1], func(int) func() bool {
		return func() bool {
			queue.put()
			return true
		}
	})
	fmt.Printf("%s: %.0f jobs a second\n", system, float64(completed.Load())/time.Since(began).Seconds())
}
