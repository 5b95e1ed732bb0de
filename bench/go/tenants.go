package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

// tenantBench is a load on one member, whose CPU time it measures.
type tenantBench struct {
	ctx        context.Context
	client     *conclave.Client
	connection *grpc.ClientConn
	queues     pb.QueueClient
	pid        int
	duration   time.Duration
	lock       pair
}

// benchTenants prints the costs of many groups with a rate, or of many idle workers on many queues.
//
//	go-bench tenants -endpoint ADDRESS -pid PID (-groups N | -queues N) OPTION...
func benchTenants(arguments []string) {
	options := flag.NewFlagSet("tenants", flag.ExitOnError)
	address := options.String("endpoint", "", "the only member, as HOST:PORT")
	pid := options.Int("pid", 0, "its process")
	groups := options.Int("groups", 0, "spreads the jobs over so many groups")
	jobs := options.Int("jobs", 1_000_000, "the backlog of those groups")
	queues := options.Int("queues", 0, "lets idle workers wait in so many queues")
	workers := options.Int("workers", 1_000, "the number of those workers")
	duration := options.Duration("duration", 5*time.Second, "the measured time")
	must(options.Parse(arguments))
	if *address == "" || *pid == 0 || (*groups > 0) == (*queues > 0) {
		options.Usage()
		log.Fatal("-endpoint, -pid, and either -groups or -queues are required")
	}
	ctx, cancel := context.WithTimeout(context.Background(), *duration+5*time.Minute)
	defer cancel()
	client, err := conclave.Connect(conclave.Config{Endpoints: []string{*address}})
	must(err)
	connection, err := grpc.NewClient(*address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	lock := onConclave(ctx, []string{*address})("bench")
	bench := tenantBench{ctx, client, connection, pb.NewQueueClient(connection), *pid, *duration, lock}
	if *groups > 0 {
		bench.groups(*groups, *jobs)
	} else {
		bench.fleet(*queues, *workers)
	}
}

// groups drains a backlog under a group rate, then corrects that rate while all groups wait, and deletes the queue.
func (b tenantBench) groups(groups, jobs int) {
	queue := b.client.Queue("hooks")
	setRate := func(jobs int, period time.Duration) {
		must(queue.Configure(b.ctx, conclave.QueueOptions{GroupRate: &jobs, GroupRatePeriod: &period}))
	}
	must(queue.Configure(b.ctx, conclave.QueueOptions{Fair: new(true)}))
	setRate(50, time.Second)
	for first := 0; first < jobs; first += 1000 {
		batch := make([]conclave.NewJob, min(jobs-first, 1000))
		for at := range batch {
			batch[at] = conclave.NewJob{Body: make([]byte, 100), Group: fmt.Sprint("customer-", (first+at)%groups)}
		}
		_, err := queue.PutAll(b.ctx, batch...)
		must(err)
	}
	var done atomic.Int64
	working, stop := context.WithCancel(b.ctx)
	var worker sync.WaitGroup
	worker.Go(func() {
		count := func(context.Context, *conclave.Job) error { done.Add(1); return nil }
		must(queue.Work(working, count, conclave.Concurrency(256)))
	})
	b.printCost("server-us-per-job", &done, func() { time.Sleep(b.duration) })
	setRate(1, 24*time.Hour)
	b.await("hooks", func(info *pb.QueueInfo) bool { return info.AtRateLimit || info.Ready+info.Claimed == 0 })
	stop()
	worker.Wait()
	b.printSlowestLock("lock-ms-while-changing-the-rate", func() {
		setRate(0, 0)
		b.await("hooks", func(info *pb.QueueInfo) bool { return info.RateLimitedGroups == 0 })
	})
	for group := range groups {
		worker.Go(func() { must(queue.PauseGroup(b.ctx, fmt.Sprint("customer-", group))) })
		if group%256 == 0 {
			worker.Wait()
		}
	}
	worker.Wait()
	b.printSlowestLock("lock-ms-while-deleting", func() { b.delete("hooks") })
}

func (b tenantBench) delete(queue string) {
	for request := (&pb.PurgeQueueRequest{Queue: queue, WithSettings: true}); ; {
		step, err := b.queues.Purge(b.ctx, request)
		must(err)
		if request.After, request.UpTo = step.After, step.UpTo; step.After == step.UpTo {
			return
		}
	}
}

// fleet passes single jobs to idle workers, and then lets the sessions of as many workers expire together.
func (b tenantBench) fleet(queues, workers int) {
	names := make([]string, queues)
	for at := range names {
		names[at] = fmt.Sprintf("queue-of-twenty-%04d", at)
	}
	var done atomic.Int64
	working, stop := context.WithCancel(b.ctx)
	finished := make(chan struct{})
	for range workers {
		go b.serve(working, names, func() { done.Add(1); finished <- struct{}{} })
	}
	hasWaits := func(count int) func(*pb.QueueInfo) bool {
		return func(info *pb.QueueInfo) bool { return info.GetWaiting() == uint64(count) }
	}
	b.await(names[0], hasWaits(workers))
	b.printCost("server-us-per-job", &done, func() {
		for end := time.Now().Add(b.duration); time.Now().Before(end); <-finished {
			_, err := b.client.Queue(names[int(done.Load())%queues]).PutAll(b.ctx, conclave.NewJob{})
			must(err)
		}
	})
	b.await(names[0], hasWaits(workers))
	stop()
	b.await(names[0], hasWaits(0))
	for range workers {
		go b.waitAndDie(names)
	}
	b.await(names[0], hasWaits(workers))
	b.printSlowestLock("lock-ms-while-all-expire", func() { b.await(names[0], hasWaits(0)) })
}

// serve takes and completes one job after another, until ctx ends.
func (b tenantBench) serve(ctx context.Context, queues []string, onDone func()) {
	for {
		taken, err := b.queues.Take(ctx, &pb.TakeJobsRequest{Queues: queues})
		if ctx.Err() != nil {
			return
		}
		must(err)
		for _, job := range taken.Jobs {
			_, err := b.queues.Finish(b.ctx, &pb.FinishJobsRequest{Acks: []*pb.JobClaim{{Number: job.Number, Token: job.Token}}})
			must(err)
			onDone()
		}
	}
}

// waitAndDie waits for a job in a session that nobody renews.
func (b tenantBench) waitAndDie(queues []string) {
	session, err := pb.NewSessionClient(b.connection).Open(b.ctx, &pb.OpenSessionRequest{TtlMs: 5_000})
	must(err)
	take := &pb.TakeJobsRequest{Queues: queues, SessionId: session.SessionId, Number: &pb.RequestNumber{Request: 1}}
	if _, err := b.queues.Take(b.ctx, take); err == nil {
		log.Fatal("a wait has ended before its session")
	}
}

func (b tenantBench) await(queue string, holds func(*pb.QueueInfo) bool) {
	for ; ; time.Sleep(20 * time.Millisecond) {
		info, err := b.client.Queue(queue).Info(b.ctx)
		must(err)
		if holds(info) {
			return
		}
	}
}

// printCost prints the member's CPU time for each job that is done during work, in microseconds.
func (b tenantBench) printCost(name string, done *atomic.Int64, work func()) {
	cpuBefore, doneBefore := cpuTime(b.pid), done.Load()
	work()
	fmt.Printf("%s %.1f\n", name, float64((cpuTime(b.pid)-cpuBefore).Microseconds())/float64(done.Load()-doneBefore))
}

// printSlowestLock prints the longest time that a lock pair takes during work, in milliseconds.
func (b tenantBench) printSlowestLock(name string, work func()) {
	var isOver atomic.Bool
	go func() { work(); isOver.Store(true) }()
	var slowest time.Duration
	for slowest == 0 || !isOver.Load() {
		start := time.Now()
		must(b.lock())
		slowest = max(slowest, time.Since(start))
	}
	fmt.Printf("%s %.1f\n", name, slowest.Seconds()*1000)
}

// cpuTime sums up the time that the threads of a process have run.
func cpuTime(pid int) (total time.Duration) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	must(err)
	for _, path := range threads {
		var nanoseconds time.Duration
		if text, err := os.ReadFile(path); err == nil { // A thread may have ended meanwhile.
			_, err = fmt.Fscan(strings.NewReader(string(text)), &nanoseconds)
			must(err)
		}
		total += nanoseconds
	}
	return total
}
