package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// A put of benchLatency that takes this long counts as failed.
const putTimeout = 25 * time.Second

func dial(addresses string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(addresses, ","), Logger: zap.NewNop()})
	must(err)
	return client
}

// benchFill writes keys with 1,000 random bytes each, in random order.
//
//	go-bench fill ADDRESS[,ADDRESS] KEYS
func benchFill(arguments []string) {
	fill(arguments, func(int) clientv3.Op {
		value := make([]byte, 1000)
		rand.Read(value)
		return clientv3.OpPut(rand.Text(), string(value))
	})
}

// fill commits put(0) to put(KEYS-1) in concurrent transactions. Its arguments are the
// addresses and KEYS.
func fill(arguments []string, put func(int) clientv3.Op) {
	const writers, batch = 8, 125
	client := dial(arguments[0])
	keys, err := strconv.Atoi(arguments[1])
	must(err)
	var running sync.WaitGroup
	for writer := range writers {
		running.Go(func() {
			for first := writer * batch; first < keys; first += writers * batch {
				var puts []clientv3.Op
				for at := first; at < min(first+batch, keys); at++ {
					puts = append(puts, put(at))
				}
				_, err := client.Txn(context.Background()).Then(puts...).Commit()
				must(err)
			}
		})
	}
	running.Wait()
}

// benchLatency has eight clients put keys until SIGTERM, each pausing 5 ms between puts. It prints
// the p99 and the maximum latency in microseconds, and the number of failed puts.
//
//	go-bench latency ADDRESS[,ADDRESS]
func benchLatency(arguments []string) {
	stop, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	client := dial(arguments[0])
	var (
		mutex     sync.Mutex
		latencies []int64
		failures  int
		running   sync.WaitGroup
	)
	for at := range 8 {
		running.Go(func() {
			for ; stop.Err() == nil; time.Sleep(5 * time.Millisecond) {
				ctx, cancel := context.WithTimeout(context.Background(), putTimeout)
				began := time.Now()
				_, err := client.Put(ctx, "latency/"+strconv.Itoa(at), "value")
				cancel()
				mutex.Lock()
				latencies = append(latencies, time.Since(began).Microseconds())
				if err != nil {
					failures++
				}
				mutex.Unlock()
			}
		})
	}
	running.Wait()
	slices.Sort(latencies)
	fmt.Println(latencies[len(latencies)*99/100], latencies[len(latencies)-1], failures)
}
