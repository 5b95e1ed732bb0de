package conclave

// Options depend on each other: Unordered excludes HaltOnDead, and a rate needs its period. Set one by one, they would
// leave a queue in a state that nobody has asked for. So one call sets them all, or none.

import (
	"cmp"
	"context"
	"math"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// QueueOptions has the changes for [Queue.Configure]. A field that is nil is unchanged, and 0 restores the default,
// which is no limit unless the field names another. Set a field with new, as in Attempts: new(3).
type QueueOptions struct {
	// Attempts is how often a job may run before it is dead; the default is 25.
	Attempts *int
	// Backoff is the wait after the first failure, by default 1 s. It doubles up to MaxBackoff, by default an hour.
	Backoff, MaxBackoff *time.Duration
	// JitterPercent shortens each backoff by up to this share.
	JitterPercent *int
	// AttemptTimeout and KeepResult are the defaults for those of [NewJob]. Without KeepResult, no job is kept.
	AttemptTimeout, KeepResult *time.Duration
	// MaxWaiting makes new jobs dead if they wait for that long, and KeepDead deletes jobs that long after they die.
	MaxWaiting, KeepDead *time.Duration
	// MaxJobs, by default 1,000,000, and MaxBytes limit the queue's size.
	MaxJobs, MaxBytes *int
	// Paused keeps jobs from starting.
	Paused *bool

	// Concurrency limits the jobs that run at a time, in all workers together.
	Concurrency *int
	// Rate limits the jobs that start in each RatePeriod, which is a second unless the same call sets it. Burst is
	// how many may start at once.
	Rate, Burst *int
	RatePeriod  *time.Duration
	// GroupRate, GroupBurst and GroupRatePeriod are the same for each group that has no rate from [Queue.LimitGroup].
	// Turning them on can fail with [ErrQueueFull].
	GroupRate, GroupBurst *int
	GroupRatePeriod       *time.Duration

	// Fair lets the groups take turns.
	Fair *bool
	// GroupConcurrency is how many of a group's new jobs may run at a time; the default is one.
	GroupConcurrency *int
	// HaltOnDead makes a dead job block its group until it is redriven, replaced or deleted. It applies to new jobs.
	// Until it is set, it is on unless the queue has Fair, a GroupRate or an option that excludes it: Unordered,
	// MaxWaiting, KeepDead or a GroupConcurrency above 1. That default spares scheduled jobs and those of a batch.
	HaltOnDead *bool
	// Unordered lets the groups of new jobs run in any order: a delayed, retrying or dead job blocks nothing, and
	// priorities apply within a group. A group's older, ordered jobs go before them only while they are ready.
	Unordered *bool

	_ struct{} // Literals must name their fields, so that more can be added.
}

// Configure atomically changes the options that are set. Conflicting ones fail with [ErrInvalid].
func (q Queue) Configure(ctx context.Context, options QueueOptions) error {
	request, err := options.request(q.name)
	if err = cmp.Or(q.rejectGuard("Configure"), err); err == nil {
		_, err = pb.NewQueueClient(q.scope.client.once()).SetPolicy(ctx, request)
	}
	return err
}

func (o QueueOptions) request(queue string) (*pb.SetQueuePolicyRequest, error) {
	var c converter
	request := &pb.SetQueuePolicyRequest{
		Queue: queue,
		Settings: &pb.QueueSettings{
			AttemptsMax: c.count("Attempts", o.Attempts), BackoffMs: c.millis("Backoff", o.Backoff),
			JobsMax: c.size("MaxJobs", o.MaxJobs), BytesMax: c.size("MaxBytes", o.MaxBytes), Paused: o.Paused,
			WaitingMsMax: c.millis("MaxWaiting", o.MaxWaiting), DeadMsMax: c.millis("KeepDead", o.KeepDead),
		},
		Policy: &pb.QueuePolicy{
			BackoffMsMax: c.millis("MaxBackoff", o.MaxBackoff), JitterPercent: c.count("JitterPercent", o.JitterPercent),
			AttemptTimeoutMs: c.millis("AttemptTimeout", o.AttemptTimeout), ResultKeptMs: c.millis("KeepResult", o.KeepResult),
			ConcurrencyMax: c.count("Concurrency", o.Concurrency), RateMax: c.count("Rate", o.Rate),
			RatePeriodMs: c.millis("RatePeriod", o.RatePeriod), BurstMax: c.count("Burst", o.Burst),
		},
		Ordering:  &pb.QueueOrdering{HaltOnDead: o.HaltOnDead, GroupConcurrency: c.count("GroupConcurrency", o.GroupConcurrency), Fair: o.Fair},
		Unordered: o.Unordered,
		GroupRate: &pb.GroupRate{
			RateMax: c.count("GroupRate", o.GroupRate), RatePeriodMs: c.millis("GroupRatePeriod", o.GroupRatePeriod),
			BurstMax: c.count("GroupBurst", o.GroupBurst),
		},
	}
	return request, c.err
}

// converter turns optional values into those of the schema, and keeps the first error.
type converter struct{ err error }

func (c *converter) size(option string, n *int) *uint64 {
	if n == nil {
		return nil
	} else if *n < 0 && c.err == nil {
		c.err = newError(ErrInvalid, "%s is negative", option)
	}
	return new(uint64(*n))
}

func (c *converter) count(option string, n *int) *uint32 {
	size := c.size(option, n)
	if size == nil {
		return nil
	} else if *size > math.MaxUint32 && c.err == nil {
		c.err = newError(ErrInvalid, "%s is too large", option)
	}
	return new(uint32(*size))
}

func (c *converter) millis(option string, d *time.Duration) *uint64 {
	if d == nil {
		return nil
	} else if *d < 0 && c.err == nil {
		c.err = newError(ErrInvalid, "%s is negative", option)
	}
	c.err = cmp.Or(c.err, checkUnit(option, *d))
	return new(millis(*d))
}
