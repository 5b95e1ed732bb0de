package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

// runJobs runs the commands that test the safe defaults of queues. arguments are those after the name.
func (d *driver) runJobs(ctx context.Context, verb, name string, arguments []string) (any, error) {
	queue := d.client.Queue(name)
	switch verb {
	case "result", "wait":
		ctx, cancel := context.WithTimeout(ctx, millis(arguments[1]))
		defer cancel()
		if verb == "wait" {
			return "", waitError(queue.Job(number(arguments[0])).Wait(ctx))
		}
		result, err := queue.Result(ctx, number(arguments[0]))
		return string(result), waitError(err)
	case "cancel-job":
		return queue.Cancel(ctx, number(arguments[0]))
	case "schedule":
		_, err := queue.Schedule(ctx, conclave.Schedule{Name: arguments[0], Every: time.Hour})
		return "", err
	case "unschedule":
		return "", queue.Unschedule(ctx, arguments[0])
	case "put-with":
		return putWith(ctx, queue, arguments[0], arguments[1:])
	case "within":
		return d.within(ctx, name, d.client.Queue(arguments[0]))
	case "drain-test":
		return "", drainTest(ctx, queue, slices.Contains(arguments, "allow"))
	case "damaged":
		task := conclave.NewTask[map[string]float64, struct{}]("damaged", name)
		return task.Enqueue(ctx, d.client, map[string]float64{"limit": math.Inf(1)})
	}
	return d.runOwners(ctx, verb, name, arguments)
}

// waitError gives the failure of a wait for a job its name in the protocol.
func waitError(err error) error {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return errors.New("WAIT_TIMEOUT")
	case errors.Is(err, conclave.ErrJobNotFound):
		return errors.New("NOT_FOUND")
	case errors.Is(err, conclave.ErrResultDropped):
		return explain(err)
	}
	return err
}

func putWith(ctx context.Context, queue conclave.Queue, body string, options []string) (any, error) {
	job := conclave.NewJob{Body: []byte(body)}
	for _, option := range options {
		name, value, hasValue := strings.Cut(option, "=")
		switch {
		case name == "after":
			job.After = append(job.After, value)
		case hasValue && value == "":
			return "unsupported", nil // An empty field stands for none.
		case name == "key":
			job.Key = value
		case name == "group":
			job.Group = value
		case name == "batch":
			job.Batch = value
		case name == "allow_empty":
			job.AllowEmpty = true
		case name == "replace":
			job.Replace = true
		}
	}
	receipts, err := queue.Submit(ctx, job)
	if err != nil {
		return nil, err
	} else if receipts[0].IsDuplicate {
		return fmt.Sprint(receipts[0].Number, " duplicate"), nil
	}
	return fmt.Sprint(receipts[0].Number, " new"), nil
}

func (d *driver) within(ctx context.Context, name string, queue conclave.Queue) (any, error) {
	var verdict string
	var recorded error
	err := d.client.WithLock(ctx, name, func(ctx context.Context, lock *conclave.Lock) error {
		d.count(ctx, name+"-entered")
		<-ctx.Done()
		time.Sleep(500 * time.Millisecond)
		var loss *conclave.Error
		_, err := queue.Put(ctx, conclave.NewJob{Body: []byte("stale")})
		if verdict = "applied"; errors.As(context.Cause(lock.Context()), &loss) && errors.Is(err, loss.Reason) {
			verdict = "refused"
		}
		_, recorded = queue.Put(conclave.DespiteLoss(ctx), conclave.NewJob{Body: []byte("recorded")})
		return nil
	})
	if verdict == "" {
		return nil, err
	}
	return verdict, recorded
}

func drainTest(ctx context.Context, queue conclave.Queue, isAllowed bool) error {
	var options []conclavetest.DrainOption
	if isAllowed {
		options = append(options, conclavetest.AllowRealCluster())
	}
	_, err := conclavetest.Drain(ctx, queue, func(context.Context, *conclave.Job) error { return nil }, options...)
	if errors.Is(err, conclavetest.ErrRealCluster) {
		return errors.New("REFUSED")
	}
	return err
}
