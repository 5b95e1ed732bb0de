package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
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

func dial(addresses string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(addresses, ","), Logger: zap.NewNop()})
	must(err)
	return client
}

// benchFill writes keys with 1,000 random bytes each, in random order.
//
//	go-client bench-fill ADDRESS[,ADDRESS] KEYS
func benchFill(arguments []string) {
	const writers, batch = 8, 125
	client := dial(arguments[0])
	keys, err := strconv.Atoi(arguments[1])
	must(err)
	var running sync.WaitGroup
	for range writers {
		running.Go(func() {
			for range keys / writers / batch {
				puts, value := make([]clientv3.Op, batch), make([]byte, 1000)
				for at := range puts {
					rand.Read(value)
					puts[at] = clientv3.OpPut(rand.Text(), string(value))
				}
				_, err := client.Txn(context.Background()).Then(puts...).Commit()
				must(err)
			}
		})
	}
	running.Wait()
	os.Exit(0)
}

// benchLatency has eight clients put keys until SIGTERM, each pausing 5 ms between puts. It prints
// the p99 and the maximum latency in microseconds, and the number of failed puts.
//
//	go-client bench-latency ADDRESS[,ADDRESS]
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
				ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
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
	os.Exit(0)
}
