package conclave

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"google.golang.org/grpc/codes"

	pb "conclave.example/conclave/conclavepb"
)

// callJobsMax is the cluster's limit for the jobs of one call.
const callJobsMax = 1000

// Condition selects jobs. All conditions of a search must hold. An empty text fails with [ErrInvalid],
// so that an unset variable does not select other jobs too. So does a condition that is given twice.
type Condition func(*pb.FindJobsRequest) error

// BodyContains selects jobs whose body contains text, ignoring ASCII case, literally or with JSON's
// escapes.
func BodyContains(text string) Condition {
	return func(search *pb.FindJobsRequest) error {
		body := string(search.Body)
		err := setOnce("BodyContains", &body, text)
		search.Body = []byte(body)
		return err
	}
}

// ErrorContains is like [BodyContains], for the error of the last failed attempt.
func ErrorContains(text string) Condition {
	return func(search *pb.FindJobsRequest) error { return setOnce("ErrorContains", &search.Error, text) }
}

// HasHeader selects jobs that have this header with exactly this value, which may be empty. A search
// may have one for each name.
func HasHeader(name, value string) Condition {
	return func(search *pb.FindJobsRequest) error {
		if _, isSet := search.Headers[name]; isSet || name == "" {
			return newError(ErrInvalid, "the name %q in HasHeader is empty or given twice", name)
		}
		search.Headers[name] = value
		return nil
	}
}

// InGroup selects the jobs with this [NewJob.Group].
func InGroup(group string) Condition {
	return func(search *pb.FindJobsRequest) error { return setOnce("InGroup", &search.Group, group) }
}

// InBatch selects the jobs with this [NewJob.Batch].
func InBatch(batch string) Condition {
	return func(search *pb.FindJobsRequest) error { return setOnce("InBatch", &search.Batch, batch) }
}

// HasKey selects the jobs with this [NewJob.Key].
func HasKey(key string) Condition {
	return func(search *pb.FindJobsRequest) error { return setOnce("HasKey", &search.Key, key) }
}

// DeadOnly selects dead jobs.
func DeadOnly() Condition {
	return func(search *pb.FindJobsRequest) error {
		search.DeadOnly = true
		return nil
	}
}

func setOnce(condition string, field *string, value string) error {
	if value == "" || *field != "" {
		return newError(ErrInvalid, "%s is empty or given twice", condition)
	}
	*field = value
	return nil
}

// Matches has the numbers of the jobs that were to be cancelled or redriven, in ascending order.
type Matches struct {
	Changed []uint64
	// Skipped jobs have changed since the search, or are dead and another job has their key.
	Skipped []uint64
}

// Find yields the jobs that meet all conditions, oldest first. That includes jobs that are done and
// keep their key, but no job that is enqueued after the search has begun. An error ends the sequence.
func (q Queue) Find(ctx context.Context, conditions ...Condition) iter.Seq2[*pb.JobInfo, error] {
	return func(yield func(*pb.JobInfo, error) bool) {
		search, err := q.search(conditions)
		if err == nil {
			err = q.scan(ctx, search, func(job *pb.JobInfo) bool { return yield(job, nil) })
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// CancelMatching cancels the unfinished jobs that meet all conditions, of which it needs at least one.
// It cancels a job before those that hold it back, so that it does not start; docs/reference/guarantees.md
// has the exceptions. It is atomic only for up to 1,000 jobs: with an error it returns what it has done
// so far, and another call cancels the rest.
//
// Until all members run 0.1.4, more jobs than that may fail with [ErrUpgradeUnfinished], and [DeadOnly]
// spares a job that was redriven since the search only if it is claimed.
func (q Queue) CancelMatching(ctx context.Context, conditions ...Condition) (Matches, error) {
	search, err := q.searchToChange("CancelMatching", conditions)
	if err != nil {
		return Matches{}, err
	}
	numbers, err := q.unfinished(ctx, search)
	if err == nil && len(numbers) > callJobsMax {
		err = q.sortByRank(ctx, numbers)
	}
	if err != nil {
		return Matches{}, err
	}
	stub := pb.NewQueueClient(q.scope.client.once())
	remove := stub.Cancel
	if search.DeadOnly {
		remove = stub.Delete // An old member ignores the flag, and would cancel a redriven job that runs.
	}
	return changeAll(numbers, func(part []uint64) ([]uint64, error) {
		response, err := remove(ctx, &pb.DeleteJobsRequest{Numbers: part, DeadOnly: search.DeadOnly})
		return response.GetNumbers(), err
	})
}

// RedriveMatching requeues the dead jobs that meet all conditions, oldest first and as if they had never
// been attempted. It needs at least one condition; [DeadOnly] selects all. A job whose key another job
// has stays dead, and is in [Matches.Skipped]. So is one that is no longer dead, once all members run
// 0.1.4. With an error it returns what it has done so far.
func (q Queue) RedriveMatching(ctx context.Context, conditions ...Condition) (Matches, error) {
	search, err := q.searchToChange("RedriveMatching", conditions)
	if err != nil {
		return Matches{}, err
	}
	search.DeadOnly = true
	numbers, err := q.unfinished(ctx, search)
	if err != nil {
		return Matches{}, err
	}
	return changeAll(numbers, func(part []uint64) ([]uint64, error) {
		request := &pb.RescheduleJobsRequest{Numbers: part, DeadOnly: true}
		response, err := pb.NewQueueClient(q.scope.client.once()).Reschedule(ctx, request)
		return response.GetNumbers(), err
	})
}

func (q Queue) search(conditions []Condition) (*pb.FindJobsRequest, error) {
	search := &pb.FindJobsRequest{Queue: q.name, Headers: map[string]string{}}
	for _, condition := range conditions {
		if condition == nil {
			return nil, newError(ErrInvalid, "a condition is nil")
		} else if err := condition(search); err != nil {
			return nil, err
		}
	}
	return search, nil
}

func (q Queue) searchToChange(method string, conditions []Condition) (*pb.FindJobsRequest, error) {
	if err := q.rejectGuard(method); err != nil {
		return nil, err
	} else if len(conditions) == 0 {
		return nil, newError(ErrInvalid, "%s needs at least one condition", method)
	}
	return q.search(conditions)
}

// scan steps through a search until it is complete or visit returns false.
func (q Queue) scan(ctx context.Context, search *pb.FindJobsRequest, visit func(*pb.JobInfo) bool) error {
	for {
		step, err := pb.NewQueueClient(q.scope.client.reading()).Find(ctx, search)
		if err != nil {
			return err
		}
		for _, job := range step.Jobs {
			if hasLabels(job.Job, search) && !visit(job) {
				return nil
			}
		}
		if step.After == step.UpTo {
			return nil
		}
		search.After, search.UpTo = step.After, step.UpTo
	}
}

// hasLabels checks the group, batch and key, since a member before 0.1.4 drops them from a search.
func hasLabels(job *pb.Job, search *pb.FindJobsRequest) bool {
	fits := func(label, wanted string) bool { return wanted == "" || label == wanted }
	return fits(job.GetGroup(), search.Group) && fits(job.GetBatch(), search.Batch) && fits(job.GetKey(), search.Key)
}

// unfinished returns the numbers of all matches that are neither done nor cancelled, oldest first.
func (q Queue) unfinished(ctx context.Context, search *pb.FindJobsRequest) (numbers []uint64, err error) {
	search.BodyBytesMax = 1
	err = q.scan(ctx, search, func(job *pb.JobInfo) bool {
		if job.Status != pb.JobInfo_DONE && !job.Cancelled {
			numbers = append(numbers, job.Number)
		}
		return true
	})
	return numbers, err
}

// sortByRank puts each job before those that hold it back, since workers run between two calls.
func (q Queue) sortByRank(ctx context.Context, numbers []uint64) error {
	ranks := make(map[uint64]uint64, len(numbers))
	for part := range slices.Chunk(numbers, callJobsMax) {
		response, err := pb.NewQueueClient(q.scope.client.reading()).Rank(ctx, &pb.RankJobsRequest{Numbers: part})
		if failure, ok := errors.AsType[*Error](err); ok && failure.code == codes.Unimplemented && !failure.isUnrouted {
			return memberTooOld()
		} else if err != nil {
			return err
		}
		for i, rank := range response.Ranks {
			ranks[part[i]] = rank
		}
	}
	slices.SortStableFunc(numbers, func(a, b uint64) int { return cmp.Compare(ranks[a], ranks[b]) })
	return nil
}

// changeAll passes the jobs to change in order, one call's worth at a time, until that fails. change
// returns those that it has changed.
func changeAll(numbers []uint64, change func([]uint64) ([]uint64, error)) (matches Matches, err error) {
	for part := range slices.Chunk(numbers, callJobsMax) {
		var changed []uint64
		if changed, err = change(part); err != nil {
			break
		}
		matches.Changed = append(matches.Changed, changed...)
		for _, number := range part {
			if !slices.Contains(changed, number) {
				matches.Skipped = append(matches.Skipped, number)
			}
		}
	}
	if failure, ok := errors.AsType[*Error](err); ok && len(matches.Changed) > 0 {
		failure.MayHaveApplied = true
	}
	slices.Sort(matches.Changed)
	slices.Sort(matches.Skipped)
	return matches, err
}
