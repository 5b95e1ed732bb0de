package conclave

// The groups of a queue are often its tenants, and one tenant's trouble must not reach the others. When Acme's
// server is down, Acme's group can be paused while the rest of the queue runs, and Bolt's larger plan can have a
// higher rate. The cluster enforces all of that, so these calls only change and read its state.

import (
	"context"
	"iter"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// groupsMax is the cluster's limit for the groups in one response.
const groupsMax = 1000

// PauseGroup keeps a group from starting jobs until [Queue.ResumeGroup]. It still accepts puts, and its running
// jobs go on. The group need not have jobs. A pause needs space, so it can fail with [ErrQueueFull].
func (q Queue) PauseGroup(ctx context.Context, group string) error {
	return q.configureGroup(ctx, "PauseGroup", &pb.ConfigureGroupRequest{Group: group, Paused: new(true)})
}

// PauseGroupFor is like [Queue.PauseGroup], for a limited time. It never shortens a pause. Zero pauses nothing,
// and a negative time fails with [ErrInvalid].
func (q Queue) PauseGroupFor(ctx context.Context, group string, d time.Duration) error {
	if d < 0 {
		return newError(ErrInvalid, "the time of a pause is negative: %v", d)
	}
	q.scope.client.noteDelay("PauseGroupFor", d)
	request := &pb.ConfigureGroupRequest{Group: group, Paused: new(true), PauseMs: new(millis(d))}
	return q.configureGroup(ctx, "PauseGroupFor", request)
}

// ResumeGroup ends any pause of a group, including one from [SnoozeGroup].
func (q Queue) ResumeGroup(ctx context.Context, group string) error {
	return q.configureGroup(ctx, "ResumeGroup", &pb.ConfigureGroupRequest{Group: group, Paused: new(false)})
}

// LimitGroup gives a group its own rate or concurrency, in place of those of [QueueOptions].
// They also apply to jobs that already wait. What is nil is unchanged, and a RateMax or
// concurrency of 0 removes that limit. A period or burst is kept only while the group has its own RateMax.
// A limit needs space, so it can fail with [ErrQueueFull].
func (q Queue) LimitGroup(ctx context.Context, group string, rate *pb.GroupRate, concurrency *uint32) error {
	return q.configureGroup(ctx, "LimitGroup", &pb.ConfigureGroupRequest{Group: group, Rate: rate, Concurrency: concurrency})
}

func (q Queue) configureGroup(ctx context.Context, method string, request *pb.ConfigureGroupRequest) error {
	if err := q.rejectGuard(method); err != nil {
		return err
	} else if request.Group == "" {
		return errEmptyGroup()
	}
	request.Queue = q.name
	_, err := pb.NewQueueClient(q.scope.client.once()).ConfigureGroup(ctx, request)
	return err
}

// Group returns a group's counts and limits, and why it waits. It returns nil if the group has no jobs, no pause
// and no limits of its own.
func (q Queue) Group(ctx context.Context, group string) (*pb.GroupInfo, error) {
	if group == "" { // The cluster would list all groups.
		return nil, errEmptyGroup()
	}
	response, err := q.listGroups(ctx, &pb.ListGroupsRequest{Group: group})
	if len(response.GetGroups()) == 0 {
		return nil, err
	}
	return response.Groups[0], nil
}

// Groups returns the groups with the most waiting jobs, in that order. The limit is from 1 to 1,000. Only groups
// with jobs, a pause or limits of their own are listed, and a long list is not a snapshot.
func (q Queue) Groups(ctx context.Context, limit int) ([]*pb.GroupInfo, error) {
	return q.largestGroups(ctx, limit, &pb.ListGroupsRequest{})
}

// PausedGroups is like [Queue.Groups], for the groups that are paused.
func (q Queue) PausedGroups(ctx context.Context, limit int) ([]*pb.GroupInfo, error) {
	return q.largestGroups(ctx, limit, &pb.ListGroupsRequest{PausedOnly: true})
}

// AllGroups is like [Queue.Groups], but yields any number of groups, sorted by name. An error ends the sequence.
func (q Queue) AllGroups(ctx context.Context) iter.Seq2[*pb.GroupInfo, error] {
	return func(yield func(*pb.GroupInfo, error) bool) {
		for request := (&pb.ListGroupsRequest{}); ; {
			page, err := q.listGroups(ctx, request)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, group := range page.Groups {
				if request.After = group.Name; !yield(group, nil) {
					return
				}
			}
			if !page.More {
				return
			}
		}
	}
}

func (q Queue) largestGroups(ctx context.Context, limit int, request *pb.ListGroupsRequest) ([]*pb.GroupInfo, error) {
	if limit < 1 || limit > groupsMax {
		return nil, newError(ErrInvalid, "the limit must be from 1 to %d, not %d", groupsMax, limit)
	}
	request.Limit, request.ByBacklog = uint32(limit), true
	response, err := q.listGroups(ctx, request)
	return response.GetGroups(), err
}

func (q Queue) listGroups(ctx context.Context, request *pb.ListGroupsRequest) (*pb.ListGroupsResponse, error) {
	request.Queue = q.name
	return pb.NewQueueClient(q.scope.client.reading()).ListGroups(ctx, request)
}

func errEmptyGroup() error { return newError(ErrInvalid, "the group's name is empty") }
