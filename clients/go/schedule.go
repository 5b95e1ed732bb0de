package conclave

import (
	"cmp"
	"context"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// Schedule describes a job that the cluster enqueues repeatedly. Set either Cron or Every.
type Schedule struct {
	// Name is unique in the cluster. If another queue has it, the call fails with [ErrNameInUse].
	Name string
	// Job must not name another queue than the handle's, which could then not unschedule it.
	Job NewJob
	// Cron has five fields, or six with seconds first. Zone is its time zone, by default UTC.
	Cron, Zone string
	// Every is a fixed interval of at least 1 s.
	Every time.Duration
	// RunMissed enqueues a job for every missed run, not only for the latest.
	RunMissed bool
}

// Schedule creates or replaces a schedule, and returns up to three of its next run times. An
// unchanged rule keeps its run times, so every instance of a program may call it at start.
func (q Queue) Schedule(ctx context.Context, schedule Schedule) ([]time.Time, error) {
	if err := cmp.Or(q.rejectGuard("Schedule"), checkUnit("Schedule.Every", schedule.Every)); err != nil {
		return nil, err
	} else if other := schedule.Job.Queue; other != "" && other != q.name {
		return nil, newError(ErrInvalid, "a schedule belongs to the queue of its job; call Schedule and Unschedule on client.Queue(%q)", other)
	}
	jobs, err := q.messages(schedule.Job)
	if err != nil {
		return nil, err
	}
	response, err := pb.NewQueueClient(q.scope.client.idempotent()).Schedule(ctx, &pb.ScheduleJobRequest{
		Name: schedule.Name, Job: jobs[0], Cron: schedule.Cron, Zone: schedule.Zone,
		EveryMs: millis(schedule.Every), RunMissed: schedule.RunMissed,
	})
	var next []time.Time
	for _, ms := range response.GetNextMs() {
		next = append(next, time.UnixMilli(int64(ms)))
	}
	return next, err
}

// Unschedule deletes the queue's schedule with this name, and spares one of another queue. The jobs that it
// enqueued remain. It needs servers of 0.2.0, and otherwise fails with [ErrUpgradeUnfinished].
func (q Queue) Unschedule(ctx context.Context, name string) error {
	conn := q.scope.client.idempotent()
	if err := q.rejectGuard("Unschedule"); err != nil {
		return err
	} else if q.name == "" { // That would stand for any queue.
		return errEmptyQueue()
	} else if err := require020(ctx, conn, "Unschedule"); err != nil {
		return err
	}
	_, err := pb.NewQueueClient(conn).Unschedule(ctx, &pb.UnscheduleJobRequest{Name: name, Queue: q.name})
	return err
}
