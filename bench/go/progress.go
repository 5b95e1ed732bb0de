package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

const (
	// stepPause is how long a job takes for a step, after which it sets its progress.
	stepPause = 100 * time.Millisecond
	// firstSaves is the time for the first values to be saved, which the client begins after a second.
	firstSaves = 2 * time.Second
	// lockers each repeat the pair for a lock of their own.
	lockers = 64
)

// benchProgress prints the rate of lock pairs while many jobs run. Unless they are silent, it also prints
// how often they set their progress, and how many of those values their client sends.
//
//	go-bench progress -endpoints ADDRESS,... OPTION...
func benchProgress(arguments []string) {
	options := flag.NewFlagSet("progress", flag.ExitOnError)
	addresses := options.String("endpoints", "", "all members, as HOST:PORT,...")
	jobs := options.Int("jobs", 10_000, "the number of running jobs")
	isSilent := options.Bool("silent", false, "the jobs take the same steps, but set no progress")
	duration := options.Duration("duration", 10*time.Second, "the measured time")
	must(options.Parse(arguments))
	if *addresses == "" || *jobs < 1 {
		options.Usage()
		log.Fatal("-endpoints is required, and -jobs must be positive")
	}
	ctx, cancel := context.WithTimeout(context.Background(), *duration+2*time.Minute)
	defer cancel()
	endpoints, sent := strings.Split(*addresses, ","), countUpdates()
	client, err := conclave.Connect(conclave.Config{Endpoints: endpoints})
	must(err)
	queue, steps := client.Queue("progress"), &stepper{isSilent: *isSilent}
	steps.start(ctx, queue, *jobs)
	open, pairs := onConclave(ctx, endpoints), make([]pair, lockers)
	for i := range pairs {
		pairs[i] = open(fmt.Sprint("bench-", i))
	}
	time.Sleep(firstSaves)

	callsBefore, sentBefore, start := steps.calls.Load(), sent.Load(), time.Now()
	fmt.Printf("lock-pairs %.0f\n", measure(pairs, *duration))
	calls, updates, seconds := steps.calls.Load()-callsBefore, sent.Load()-sentBefore, time.Since(start).Seconds()
	checkRunning(ctx, queue, *jobs, !*isSilent)
	if !*isSilent {
		fmt.Printf("set-progress-calls %.0f\nupdates %.0f\n", float64(calls)/seconds, float64(updates)/seconds)
	}
}

// stepper runs jobs that never end.
type stepper struct {
	isSilent bool
	// calls counts those of SetProgress.
	calls atomic.Int64
}

// start returns once so many new jobs run in one worker.
func (s *stepper) start(ctx context.Context, queue conclave.Queue, jobs int) {
	for left := jobs; left > 0; left -= 1000 {
		_, err := queue.PutAll(ctx, make([]conclave.NewJob, min(left, 1000))...)
		must(err)
	}
	var starting sync.WaitGroup
	starting.Add(jobs)
	handler := func(ctx context.Context, job *conclave.Job) error {
		starting.Done()
		s.run(ctx, job)
		log.Fatalf("job %d was stopped: %v", job.Number, context.Cause(ctx))
		return nil
	}
	go func() { must(queue.Work(ctx, handler, conclave.Concurrency(jobs))) }()
	starting.Wait()
}

// run takes steps until ctx ends.
func (s *stepper) run(ctx context.Context, job *conclave.Job) {
	time.Sleep(rand.N(stepPause)) // Otherwise all jobs of a take would step at once.
	ticks := time.Tick(stepPause)
	for done := 1; ctx.Err() == nil; done++ {
		if <-ticks; !s.isSilent {
			must(job.SetProgress(struct {
				Done  int `json:"done"`
				Total int `json:"total"`
			}{done, 50_000}))
			s.calls.Add(1)
		}
	}
}

// checkRunning fails unless the cluster has so many claimed jobs, all with progress or all without.
func checkRunning(ctx context.Context, queue conclave.Queue, jobs int, withProgress bool) {
	found := 0
	for job, err := range queue.Find(ctx) {
		must(err)
		if job.Status == pb.JobInfo_CLAIMED && (job.Progress != "") == withProgress {
			found++
		}
	}
	if found != jobs {
		log.Fatalf("only %d of %d jobs are claimed and have the expected progress", found, jobs)
	}
}

// countUpdates counts the values of progress in all messages that this process sends from now on, including
// repeated requests. The cluster has no such metric, and a proxy would slow the calls down.
func countUpdates() *atomic.Int64 {
	codec := &countingCodec{CodecV2: encoding.GetCodecV2("proto")}
	encoding.RegisterCodecV2(codec)
	return &codec.updates
}

type countingCodec struct {
	encoding.CodecV2
	updates atomic.Int64
}

func (c *countingCodec) Marshal(message any) (mem.BufferSlice, error) {
	switch message := message.(type) {
	case *pb.FinishJobsRequest:
		c.updates.Add(int64(len(message.Progress)))
	case *pb.ClientFrame: // Small requests share a channel.
		for _, call := range message.Calls {
			if method := call.GetMethod(); method.GetName() == "Queue/Finish" {
				var finish pb.FinishJobsRequest
				must(proto.Unmarshal(method.Request, &finish))
				c.updates.Add(int64(len(finish.Progress)))
			}
		}
	}
	return c.CodecV2.Marshal(message)
}
