// Driver runs the conformance scenarios' commands; see docs/reference/clients.md for the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"conclave.example/conclave"
)

// grant is a lock or a leadership.
type grant struct {
	life    context.Context
	release func(context.Context) error
}

type driver struct {
	client *conclave.Client
	// By the ID of the command: a grant, and a *command.
	grants, commands sync.Map
	// pins has, by its start, the function that ends a transaction.
	pins sync.Map
}

type command struct {
	abort context.CancelFunc
	done  chan struct{}
	// forced ends at a worker's stop timeout.
	forced context.Context
	force  context.CancelFunc
}

// explained is an error whose response includes its text.
type explained struct{ error }

func (e explained) Unwrap() error { return e.error }

// wrapper is an error whose text lacks that of its cause.
type wrapper struct{ cause error }

func (w wrapper) Error() string { return "outer" }
func (w wrapper) Unwrap() error { return w.cause }

type garbled struct{}

func (garbled) Error() string { panic("the error has no text") }

func main() {
	ttl := millis(os.Getenv("DRIVER_TTL_MS"))
	client, err := conclave.Connect(conclave.Config{Session: conclave.SessionOptions{TTL: ttl}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	d := &driver{client: client}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		ctx, abort := context.WithCancel(context.Background())
		forced, force := context.WithCancel(context.Background())
		d.commands.Store(words[0], &command{abort, make(chan struct{}), forced, force})
		go d.reply(ctx, words[0], words[1], words[2:])
	}
}

func (d *driver) reply(ctx context.Context, id, verb string, arguments []string) {
	defer close(d.command(id).done)
	value, err := d.run(ctx, id, verb, arguments)
	var failure *conclave.Error
	switch {
	case err == nil:
		fmt.Println(id, "ok", value)
	case errors.Is(err, context.Canceled):
		fmt.Println(id, "error ABORTED")
	case errors.As(err, &failure) && errors.As(err, new(explained)):
		reason := failure.Reason
		if reason == conclave.ErrInterrupted || reason == conclave.ErrSessionExpired {
			reason = conclave.ErrUnavailable // No server responded before its deadline, or the session's.
		}
		fmt.Println(id, "error", string(reason), strings.Join(strings.Fields(err.Error()), " "))
	case errors.As(err, &failure):
		fmt.Println(id, "error", failure.Reason)
	default:
		fmt.Println(id, "error", err)
	}
}

func (d *driver) run(ctx context.Context, id, verb string, arguments []string) (any, error) {
	name := arguments[0]
	switch verb {
	case "lock":
		lock, err := d.client.Lock(ctx, name)
		if err != nil {
			return nil, err
		}
		d.grants.Store(id, grant{lock.Context(), lock.Unlock})
		return lock.Token(), nil
	case "campaign":
		leadership, err := d.client.Election(name).Campaign(ctx, nil)
		if err != nil {
			return nil, err
		}
		d.grants.Store(id, grant{leadership.Context(), leadership.Resign})
		return leadership.Token(), nil
	case "release":
		return "", d.grant(name).release(ctx)
	case "lost":
		<-d.grant(name).life.Done()
		fallthrough
	case "status":
		return describe(context.Cause(d.grant(name).life)), nil
	case "add":
		return d.client.Counter(name).Add(ctx, 1)
	case "put":
		queue := d.client.Queue(name)
		if len(arguments) == 4 {
			queue = queue.Guarded(conclave.Guard{Name: arguments[2], Token: number(arguments[3])})
		}
		return queue.Put(ctx, conclave.NewJob{Body: []byte(arguments[1])})
	case "cancel":
		return counts(d.client.Queue(name).CancelMatching(ctx, conclave.BodyContains(arguments[1])))
	case "redrive":
		return counts(d.client.Queue(name).RedriveMatching(ctx, conclave.BodyContains(arguments[1])))
	case "work":
		return "", d.client.Queue(name).Work(ctx, func(ctx context.Context, job *conclave.Job) error {
			time.Sleep(millis(arguments[2]))
			for _, gate := range arguments[3:] {
				if _, err := d.client.Counter(gate).Wait(ctx, 1); err != nil {
					return err
				}
			}
			job.Then(conclave.NewJob{Queue: arguments[1], Body: append(job.Body, " go"...)})
			return nil
		}, conclave.Concurrency(8))
	case "serve":
		return "", d.serve(ctx, d.command(id), name, int(number(arguments[1])))
	case "stop":
		worker := d.command(name)
		time.AfterFunc(millis(arguments[1]), worker.force)
		worker.abort()
		<-worker.done
		return "", nil
	case "try":
		return d.try(ctx, name, millis(arguments[1]))
	case "fill":
		job, err := d.client.Queue(name).Put(ctx, conclave.NewJob{Body: make([]byte, number(arguments[1]))})
		return job, explain(err)
	case "lead":
		return "", d.client.Election(name).Lead(ctx, nil, func(ctx context.Context, _ *conclave.Leadership) error {
			d.count(ctx, name)
			<-ctx.Done()
			return ctx.Err()
		})
	case "nest":
		return "", d.nest(ctx, name, arguments[1], d.client.Counter(arguments[2]))
	case "timestamps":
		return d.timestamps(ctx, number(name), number(arguments[1]))
	case "pin":
		return d.pin(ctx, name)
	case "check-pin":
		return "", d.client.SafePoint(name).Check(ctx, conclave.Timestamp(number(arguments[1])))
	case "unpin":
		return "", d.unpin(number(name))
	case "hold-at":
		return "", d.client.SafePoint(name).Hold(ctx, arguments[1], conclave.Timestamp(number(arguments[2])), millis(arguments[3]))
	case "unhold":
		return d.client.SafePoint(name).Release(ctx, arguments[1])
	case "advance":
		return d.client.SafePoint(name).Advance(ctx, millis(arguments[1]))
	case "abort":
		d.command(name).abort()
		return "", nil
	}
	return d.runJobs(ctx, verb, name, arguments[1:])
}

func (d *driver) serve(ctx context.Context, c *command, queue string, jobs int) error {
	return d.client.Queue(queue).Work(ctx, func(ctx context.Context, job *conclave.Job) error {
		switch verb, argument, _ := strings.Cut(string(job.Body), " "); verb {
		case "fail":
			return errors.New("the job failed")
		case "wrap":
			return wrapper{errors.New("inner")}
		case "garble":
			return garbled{}
		case "crash":
			panic("the job crashed")
		case "exit":
			time.Sleep(300 * time.Millisecond)
			os.Exit(1)
		case "hang":
			select {}
		case "linger":
			d.count(context.Background(), queue+"-started")
			<-ctx.Done()
			time.Sleep(millis(argument))
			d.count(context.Background(), queue+"-ended")
		case "lock":
			return d.client.WithLock(ctx, argument, func(ctx context.Context, _ *conclave.Lock) error {
				d.count(ctx, queue+"-locked")
				job.SetResult([]byte("done"))
				return nil
			})
		case "sleep":
			select {
			case <-time.After(millis(argument)):
			case <-ctx.Done():
				go d.count(context.Background(), queue+"-ended")
				return ctx.Err()
			}
		}
		job.SetResult([]byte("done"))
		return nil
	}, conclave.Concurrency(jobs), conclave.AbortOn(c.forced))
}

func (d *driver) try(ctx context.Context, name string, timeout time.Duration) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lock, err := d.client.TryLock(ctx, name)
	if errors.Is(err, conclave.ErrLockHeld) {
		return nil, err
	} else if err != nil {
		return nil, explain(err)
	}
	return lock.Token(), explain(lock.Unlock(ctx))
}

func (d *driver) nest(ctx context.Context, outer, inner string, arrived conclave.Counter) error {
	return d.client.WithLock(ctx, outer, func(ctx context.Context, _ *conclave.Lock) error {
		if _, err := arrived.Add(ctx, 1); err != nil {
			return err
		} else if _, err := arrived.Wait(ctx, 2); err != nil {
			return err
		}
		return d.client.WithLock(ctx, inner, func(context.Context, *conclave.Lock) error { return nil })
	})
}

// count adds 1 to a counter, and retries until ctx ends.
func (d *driver) count(ctx context.Context, name string) {
	for ctx.Err() == nil {
		if _, err := d.client.Counter(name).Add(ctx, 1); err == nil {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func counts(matches conclave.Matches, err error) (any, error) {
	return fmt.Sprint(len(matches.Changed), len(matches.Skipped)), err
}

func explain(err error) error {
	if err == nil {
		return nil
	}
	return explained{err}
}

func (d *driver) command(id string) *command {
	c, _ := d.commands.Load(id)
	return c.(*command)
}

func (d *driver) grant(id string) grant {
	held, _ := d.grants.Load(id)
	return held.(grant)
}

func describe(cause error) string {
	var loss *conclave.Error
	if !errors.As(cause, &loss) {
		return "HELD"
	} else if loss.Reason == conclave.ErrForced {
		return "FORCED " + loss.Message
	}
	return string(loss.Reason)
}

func millis(text string) time.Duration { return time.Duration(number(text)) * time.Millisecond }

func number(text string) uint64 {
	value, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	return value
}
