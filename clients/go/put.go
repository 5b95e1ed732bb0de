package conclave

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "conclave.example/conclave/conclavepb"
)

// NewJob is a job to enqueue. All fields are optional.
type NewJob struct {
	// Queue overrides the queue of the handle.
	Queue string
	// Body is at most 1 MiB.
	Body    []byte
	Headers map[string]string
	// Priority orders ready jobs, highest first.
	Priority int32
	// Delay or Due, but not both, postpones the job.
	Delay time.Duration
	Due   time.Time
	// Group makes jobs start in the order of their enqueuing, by default one at a time. A dead job then
	// halts its group; see [QueueOptions].
	Group string
	// Key deduplicates: while a job with this key is unfinished, and for KeepKey after it is done,
	// its number is returned and nothing is enqueued; [Queue.Submit] tells that. If a dead job has kept
	// the key, the put fails with [ErrKeyOfDeadJob].
	Key     string
	KeepKey time.Duration
	// AttemptTimeout fails an attempt that takes longer. The default is the queue's.
	AttemptTimeout time.Duration
	// KeepResult retains the finished job for [Queue.Result]. The default is the queue's.
	KeepResult time.Duration
	// Batch adds the job to a batch, which may span queues. Not with Key, and not in a schedule.
	Batch string
	// After holds the job until each of these batches, at most 16, has no unfinished job. If one ends with
	// cancelled jobs, this job is dead. Enqueue it last or in the same call, which fails with [ErrUnknownBatch]
	// for a batch without jobs, and with [ErrDependencyCycle] if jobs could wait for each other. Not with
	// Group, and not in a schedule.
	After []string
	// AllowEmpty lets a batch in After that has no jobs count as finished, as for a list that may have no items.
	// Without it, After needs servers of 0.2.0.
	AllowEmpty bool
	// Replace gives the job that has this Key the new body, headers, delay and options, and starts
	// its attempts anew. It keeps its number and priority, and must have the same Group. If it is claimed, it runs again
	// however that claim ends. If it dies, it keeps its key until the next Replace. Not with After.
	Replace bool
	// Attempts limits the job's attempts. The default is the queue's.
	Attempts uint32
	// EvenIfFailed runs the job even if jobs of the batches in After are dead or were cancelled;
	// [Job.Awaited] tells how many.
	EvenIfFailed bool
}

// Put enqueues a job and returns its number. It enqueues it once, even if responses are lost.
// Concurrent calls may share a request, but each has its own outcome. The job gets the trace context of
// ctx; see [WithTraceContext].
//
// In an outage, it keeps trying until ctx ends or the session is lost. [MayHaveApplied] tells whether the job may
// exist after an error.
func (q Queue) Put(ctx context.Context, job NewJob) (uint64, error) {
	numbers, err := q.PutAll(ctx, job)
	if err != nil {
		return 0, err
	}
	return numbers[0], nil
}

// PutAll atomically enqueues up to 1,000 jobs and returns their numbers.
func (q Queue) PutAll(ctx context.Context, jobs ...NewJob) ([]uint64, error) {
	return q.putThroughMiddleware(ctx, jobs, func(ctx context.Context, jobs []NewJob) ([]uint64, error) {
		numbers, _, err := q.put(ctx, jobs)
		return numbers, err
	})
}

// Receipt tells what has become of a job in [Queue.Submit].
type Receipt struct {
	Number uint64
	// IsDuplicate means that an existing job had the Key. That job has the Number, and is unchanged unless this
	// one had Replace.
	IsDuplicate bool

	_ struct{} // Literals must name their fields, so that more can be added.
}

// Submit is like [Queue.PutAll], and also tells which jobs were duplicates.
func (q Queue) Submit(ctx context.Context, jobs ...NewJob) ([]Receipt, error) {
	duplicates := map[uint64]int{}
	var mu sync.Mutex // Middleware may split the call.
	numbers, err := q.putThroughMiddleware(ctx, jobs, func(ctx context.Context, jobs []NewJob) ([]uint64, error) {
		numbers, known, err := q.put(ctx, jobs)
		mu.Lock()
		defer mu.Unlock()
		for _, number := range known {
			duplicates[number]++
		}
		return numbers, err
	})
	if err != nil {
		return nil, err
	}
	// Of several jobs with one key, only the first can be new.
	receipts := make([]Receipt, len(numbers))
	for i, number := range slices.Backward(numbers) {
		receipts[i] = Receipt{Number: number, IsDuplicate: duplicates[number] > 0}
		duplicates[number]--
	}
	return receipts, nil
}

// put returns the number of each job, and again that of each duplicate.
func (q Queue) put(ctx context.Context, jobs []NewJob) (numbers, known []uint64, err error) {
	messages, err := q.messages(jobs...)
	if err != nil {
		return nil, nil, err
	}
	traced := traceOf(ctx).addTo(messages)
	if len(messages) == 1 && q.guard == nil && isMergeable(messages[0]) {
		// The request may outlive this call, after which the caller may reuse the body and headers.
		numbers, err = q.putMerged(ctx, mergedJob{proto.CloneOf(messages[0]), traced})
		return numbers, nil, err
	}
	response, err := execute(ctx, q.scope, func(r request) (*pb.PutJobsResponse, error) {
		return sendTraced(traced, messages, func(jobs []*pb.NewJob) (*pb.PutJobsResponse, error) {
			return sendPut(ctx, r, &pb.PutJobsRequest{Jobs: jobs, Guard: q.guard})
		})
	})
	return response.GetNumbers(), response.GetKnown(), err
}

// isMergeable reports whether a job is small, and unaffected by the other jobs of its request.
// A merged job is retried after its caller has left, so it could overtake a later one of its group.
func isMergeable(job *pb.NewJob) bool {
	isOrdered := job.Group != "" || job.Batch != "" || len(job.After) > 0
	return job.Key == "" && !job.Replace && !isOrdered && proto.Size(job) <= itemBytesMax
}

// mergedJob is a job, and its copy with a trace context if it has one.
type mergedJob struct {
	plain  *pb.NewJob
	traced []*pb.NewJob
}

func (job mergedJob) message() *pb.NewJob {
	if job.traced != nil {
		return job.traced[0]
	}
	return job.plain
}

func (q Queue) putMerged(ctx context.Context, job mergedJob) ([]uint64, error) {
	s, err := q.scope.sessionToWrite(ctx)
	if err != nil {
		return nil, err
	}
	response, i, err := s.puts.submit(ctx, job.plain.Queue, job, proto.Size(job.message()), nil)
	if err != nil {
		return nil, err
	}
	return []uint64{response.Numbers[i]}, nil
}

func newPutMerger(s *Session) *merger[mergedJob, *pb.PutJobsResponse] {
	send := func(ctx context.Context, r request, _ string, jobs []mergedJob) (*pb.PutJobsResponse, error) {
		put := func(messages []*pb.NewJob) (*pb.PutJobsResponse, error) {
			return sendPut(ctx, r, &pb.PutJobsRequest{Jobs: messages})
		}
		// A rejected call of several jobs is split first, so that none loses its context for another.
		if len(jobs) == 1 {
			return sendTraced(jobs[0].traced, []*pb.NewJob{jobs[0].plain}, put)
		}
		messages := make([]*pb.NewJob, len(jobs))
		for i, job := range jobs {
			messages[i] = job.message()
		}
		return put(messages)
	}
	return newMerger(s, laneCalls, send, func(job mergedJob) mergedJob { return mergedJob{plain: &pb.NewJob{Queue: job.plain.Queue}} })
}

func sendPut(ctx context.Context, r request, put *pb.PutJobsRequest) (*pb.PutJobsResponse, error) {
	if err := r.checkSupport(ctx, put.Jobs); err != nil {
		return nil, err
	}
	put.SessionId, put.Number = r.session.id, r.number
	return pb.NewQueueClient(r).Put(ctx, put)
}

func (q Queue) messages(jobs ...NewJob) (messages []*pb.NewJob, err error) {
	for _, job := range jobs {
		if err := job.validate(); err != nil {
			return nil, err
		}
		q.scope.client.noteDelay("NewJob.Delay", job.Delay)
		message := &pb.NewJob{
			Queue: cmp.Or(job.Queue, q.name), Body: job.Body, Headers: job.Headers, Priority: job.Priority,
			DelayMs: millis(job.Delay), Group: job.Group, Key: job.Key, KeyKeptMs: millis(job.KeepKey),
			AttemptTimeoutMs: millis(job.AttemptTimeout), ResultKeptMs: millis(job.KeepResult),
			Batch: job.Batch, After: job.After, Replace: job.Replace, AttemptsMax: job.Attempts,
			EvenIfFailed: job.EvenIfFailed, RejectUnknownBatches: len(job.After) > 0 && !job.AllowEmpty,
		}
		if !job.Due.IsZero() {
			message.DueMs = uint64(max(job.Due.UnixMilli(), 1))
		}
		messages = append(messages, message)
	}
	return messages, nil
}

func (job *NewJob) validate() error {
	if min(job.KeepKey, job.AttemptTimeout, job.KeepResult) < 0 {
		return newError(ErrInvalid, "KeepKey, AttemptTimeout or KeepResult is negative")
	} else if job.AllowEmpty && len(job.After) == 0 {
		return newError(ErrInvalid, "AllowEmpty needs After")
	} else if job.KeepKey > 0 && job.Key == "" {
		return newError(ErrInvalid, "KeepKey needs a Key")
	}
	return cmp.Or(
		checkUnit("NewJob.KeepKey", job.KeepKey), checkUnit("NewJob.AttemptTimeout", job.AttemptTimeout),
		checkUnit("NewJob.KeepResult", job.KeepResult),
	)
}
