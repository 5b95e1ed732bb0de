package conclave

// A handler that finds it too early for its job snoozes it, which uses no attempt. If a customer's server answers
// "429, Retry-After: 60", that holds for all of the customer's jobs, so the handler snoozes the group. Only the
// group's snooze needs write permission. A job must not stay claimed for lack of it, so if the
// cluster rejects that snooze, the job alone is snoozed for the same time.

import (
	"errors"
	"fmt"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// The cluster's range for the snooze of a group.
const (
	groupSnoozeMin = time.Second
	groupSnoozeMax = 24 * time.Hour
)

// Snooze returns an error with which a handler has its job run again after delay, without using an
// attempt. A negative delay counts as 1 ms. A delay of zero is not counted in [Job.Snoozes]. One above
// 20 years gives an [ErrInvalid] instead, which fails the attempt.
func Snooze(delay time.Duration) error {
	if err := checkDelay("Snooze", delay); err != nil {
		return err
	} else if delay < 0 {
		delay = time.Millisecond
	}
	return &verdict{error: fmt.Errorf("snoozed for %v", delay), delay: &delay, isSnoozed: true}
}

// SnoozeGroup returns an error with which a handler gives its job back without using an attempt, and pauses the
// job's group for delay. That is raised to one second, or cut to 24 hours. An ordered job keeps its place, and an
// unordered one goes behind the jobs that already wait. A delay above 20 years is rejected as by [Snooze].
//
// Only the job is snoozed if it has no group, if the cluster has no space for the pause, or if the user has lost write
// permission for the queue.
func SnoozeGroup(delay time.Duration) error {
	if err := checkDelay("SnoozeGroup", delay); err != nil {
		return err
	}
	v := &verdict{delay: &delay, isSnoozed: true, isForGroup: true}
	v.error = fmt.Errorf("snoozed with its group for %v", v.effectiveDelay())
	return v
}

// IsSnooze reports whether a handler's error snoozes its job or its group, which is not a failure.
func IsSnooze(err error) bool { return err != nil && verdictIn(err).isSnoozed }

// effectiveDelay needs a verdict that has a delay.
func (v *verdict) effectiveDelay() time.Duration {
	if v.isForGroup {
		return min(max(*v.delay, groupSnoozeMin), groupSnoozeMax)
	}
	return *v.delay
}

func (j *Job) snooze(delay time.Duration) error {
	snooze := &pb.JobSnooze{Claim: j.claim, DelayMs: millis(delay)}
	return j.reportUnfinished(&pb.FinishJobsRequest{Snoozes: []*pb.JobSnooze{snooze}})
}

func (j *Job) snoozeGroup(delay time.Duration) error {
	snooze := &pb.JobSnooze{Claim: j.claim, DelayMs: millis(delay), Group: true}
	err := j.reportUnfinished(&pb.FinishJobsRequest{Snoozes: []*pb.JobSnooze{snooze}})
	if !errors.Is(err, ErrPermissionDenied) {
		return err
	}
	client := j.queue.scope.client
	client.groupSnoozeWarning.Do(func() {
		client.config.Logger.Warn("conclave: cannot snooze a group; only its job is snoozed", "queue", j.Queue(), "error", err)
	})
	return j.snooze(delay)
}
