package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

// The number of clients that share a connection.
const clientsPerConnection = 8

// benchQueue prints the throughput, in jobs per second, of etcd's queue recipe, beanstalkd or NATS
// JetStream. Each client enqueues, claims and acknowledges a job in a loop; see also benchPipeline.
//
//	go-bench queue etcd|beanstalkd ADDRESS[,ADDRESS] CLIENTS SECONDS
//	go-bench queue jetstream ADDRESS,ADDRESS,ADDRESS CLIENTS SECONDS [-connections N] [-next] [-spread]
func benchQueue(arguments []string) {
	system, addresses := arguments[0], strings.Split(arguments[1], ",")
	if system == "jetstream-workers" || system == "rabbitmq-workers" {
		benchPipeline(system, addresses, arguments[2:])
		return
	}
	if system == "jetstream" {
		jobs := benchJetStream(addresses, arguments[2], arguments[3], arguments[4:])
		fmt.Printf("%s: %.0f jobs a second\n", system, jobs)
		return
	}
	var queue *recipe.Queue
	jobs := rate(arguments[2], arguments[3], func(at int) func() bool {
		if system != "etcd" {
			return beanstalk(addresses[0])
		}
		if at%clientsPerConnection == 0 {
			client, err := clientv3.New(clientv3.Config{Endpoints: addresses})
			must(err)
			queue = recipe.NewQueue(client, "bench")
		}
		own := queue
		return func() bool {
			must(own.Enqueue(strings.Repeat("x", 100)))
			_, err := own.Dequeue()
			must(err)
			return true
		}
	})
	fmt.Printf("%s: %.0f jobs a second\n", system, jobs)
}

// benchShared prints how many read locks per second the clients acquire and release on one RWMutex.
//
//	go-bench shared ADDRESS[,ADDRESS] CLIENTS SECONDS
func benchShared(arguments []string) {
	var client *clientv3.Client
	pairs := rate(arguments[1], arguments[2], func(at int) func() bool {
		var err error
		if at%clientsPerConnection == 0 {
			client, err = clientv3.New(clientv3.Config{Endpoints: strings.Split(arguments[0], ",")})
			must(err)
		}
		session, err := concurrency.NewSession(client)
		must(err)
		lock := recipe.NewRWMutex(session, "bench-shared")
		return func() bool {
			must(lock.RLock())
			must(lock.RUnlock())
			return true
		}
	})
	fmt.Printf("%.0f read locks per second\n", pairs)
}

// rate runs the function that prepare returns for each client in a loop, and returns the number
// of successes per second.
func rate(clients, seconds string, prepare func(at int) func() bool) float64 {
	count, err := strconv.Atoi(clients)
	must(err)
	length, err := strconv.Atoi(seconds)
	must(err)
	var done atomic.Int64
	var running sync.WaitGroup
	attempts := make([]func() bool, count)
	for at := range attempts {
		attempts[at] = prepare(at)
	}
	began := time.Now()
	for _, attempt := range attempts {
		running.Go(func() {
			for time.Since(began) < time.Duration(length)*time.Second {
				if attempt() {
					done.Add(1)
				}
			}
		})
	}
	running.Wait()
	return float64(done.Load()) / time.Since(began).Seconds()
}

// beanstalk connects and returns a function that puts, reserves and deletes a job.
func beanstalk(address string) func() bool {
	connection, err := net.Dial("tcp", address)
	must(err)
	answers := bufio.NewReader(connection)
	ask := func(question, want string) []string {
		_, err := io.WriteString(connection, question+"\r\n")
		must(err)
		answer, err := answers.ReadString('\n')
		must(err)
		words := strings.Fields(answer)
		if words[0] != want {
			panic(answer)
		}
		return words
	}
	body := strings.Repeat("x", 100)
	return func() bool {
		ask("put 0 0 60 100\r\n"+body, "INSERTED")
		job := ask("reserve", "RESERVED")
		_, err := answers.Discard(len(body) + len("\r\n"))
		must(err)
		ask("delete "+job[1], "DELETED")
		return true
	}
}
