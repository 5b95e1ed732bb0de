package conclave

import (
	"testing"
	"time"
)

func TestOnlyLastAttemptsAreIsolatedWithoutAPause(t *testing.T) {
	var i isolation
	start, early, last := time.Now(), &Job{isSuspect: true}, &Job{isSuspect: true, isLastAttempt: true}
	for _, it := range []struct {
		job         *Job
		minute, end time.Duration
	}{{last, 0, 10}, {early, 1, 3}, {early, 2, 3}, {early, 22, 3}, {last, 22, 32}, {early, 23, 25}} {
		if end := i.endFor(it.job, start.Add(it.minute*time.Minute)).Sub(start); end != it.end*time.Minute {
			t.Errorf("an isolation from minute %d ends at %v, want minute %d", it.minute, end, it.end)
		}
	}
}

func TestOnlyAYoungJobThatStillRunsDelaysASuspect(t *testing.T) {
	var i isolation
	now, long, short := time.Now(), &Job{}, &Job{}
	i.track(now.Add(-drainMax), long)
	i.track(now, short)
	if i.forget(now); len(i.recent) != 1 {
		t.Errorf("%d jobs delay a suspect, want only the young one", len(i.recent))
	}
	close(short.settled)
	if i.forget(now); len(i.recent) != 0 {
		t.Error("a job that has ended delays a suspect")
	}
}
