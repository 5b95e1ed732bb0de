package conclave

// Job numbers are unique in the cluster, so a request with a bare number reaches every queue: a route that cancels
// the export whose number is in its URL could cancel an invoice. A JobRef therefore looks the job up first, and
// treats one of another queue as gone. There is no race, since a job never changes its queue.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// JobState tells where a job is in its life. Later releases may add states.
type JobState string

// The states of a job.
const (
	JobReady   JobState = "ready"
	JobDelayed JobState = "delayed"
	// JobBlocked means that the job is due, but waits for its group, which may be paused, or for a batch.
	JobBlocked JobState = "blocked"
	// JobClaimed means that a worker has the job.
	JobClaimed JobState = "claimed"
	// JobRetrying means that an attempt has failed, and the job waits for the next.
	JobRetrying  JobState = "retrying"
	JobDead      JobState = "dead"
	JobDone      JobState = "done"
	JobCancelled JobState = "cancelled"
	// JobUnknown is a state of a newer cluster.
	JobUnknown JobState = "unknown"
)

var jobStates = map[pb.JobInfo_Status]JobState{
	pb.JobInfo_READY: JobReady, pb.JobInfo_DELAYED: JobDelayed, pb.JobInfo_BLOCKED: JobBlocked, pb.JobInfo_CLAIMED: JobClaimed,
	pb.JobInfo_RETRYING: JobRetrying, pb.JobInfo_DEAD: JobDead, pb.JobInfo_DONE: JobDone,
}

// JobStatus describes a job at one moment. What the cluster does not send is zero.
type JobStatus struct {
	Number uint64
	Status JobState
	// Attempts counts the job's claims, without those that were given back. Snoozes is as in [Job].
	Attempts, Snoozes uint32
	// Error is that of the last failed attempt.
	Error      string
	Group, Key string
	// Progress is the last saved value of [Job.SetProgress], or nil. A job that is done or cancelled has none.
	Progress json.RawMessage
	// The times are by the cluster's clock. StartedAt is that of the latest attempt, and FinishedAt tells when
	// the job became done, cancelled or dead.
	EnqueuedAt, StartedAt, FinishedAt time.Time
	// GroupInfo is set for a waiting job while its group is paused or at its rate.
	GroupInfo *pb.GroupInfo

	_ struct{} // Literals must name their fields, so that more can be added.
}

// JobRef is a handle to one job of a queue. To it, a job of another queue is gone, and so is one that the user
// may not read. Tenants that share a queue need a check of their own, for example of [JobStatus.Group].
type JobRef struct {
	queue  Queue
	number uint64
}

// Job returns a handle to the job with this number. It makes no call.
func (q Queue) Job(number uint64) JobRef { return JobRef{queue: q, number: number} }

// Number returns the job's number.
func (r JobRef) Number() uint64 { return r.number }

// Status returns the job's current status, or nil if the job is gone. A job that is done or cancelled is gone
// at once, unless it has [NewJob.KeepResult], as tasks do, or is done and has [NewJob.KeepKey].
func (r JobRef) Status(ctx context.Context) (*JobStatus, error) {
	job, err := r.lookUp(ctx, 1)
	if job == nil {
		return nil, err
	}
	return statusOf(job), nil
}

// Cancel deletes the job, which ends the context of its handler. It reports whether the job was unfinished, and so
// returns false if it is gone. A job that is done keeps its key and its result.
func (r JobRef) Cancel(ctx context.Context) (bool, error) {
	if err := cmp.Or(r.queue.rejectGuard("Cancel"), checkBlocks(ctx)); err != nil {
		return false, err
	} else if job, err := r.lookUp(ctx, 1); job == nil {
		return false, err
	}
	request := &pb.DeleteJobsRequest{Numbers: []uint64{r.number}}
	response, err := pb.NewQueueClient(r.queue.scope.client.once()).Cancel(ctx, request)
	return len(response.GetNumbers()) > 0, err
}

// lookUp returns the job with the start of its body, or nil if it is gone.
func (r JobRef) lookUp(ctx context.Context, bodyBytes uint32) (*pb.JobInfo, error) {
	if r.queue.name == "" {
		return nil, errEmptyQueue()
	} else if r.number == 0 { // The cluster would list jobs.
		return nil, nil
	}
	request := &pb.ShowJobsRequest{Number: r.number, BodyBytesMax: bodyBytes}
	response, err := pb.NewQueueClient(r.queue.scope.client.reading()).Show(ctx, request)
	if isDeniedByCluster(err) {
		return nil, nil
	} else if err != nil || len(response.Jobs) == 0 || response.Jobs[0].Job.GetQueue() != r.queue.name {
		return nil, err
	}
	return response.Jobs[0], nil
}

// isDeniedByCluster excludes a proxy's status 403, which says nothing about the job.
func isDeniedByCluster(err error) bool {
	failure, ok := errors.AsType[*Error](err)
	return ok && failure.Reason == ErrPermissionDenied && failure.httpCode == 0
}

func statusOf(job *pb.JobInfo) *JobStatus {
	return &JobStatus{
		Number: job.Number, Status: stateOf(job), Attempts: job.Attempts, Snoozes: job.Snoozes, Error: job.Error,
		Group: job.Job.GetGroup(), Key: job.Job.GetKey(), Progress: rawJSON(job.Progress), GroupInfo: job.GroupInfo,
		EnqueuedAt: timeOf(job.EnqueuedMs), StartedAt: timeOf(job.StartedMs), FinishedAt: timeOf(job.FinishedMs),
	}
}

func stateOf(job *pb.JobInfo) JobState {
	if job.Cancelled {
		return JobCancelled
	} else if state, isKnown := jobStates[job.Status]; isKnown {
		return state
	}
	return JobUnknown
}

// timeOf converts Unix milliseconds, where 0 means unset.
func timeOf(ms uint64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(ms))
}
