package conclave

import (
	"context"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// Schedule describes a job that the cluster enqueues repeatedly. Set either Cron or Every.
type Schedule struct {
	// Name is unique in the cluster.
	Name string
	Job  NewJob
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
	if err := q.rejectGuard("Schedule"); err != nil {
		return nil, err
	}
	jobs, err := q.messages(schedule.Job)
	if err != nil {
		return nil, err
	}
	q.scope.client.checkDuration("Schedule.Every", schedule.Every)
	response, err := pb.NewQueueClient(q.scope.client.idempotent()).Schedule(ctx, &pb.ScheduleJobRequest{
		Name: schedule.Name, Job: jobs[0], Cron: schedule.Cron, Zone: schedule.Zone,
		EveryMs: millis(schedule.Every), RunMissed: schedule.RunMissed,
	})
	var next []time.Time
	for _, ms := range response.GetNextMs() {
		next = append(next, time.UnixMilli(int64(ms)))
	}
	return next, withUnitHint(err, "Schedule.Every", schedule.Every)
}

// Unschedule deletes a schedule. The jobs that it enqueued remain.
func (q Queue) Unschedule(ctx context.Context, name string) error {
	if err := q.rejectGuard("Unschedule"); err != nil {
		return err
	}
	_, err := pb.NewQueueClient(q.scope.client.idempotent()).Unschedule(ctx, &pb.UnscheduleJobRequest{Name: name})
	return err
}
