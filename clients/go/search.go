package conclave

import (
	"context"
	"iter"
	"path"
	"slices"

	pb "conclave.example/conclave/conclavepb"
)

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

// Finished makes [Queue.Find] search the done and cancelled jobs that [NewJob.KeepResult] retains, the last to
// finish first. They have only the first 100 bytes of their bodies, which may end inside a character.
//
// Other conditions than [BodyContains], [InGroup] and [HasKey] fail with [ErrInvalid], and so does a cancel or
// redrive.
func Finished() Condition {
	return func(search *pb.FindJobsRequest) error {
		search.Finished = true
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
// With [Finished], it yields the retained jobs instead.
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
// It may take any time, but fails with [ErrUnavailable] if its member is lost or falls silent. See
// [MayHaveApplied] for whether more jobs than those returned may have changed.
func (q Queue) CancelMatching(ctx context.Context, conditions ...Condition) (Matches, error) {
	return q.changeMatching(ctx, pb.Queue_CancelMatching_FullMethodName, conditions)
}

// RedriveMatching requeues the dead jobs that meet all conditions, oldest first and as if they had never
// been attempted. It needs at least one condition; [DeadOnly] selects all. A job whose key another job
// has stays dead, and is in [Matches.Skipped]. So is one that is no longer dead. It fails like
// [Queue.CancelMatching].
func (q Queue) RedriveMatching(ctx context.Context, conditions ...Condition) (Matches, error) {
	return q.changeMatching(ctx, pb.Queue_RedriveMatching_FullMethodName, conditions)
}

func (q Queue) changeMatching(ctx context.Context, method string, conditions []Condition) (matches Matches, err error) {
	search, err := q.searchToChange(path.Base(method), conditions)
	if err != nil {
		return matches, err
	}
	conn, step := q.scope.client.once(), &pb.ChangeMatchingResponse{}
	conn.onResponse = func() (isLast bool) {
		matches.Changed = append(matches.Changed, step.Numbers...)
		matches.Skipped = append(matches.Skipped, step.Skipped...)
		return step.Done
	}
	err = conn.Invoke(ctx, method, &pb.ChangeMatchingRequest{Search: search}, step)
	slices.Sort(matches.Changed)
	slices.Sort(matches.Skipped)
	return matches, err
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
			if !visit(job) {
				return nil
			}
		}
		if !advance(search, step) {
			return nil
		}
	}
}

// advance moves a search past a step, and reports whether another must follow.
func advance(search *pb.FindJobsRequest, step *pb.FindJobsResponse) bool {
	if search.Finished {
		search.Cursor = step.Cursor
		return step.Cursor != ""
	}
	search.After, search.UpTo = step.After, step.UpTo
	return step.After != step.UpTo
}
