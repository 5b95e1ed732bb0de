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
	// By the ID of the command: a grant, and a context.CancelFunc.
	grants, commands sync.Map
}

func main() {
	ttl := time.Duration(number(os.Getenv("DRIVER_TTL_MS"))) * time.Millisecond
	client, err := conclave.Connect(conclave.Config{Session: conclave.SessionOptions{TTL: ttl}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	d := &driver{client: client}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		ctx, abort := context.WithCancel(context.Background())
		d.commands.Store(words[0], abort)
		go d.reply(ctx, words[0], words[1], words[2:])
	}
}

func (d *driver) reply(ctx context.Context, id, verb string, arguments []string) {
	value, err := d.run(ctx, id, verb, arguments)
	var failure *conclave.Error
	switch {
	case err == nil:
		fmt.Println(id, "ok", value)
	case errors.Is(err, context.Canceled):
		fmt.Println(id, "error ABORTED")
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
	case "work":
		return "", d.client.Queue(name).Work(ctx, func(ctx context.Context, job *conclave.Job) error {
			time.Sleep(time.Duration(number(arguments[2])) * time.Millisecond)
			for _, gate := range arguments[3:] {
				if _, err := d.client.Counter(gate).Wait(ctx, 1); err != nil {
					return err
				}
			}
			job.Then(conclave.NewJob{Queue: arguments[1], Body: append(job.Body, " go"...)})
			return nil
		}, conclave.Concurrency(8))
	case "abort":
		abort, _ := d.commands.Load(name)
		abort.(context.CancelFunc)()
		return "", nil
	}
	return nil, fmt.Errorf("unknown command %q", verb)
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

func number(text string) uint64 {
	value, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	return value
}
