package conclave

import (
	"context"
	"slices"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// drainMax is how long after its start a job may delay a suspect.
	drainMax = time.Minute
	// aloneMax limits an isolation, since a suspect may hang, or wait for another job.
	aloneMax = 10 * time.Minute
	// A worker isolates attempts that are not the last for earlyMax, and then not for earlyPause. An
	// outage makes every job a suspect, and one at a time they could take hours.
	earlyMax, earlyPause = 2 * time.Minute, 20 * time.Minute
)

// isolation runs a job by itself if it may be what crashes its workers. A crash costs each job of the
// process an attempt, and they all return together. Only the goroutine that takes jobs uses it.
type isolation struct {
	worker   *worker
	earlyEnd time.Time
	// recent has the jobs that may still delay a suspect, and awaited those that delay the next take.
	recent, awaited []holdup
	// followsSuspect: the next job is probably a suspect too.
	followsSuspect bool
}

// holdup is a started job that others wait for until it is settled, or until end.
type holdup struct {
	settled <-chan struct{}
	end     time.Time
}

func (h holdup) isOver(now time.Time) bool {
	select {
	case <-h.settled:
		return true
	default:
		return !now.Before(h.end)
	}
}

// awaitTurn waits until the worker may take jobs. It returns false if the worker is stopped.
func (i *isolation) awaitTurn() bool {
	for _, it := range i.awaited {
		select {
		case <-it.settled:
		case <-time.After(time.Until(it.end)):
		case <-i.worker.stopped.Done():
		}
	}
	i.awaited = nil
	return i.worker.stopped.Err() == nil
}

// limit returns how many jobs the next take may claim.
func (i *isolation) limit() int {
	if i.followsSuspect {
		return 1
	}
	return takeMax
}

// admit returns the jobs of a take that may start, and gives back the others.
func (i *isolation) admit(jobs []*Job) []*Job {
	if len(jobs) == 0 {
		return nil
	}
	now := time.Now()
	i.forget(now)
	for index, job := range jobs {
		if end := i.endFor(job, now); end.After(now) {
			return i.isolate(jobs, index, end)
		}
	}
	i.followsSuspect = false
	i.track(now, jobs...)
	return jobs
}

// track notes jobs that are about to start.
func (i *isolation) track(now time.Time, jobs ...*Job) {
	for _, job := range jobs {
		job.settled = make(chan struct{})
		i.recent = append(i.recent, holdup{job.settled, now.Add(drainMax)})
	}
}

// forget drops the jobs that delay no suspect any more.
func (i *isolation) forget(now time.Time) {
	i.recent = slices.DeleteFunc(i.recent, func(it holdup) bool { return it.isOver(now) })
}

// endFor returns until when the job may run by itself.
func (i *isolation) endFor(job *Job, now time.Time) time.Time {
	switch {
	case !job.isSuspect:
		return now
	case job.isLastAttempt:
		return now.Add(aloneMax)
	case now.Sub(i.earlyEnd) >= earlyPause:
		i.earlyEnd = now.Add(earlyMax)
	}
	return i.earlyEnd
}

// isolate returns the suspect at index if it may start. Otherwise it delays the next take until it could.
func (i *isolation) isolate(jobs []*Job, index int, end time.Time) []*Job {
	w, suspect := i.worker, jobs[index]
	if len(i.recent) > 0 {
		// While the suspect waited here, a running job could cost it its last attempt.
		i.giveBack(jobs)
		for _, it := range i.recent {
			i.awaited = append(i.awaited, holdup{it.settled, slices.MinFunc([]time.Time{it.end, end}, time.Time.Compare)})
		}
		return nil
	}
	i.giveBack(slices.Delete(jobs, index, index+1))
	if w.mayStart(suspect) {
		w.log.Warn("conclave: a job runs by itself, since its previous worker was lost", "job", suspect.Number, "attempt", suspect.attempt)
	}
	i.track(time.Now(), suspect)
	i.awaited, i.followsSuspect = []holdup{{suspect.settled, end}}, true
	return []*Job{suspect}
}

// giveBack releases jobs of one take, and waits for the response. A stop waits for it as for that take.
func (i *isolation) giveBack(jobs []*Job) {
	if len(jobs) == 0 {
		return
	}
	finish := &pb.FinishJobsRequest{}
	for _, job := range jobs {
		finish.Releases = append(finish.Releases, job.claim)
	}
	if err := jobs[0].report(context.Background(), finish, featureBasic); err != nil {
		i.worker.log.Warn("conclave: cannot give back jobs; they may lose an attempt", "jobs", len(jobs), "error", err)
	}
	jobs[0].queue.scope.fixed.chores.add(-len(jobs))
}
