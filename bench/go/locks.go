package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"conclave.example/conclave"
)

// warmUp lets connections open and Conclave's client find the leader.
const warmUp = time.Second

// A pair acquires a lock and releases it.
type pair func() error

// An opener returns the pair for a lock, in a session of its own.
type opener func(name string) pair

// benchLocks prints the lock and unlock pairs per second of Conclave's client or of etcd's
// concurrency.Mutex.
//
//	go-bench locks -system conclave|etcd -endpoints ADDRESS,... OPTION...
func benchLocks(arguments []string) {
	options := flag.NewFlagSet("locks", flag.ExitOnError)
	system := options.String("system", "", "conclave or etcd")
	endpoints := options.String("endpoints", "", "all members, as HOST:PORT,...")
	goroutines := options.Int("goroutines", 64, "the number of contenders")
	locks := options.Int("locks", 64, "the number of locks that they are spread over")
	duration := options.Duration("duration", 3*time.Second, "the measured time")
	must(options.Parse(arguments))
	connect := map[string]func(context.Context, []string) opener{"conclave": onConclave, "etcd": onEtcd}[*system]
	if connect == nil || *endpoints == "" || *goroutines < 1 || *locks < 1 {
		options.Usage()
		log.Fatal("-system and -endpoints are required, and numbers must be positive")
	}
	ctx, cancel := context.WithTimeout(context.Background(), *duration+time.Minute)
	defer cancel()
	open := connect(ctx, strings.Split(*endpoints, ","))
	pairs := make([]pair, *goroutines)
	for i := range pairs {
		pairs[i] = open(fmt.Sprint("bench-", i%*locks))
	}
	fmt.Printf("%.0f\n", measure(pairs, *duration))
}

// measure repeats each pair in a goroutine, and returns their total rate. It leaves no lock held.
func measure(pairs []pair, duration time.Duration) float64 {
	var count atomic.Int64
	var stop atomic.Bool
	ended := make(chan struct{})
	for _, run := range pairs {
		go func() {
			for !stop.Load() {
				must(run())
				count.Add(1)
			}
			ended <- struct{}{}
		}()
	}
	time.Sleep(warmUp)
	before, start := count.Load(), time.Now()
	time.Sleep(duration)
	rate := float64(count.Load()-before) / time.Since(start).Seconds()
	stop.Store(true)
	for range pairs {
		<-ended
	}
	return rate
}

func onConclave(ctx context.Context, endpoints []string) opener {
	client, err := conclave.Connect(conclave.Config{Endpoints: endpoints})
	must(err)
	return func(name string) pair {
		session, err := client.NewSession(ctx, conclave.SessionOptions{})
		must(err)
		return func() error {
			lock, err := session.Lock(ctx, name)
			if err != nil {
				return err
			}
			return lock.Unlock(ctx)
		}
	}
}

func onEtcd(ctx context.Context, endpoints []string) opener {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Context: ctx})
	must(err)
	// By default the client spreads calls over all members, which forward them to the leader.
	leader, err := etcdLeader(ctx, client)
	must(err)
	must(client.Close())
	client, err = clientv3.New(clientv3.Config{Endpoints: []string{leader}, Context: ctx})
	must(err)
	return func(name string) pair {
		session, err := concurrency.NewSession(client)
		must(err)
		mutex := concurrency.NewMutex(session, name)
		return func() error {
			if err := mutex.Lock(ctx); err != nil {
				return err
			}
			return mutex.Unlock(ctx)
		}
	}
}

func etcdLeader(ctx context.Context, client *clientv3.Client) (string, error) {
	for _, endpoint := range client.Endpoints() {
		status, err := client.Status(ctx, endpoint)
		if err != nil {
			return "", err
		}
		if status.Leader == status.Header.MemberId {
			return endpoint, nil
		}
	}
	return "", errors.New("none of the endpoints is the leader")
}
