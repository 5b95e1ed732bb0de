package conclave_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"conclave.example/conclave"
)

// remote is a client behind a proxy, whose timeouts do not end during a test. Its queue gives a job
// one attempt, and direct is that queue without the proxy.
type remote struct {
	proxy         *proxy
	client        *conclave.Client
	log           *journal
	queue, direct conclave.Queue
}

func newRemote(t *testing.T, ctx context.Context, name string) remote {
	p, direct := startProxy(t), shared.Client(t).Queue(name)
	p.config.Session.TTL, p.config.Timeout = 10*testTimeout, 2*testTimeout
	client, log := logging(t, p.config)
	ok(t, direct.Configure(ctx, conclave.QueueOptions{Attempts: new(1)}))
	return remote{p, client, log, client.Queue(name), direct}
}

// stallTake starts a worker, and withholds the response that gives it a job.
func (r remote) stallTake(t *testing.T, ctx, working context.Context) (stop func() error) {
	stop = work(t, working, r.queue, func(context.Context, *conclave.Job) error { return errors.New("it has started") })
	eventually(t, func() bool { return must(r.direct.Info(ctx))(t).Waiting == 1 })
	r.proxy.isMute.Store(true)
	put(t, ctx, r.direct, "")
	eventually(t, func() bool { return must(r.direct.Info(ctx))(t).Claimed == 1 })
	return stop
}

// readyAfter calls end, and fails unless the queue's job is ready as soon as that returns.
func (r remote) readyAfter(ctx context.Context, end func() error) <-chan error {
	return spawn(func() error {
		if err := end(); err != nil {
			return err
		} else if info, err := r.direct.Info(ctx); err != nil || info.Ready == 1 {
			return err
		}
		return errors.New("the job was not given back")
	})
}

func TestStoppedWorkerGivesBackTheJobsOfASlowTake(t *testing.T) {
	ctx, name := begin(t)
	r := newRemote(t, ctx, name)
	working, cancel := context.WithCancel(ctx)
	stop := r.stallTake(t, ctx, working)
	cancel()
	stopped := r.readyAfter(ctx, stop)
	time.Sleep(1500 * time.Millisecond) // Longer than other calls wait for their cleanup.
	r.proxy.cut()
	ok(t, receive(t, stopped))
}

func TestEveryCloseWaitsUntilTheJobsOfATakeAreGivenBack(t *testing.T) {
	ctx, name := begin(t)
	r := newRemote(t, ctx, name)
	r.stallTake(t, ctx, ctx)
	session := must(r.client.Session(ctx))(t)
	first, second := r.readyAfter(ctx, r.client.Close), r.readyAfter(ctx, r.client.Close)
	is(t, causeOf(t, session.Context()), conclave.ErrSessionClosed)
	r.proxy.cut()
	ok(t, receive(t, first))
	ok(t, receive(t, second))
}

func TestCloseReportsAHandlerThatHasReturned(t *testing.T) {
	ctx, name := begin(t)
	r := newRemote(t, ctx, name)
	number := put(t, ctx, r.direct, "")
	job := receive(t, step(t, ctx, r.queue, 1))
	session := must(r.client.Session(ctx))(t)
	r.proxy.disconnect()
	job.verdict <- errors.New("out of paper")
	eventually(t, func() bool { return r.log.count("out of paper") > 0 })
	closed := spawn(r.client.Close)
	receive(t, session.Context().Done())
	r.proxy.isDown.Store(false)
	ok(t, receive(t, closed))
	contains(t, errOf(r.direct.Result(ctx, number)), "JOB_DEAD: out of paper")
}

func TestIdleWorkerStopsAndClosesWithoutACluster(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL, p.config.Timeout = 10*testTimeout, 2*time.Second
	client, direct := connect(t, p.config), shared.Client(t).Queue(name)
	stop := work(t, ctx, client.Queue(name), func(context.Context, *conclave.Job) error { return nil })
	eventually(t, func() bool { return must(direct.Info(ctx))(t).Waiting == 1 })
	p.disconnect()
	ok(t, receive(t, spawn(stop)))
	is(t, receive(t, spawn(client.Close)), conclave.ErrUnavailable)
}
