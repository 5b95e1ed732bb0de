// Command postgres-bench takes one measurement for bench/python/river.py, and prints it.
//
//	postgres-bench conclave|river URL fill JOBS | drain JOBS | commits SECONDS | latency RATE
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	writers        = 16
	latencySeconds = 5
)

var ctx = context.Background()

type bench struct {
	system
	pool *pgxpool.Pool
}

func main() {
	if len(os.Args) != 5 {
		log.Fatal("use bench/run postgres")
	}
	connect := func() *pgxpool.Pool {
		return must(pgxpool.New(ctx, os.Args[2]+"&pool_max_conns="+strconv.Itoa(writers)))
	}
	b := bench{withConclave{connect()}, connect()}
	if os.Args[1] == "river" {
		b.system = newRiver(connect())
	}
	must(b.pool.Exec(ctx, "CREATE TABLE IF NOT EXISTS orders (number bigint)"))
	switch size := must(strconv.Atoi(os.Args[4])); os.Args[3] {
	case "fill":
		b.fill(size)
	case "drain":
		b.drain(size, func(mail) {})
	case "commits":
		fmt.Println(b.commits(size))
	case "latency":
		fmt.Println(b.latency(size).Seconds() * 1000)
	}
}

// commit inserts a row and a job, and returns when it sent the COMMIT.
func (b bench) commit(number int64) time.Time {
	tx := must(b.pool.Begin(ctx))
	must(tx.Exec(ctx, "INSERT INTO orders VALUES ($1)", number))
	b.enqueue(tx, mail{number})
	sent := time.Now()
	check(tx.Commit(ctx))
	return sent
}

func (b bench) drain(jobs int, handle func(mail)) {
	stop, cancel := context.WithCancel(ctx)
	defer cancel()
	var handled atomic.Int64
	b.work(stop, func(job mail) {
		handle(job)
		if handled.Add(1) == int64(jobs) {
			cancel()
		}
	})
}

// commits returns the highest rate of commits while the jobs are being worked.
func (b bench) commits(seconds int) int {
	stop, cancel := context.WithTimeout(ctx, time.Duration(seconds)*time.Second)
	defer cancel()
	var count atomic.Int64
	var all sync.WaitGroup
	for range writers {
		all.Go(func() {
			for stop.Err() == nil {
				b.commit(count.Add(1))
			}
		})
	}
	b.work(stop, func(mail) {})
	all.Wait()
	return int(count.Load()) / seconds
}

// latency returns the 99th percentile from commit to handler, after a second of warming up.
func (b bench) latency(rate int) time.Duration {
	jobs, began := rate*(1+latencySeconds), time.Now()
	committed, handled := make([]time.Time, jobs), make([]time.Time, jobs)
	var all sync.WaitGroup
	for first := range writers {
		all.Go(func() {
			for i := first; i < jobs; i += writers {
				time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(rate))))
				committed[i] = b.commit(int64(i))
			}
		})
	}
	b.drain(jobs, func(job mail) { handled[job.Number] = time.Now() })
	all.Wait()
	var delays []time.Duration
	for i := rate; i < jobs; i++ {
		delays = append(delays, handled[i].Sub(committed[i]))
	}
	slices.Sort(delays)
	return delays[len(delays)*99/100]
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
