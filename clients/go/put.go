package conclave

import (
	"cmp"
	"context"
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
	// Group makes jobs start in the order of their enqueuing, by default one at a time; see
	// [Queue.SetOrdering].
	Group string
	// Key deduplicates: while a job with this key is unfinished, and for KeepKey after it is done,
	// its number is returned and nothing is enqueued.
	Key     string
	KeepKey time.Duration
	// AttemptTimeout fails an attempt that takes longer. The default is the queue's.
	AttemptTimeout time.Duration
	// KeepResult retains the finished job for [Queue.Result]. The default is the queue's.
	KeepResult time.Duration
	// Batch adds the job to a batch, which may span queues. Not with Key, and not in a schedule.
	Batch string
	// After holds the job until each of these batches, at most 16, has no unfinished job. An empty
	// batch is finished, so enqueue this job last or in the same call. If jobs could wait for each
	// other, the call fails with [ErrDependencyCycle]. Not with Group, and not in a schedule.
	After []string
	// Replace gives the job that has this Key the new body, headers, delay and options, and starts
	// its attempts anew. It keeps its number, group and priority. If it is claimed, it runs again
	// however that claim ends. If it dies, it keeps its key until the next Replace. Not with After.
	Replace bool
	// Attempts limits the job's attempts. The default is the queue's.
	Attempts uint32
	// EvenIfFailed lets dead jobs of the batches in After count as finished; [Job.Awaited] tells how
	// many died.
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
	if len(jobs) == 0 {
		return nil, nil
	}
	return q.scope.client.middleware.Load().put(ctx, q, jobs)
}

func (q Queue) put(ctx context.Context, jobs []NewJob) ([]uint64, error) {
	messages, err := q.messages(jobs...)
	if err != nil {
		return nil, err
	}
	traced := traceOf(ctx).addTo(messages)
	if len(messages) == 1 && q.guard == nil && isMergeable(messages[0]) {
		// The request may outlive this call, after which the caller may reuse the body and headers.
		return q.putMerged(ctx, mergedJob{proto.CloneOf(messages[0]), traced})
	}
	response, err := execute(ctx, q.scope, func(r request) (*pb.PutJobsResponse, error) {
		return sendTraced(traced, messages, func(jobs []*pb.NewJob) (*pb.PutJobsResponse, error) {
			return sendPut(ctx, r, &pb.PutJobsRequest{Jobs: jobs, Guard: q.guard})
		})
	})
	return response.GetNumbers(), err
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
	s, err := q.scope.session(ctx)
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
	put.SessionId, put.Number = r.session.id, r.number
	return pb.NewQueueClient(r).Put(ctx, put)
}

func (q Queue) messages(jobs ...NewJob) (messages []*pb.NewJob, err error) {
	for _, job := range jobs {
		if min(job.KeepKey, job.AttemptTimeout, job.KeepResult) < 0 {
			return nil, newError(ErrInvalid, "KeepKey, AttemptTimeout or KeepResult is negative")
		}
		q.scope.client.checkDuration("NewJob.Delay", job.Delay)
		q.scope.client.checkDuration("NewJob.KeepKey", job.KeepKey)
		q.scope.client.checkDuration("NewJob.AttemptTimeout", job.AttemptTimeout)
		q.scope.client.checkDuration("NewJob.KeepResult", job.KeepResult)
		message := &pb.NewJob{
			Queue: cmp.Or(job.Queue, q.name), Body: job.Body, Headers: job.Headers, Priority: job.Priority,
			DelayMs: millis(job.Delay), Group: job.Group, Key: job.Key, KeyKeptMs: millis(job.KeepKey),
			AttemptTimeoutMs: millis(job.AttemptTimeout), ResultKeptMs: millis(job.KeepResult),
			Batch: job.Batch, After: job.After, Replace: job.Replace, AttemptsMax: job.Attempts,
			EvenIfFailed: job.EvenIfFailed,
		}
		if !job.Due.IsZero() {
			message.DueMs = uint64(max(job.Due.UnixMilli(), 1))
		}
		messages = append(messages, message)
	}
	return messages, nil
}
