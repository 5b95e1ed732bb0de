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
	worker              *worker
	lastStart, earlyEnd time.Time
	// resume, if set, delays the next take until it is closed, or until resumeBy.
	resume   <-chan struct{}
	resumeBy time.Time
	// followsSuspect: the next job is probably a suspect too.
	followsSuspect bool
}

// awaitTurn waits until the worker may take jobs. It returns false if the worker is stopped.
func (i *isolation) awaitTurn() bool {
	if i.resume != nil {
		select {
		case <-i.resume:
		case <-time.After(time.Until(i.resumeBy)):
		case <-i.worker.stopped.Done():
		}
		i.resume = nil
	}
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
	for index, job := range jobs {
		if end := i.endFor(job, now); end.After(now) {
			return i.isolate(jobs, index, end)
		}
	}
	i.lastStart, i.followsSuspect = now, false
	return jobs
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
	if drained := i.lastStart.Add(drainMax); w.unsettled.add(0) > 0 && time.Now().Before(drained) {
		// While the suspect waited here, a running job could cost it its last attempt.
		i.giveBack(jobs)
		i.resume, i.resumeBy = w.unsettled.zero(), slices.MinFunc([]time.Time{drained, end}, time.Time.Compare)
		return nil
	}
	i.giveBack(slices.Delete(jobs, index, index+1))
	if w.mayStart(suspect) {
		w.log.Warn("conclave: a job runs by itself, since its previous worker was lost", "job", suspect.Number, "attempt", suspect.attempt)
	}
	suspect.settled = make(chan struct{})
	i.resume, i.resumeBy = suspect.settled, end
	i.lastStart, i.followsSuspect = time.Now(), true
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
