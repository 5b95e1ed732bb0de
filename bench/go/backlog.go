package main

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"flag"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	bodyBytes = 50_000
	// About 1 MB, which is the most that one call can carry.
	batchJobs = 20
	// Each has one batch in flight. They take the batches in turn.
	backlogProducers = 8
	// The unacknowledged jobs of all workers together.
	backlogPrefetch = 256
	// Without any progress for so long, the remaining jobs count as lost.
	stallTimeout = 2 * time.Minute
)

// backlogQueue is a queue whose producers and workers have a connection each.
type backlogQueue interface {
	// producer returns a function that enqueues jobs in order, and waits for the confirmation.
	producer() func(bodies [][]byte)
	// work runs a worker for ever. It acknowledges a job if handle returns true, and else makes it
	// dead. It passes the number of jobs in each such report to finished.
	work(prefetch int, handle func(body []byte) bool, finished func(jobs int))
}

// backlog is the jobs with the indexes from `from` up to `to`.
type backlog struct {
	from, to int
	// One job in so many becomes dead; 0: none.
	deadEvery int
	// The jobs that are enqueued or finished.
	progress atomic.Int64
}

// benchBacklog enqueues jobs of 50,000 bytes or drains them, and prints the jobs per second. It
// panics on a job that is wrong, lost, repeated or out of order. `dead` verifies the dead jobs that
// a drain with the same options has left in Conclave.
//
//	go-bench backlog fill|drain|dead conclave|rabbitmq ADDRESS,... OPTION...
func benchBacklog(arguments []string) {
	step, system, addresses := arguments[0], arguments[1], strings.Split(arguments[2], ",")
	var jobs backlog
	options := flag.NewFlagSet("backlog", flag.ExitOnError)
	options.IntVar(&jobs.from, "from", 0, "the index of the first job")
	options.IntVar(&jobs.to, "to", 0, "the index after the last job")
	options.IntVar(&jobs.deadEvery, "dead-every", 0, "make one job in so many dead")
	name := options.String("queue", workQueue, "the name of the queue")
	workers := options.Int("workers", 1, "the number of workers")
	must(options.Parse(arguments[3:]))

	var queue backlogQueue = conclaveBacklog{addresses[0], *name}
	if system == "rabbitmq" {
		queue = newRabbitBacklog(addresses, *name)
	}
	go jobs.watch()
	began := time.Now()
	switch step {
	case "fill":
		jobs.fill(queue)
	case "drain":
		jobs.drain(queue, *workers)
	case "dead":
		jobs.verifyDead(queue.(conclaveBacklog).deadBodies())
		return
	default:
		panic("no step " + step)
	}
	fmt.Printf("%s-jobs-s %.0f\n", step, float64(jobs.to-jobs.from)/time.Since(began).Seconds())
}

func (b *backlog) watch() {
	for last := int64(0); ; last = b.progress.Load() {
		time.Sleep(stallTimeout)
		if b.progress.Load() == last {
			panic(fmt.Sprintf("no progress after %d of %d jobs", last, b.to-b.from))
		}
	}
}

func producerOf(index int) int { return index / batchJobs % backlogProducers }

func (b *backlog) fill(queue backlogQueue) {
	var running sync.WaitGroup
	for producer := range backlogProducers {
		running.Go(func() {
			put, buffer := queue.producer(), make([]byte, batchJobs*bodyBytes)
			for first := producer * batchJobs; first < b.to; first += backlogProducers * batchJobs {
				var bodies [][]byte
				for index := max(first, b.from); index < min(first+batchJobs, b.to); index++ {
					bodies = append(bodies, bodyOf(index, buffer[(index-first)*bodyBytes:]))
				}
				if len(bodies) > 0 {
					put(bodies)
					b.progress.Add(int64(len(bodies)))
				}
			}
		})
	}
	running.Wait()
}

// drain checks that each job arrives once, and that each worker gets the jobs of each producer in
// order. So a single worker verifies the whole order.
func (b *backlog) drain(queue backlogQueue, workers int) {
	seen := make([]atomic.Bool, b.to)
	drained := make(chan struct{})
	finished := func(jobs int) {
		if b.progress.Add(int64(jobs)) == int64(b.to-b.from) {
			close(drained)
		}
	}
	for range workers {
		var next [backlogProducers]int
		buffer := make([]byte, bodyBytes)
		go queue.work(max(backlogPrefetch/workers, 1), func(body []byte) bool {
			index := b.verify(body, buffer)
			if seen[index].Swap(true) {
				panic(fmt.Sprintf("job %d was delivered twice", index))
			}
			if next[producerOf(index)] > index {
				panic(fmt.Sprintf("job %d was delivered after job %d", index, next[producerOf(index)]-1))
			}
			next[producerOf(index)] = index + 1
			return !b.isDead(index)
		}, finished)
	}
	<-drained
}

func (b *backlog) isDead(index int) bool { return b.deadEvery != 0 && index%b.deadEvery == 0 }

func (b *backlog) verifyDead(bodies [][]byte) {
	found, buffer := map[int]bool{}, make([]byte, bodyBytes)
	for _, body := range bodies {
		found[b.verify(body, buffer)] = true
	}
	for index := b.from; index < b.to; index++ {
		if found[index] != b.isDead(index) {
			panic(fmt.Sprintf("job %d: listed as dead: %t", index, found[index]))
		}
	}
}

// verify returns the index of the job with this body.
func (b *backlog) verify(body, buffer []byte) int {
	if len(body) != bodyBytes {
		panic(fmt.Sprintf("a body has %d bytes", len(body)))
	}
	index := int(binary.BigEndian.Uint64(body))
	if index < b.from || index >= b.to || !bytes.Equal(body, bodyOf(index, buffer)) {
		panic(fmt.Sprintf("no job was enqueued with this body, which has the index %d", index))
	}
	return index
}

var bodyCipher, _ = aes.NewCipher(make([]byte, 16))

// bodyOf writes a job's body to the start of a buffer: its index, and then a key stream, which is
// incompressible and quick to compute.
func bodyOf(index int, buffer []byte) []byte {
	body := buffer[:bodyBytes]
	clear(body)
	binary.BigEndian.PutUint64(body, uint64(index))
	cipher.NewCTR(bodyCipher, body[:aes.BlockSize]).XORKeyStream(body[8:], body[8:])
	return body
}
