package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

// served counts the calls of a method that a cluster has responded to, whatever their outcome.
func served(t *testing.T, cluster *conclavetest.Cluster, method string) (calls int) {
	t.Helper()
	response := must(http.Get("http://" + cluster.Config.Endpoints[0] + "/metrics"))(t)
	defer response.Body.Close()
	series := regexp.MustCompile(`conclave_requests_total\{method="` + method + `",.*\} (\d+)`)
	for _, match := range series.FindAllSubmatch(must(io.ReadAll(response.Body))(t), -1) {
		calls += must(strconv.Atoi(string(match[1])))(t)
	}
	return calls
}

// stalled is a session whose responses a proxy can withhold, so that its calls stay in flight.
type stalled struct {
	t       *testing.T
	ctx     context.Context
	name    string
	proxy   *proxy
	log     *journal
	session *conclave.Session
	// queue is in that session. direct is the same queue without the proxy.
	queue, direct conclave.Queue
}

func newStalled(t *testing.T) *stalled {
	ctx, name := begin(t)
	p := startProxy(t)
	p.greets.Store(true) // The client reconnects after a second without responses.
	p.config.Session.TTL = 10 * testTimeout
	client, log := logging(t, p.config)
	session := must(client.Session(ctx))(t)
	t.Cleanup(func() { p.isDown.Store(false); p.cut() })
	return &stalled{t, ctx, name, p, log, session, session.Queue(name), shared.Client(t).Queue(name)}
}

func (s *stalled) info() *pb.QueueInfo { return must(s.direct.Info(s.ctx))(s.t) }

// enqueuing is a Put in progress.
type enqueuing struct {
	number uint64
	done   <-chan error
}

func (s *stalled) put(ctx context.Context, job conclave.NewJob) *enqueuing {
	e := &enqueuing{}
	e.done = spawn(func() (err error) { e.number, err = s.queue.Put(ctx, job); return err })
	return e
}

// stallPuts leaves so many puts without a response that further ones gather.
func (s *stalled) stallPuts(ctx context.Context) (puts []*enqueuing) {
	s.proxy.isMute.Store(true)
	for i := range conclave.MergedCallsMax {
		puts = append(puts, s.put(ctx, conclave.NewJob{}))
		eventually(s.t, func() bool { return s.info().Ready == uint64(i+1) })
	}
	return puts
}

// gather starts a put for each job, and waits until all are unsent.
func (s *stalled) gather(ctx context.Context, jobs ...conclave.NewJob) (puts []*enqueuing) {
	want := conclave.UnsentPuts(s.session) + len(jobs)
	for _, job := range jobs {
		puts = append(puts, s.put(ctx, job))
	}
	eventually(s.t, func() bool { return conclave.UnsentPuts(s.session) == want })
	return puts
}

func indexedJobs(count int) (jobs []conclave.NewJob) {
	for i := range count {
		jobs = append(jobs, conclave.NewJob{Body: fmt.Append(nil, i)})
	}
	return jobs
}

// expectBodies checks that each put succeeds with the number of its own job.
func (s *stalled) expectBodies(puts []*enqueuing, jobs []conclave.NewJob) {
	s.t.Helper()
	stub := pb.NewQueueClient(shared.Client(s.t).Conn())
	for i, put := range puts {
		ok(s.t, receive(s.t, put.done))
		shown := must(stub.Show(s.ctx, &pb.ShowJobsRequest{Number: put.number}))(s.t)
		equal(s.t, string(shown.Jobs[0].Job.Body), string(jobs[i].Body))
	}
}

func TestConcurrentPutsAndAcksShareCommands(t *testing.T) {
	ctx, name := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	cluster.Config.Session.TTL = testTimeout
	q := cluster.Client(t).Queue(name)
	const producers, each, jobs = 64, 20, 64 * 20
	var bodies sync.Map
	var produced []<-chan error
	for producer := range producers {
		produced = append(produced, spawn(func() error {
			for i := range each {
				body := fmt.Sprint(producer, "/", i)
				number, err := q.Put(ctx, conclave.NewJob{Body: []byte(body)})
				if err != nil {
					return err
				}
				bodies.Store(number, body)
			}
			return nil
		}))
	}
	for _, done := range produced {
		ok(t, receive(t, done))
	}
	stop := work(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		if body, _ := bodies.LoadAndDelete(job.Number); body != string(job.Body) {
			t.Errorf("job %d has the body %q, but its put had %q", job.Number, job.Body, body)
		}
		return nil
	}, conclave.Concurrency(64))
	eventually(t, func() bool { return must(q.Info(ctx))(t).GetTotals().GetDone() == jobs })
	ok(t, stop())
	equal(t, must(q.Info(ctx))(t).Totals.Put, jobs)
	for _, method := range []string{"Queue/Put", "Queue/Take", "Queue/Finish"} {
		calls := served(t, cluster, method)
		t.Log(method, calls, "calls for", jobs, "jobs")
		equal(t, 0 < calls && calls < jobs/3, true)
	}
}

func TestKeyedGuardedAndOtherQueuesPutsAreNotHeldBack(t *testing.T) {
	s := newStalled(t)
	guard := must(s.session.Lock(s.ctx, s.name))(t).Guard()
	s.stallPuts(s.ctx)
	s.put(s.ctx, conclave.NewJob{Key: "key"})
	spawn(func() error { return errOf(s.queue.Guarded(guard).Put(s.ctx, conclave.NewJob{})) })
	s.put(s.ctx, conclave.NewJob{Queue: s.name + "-other"})
	other := shared.Client(t).Queue(s.name + "-other")
	eventually(t, func() bool {
		return s.info().Ready == conclave.MergedCallsMax+2 && must(other.Info(s.ctx))(t).Ready == 1
	})
	s.proxy.cut()
}

func TestOnlySmallPutsWithoutAGroupGather(t *testing.T) {
	s := newStalled(t)
	s.stallPuts(s.ctx)
	s.gather(s.ctx, conclave.NewJob{Body: make([]byte, 7900)})
	s.put(s.ctx, conclave.NewJob{Group: "group"})
	eventually(t, func() bool { return s.info().Ready == conclave.MergedCallsMax+1 })
	// This one cannot pass the mute proxy: it is too large for a channel, and so waits for the member's version.
	equal(t, conclave.IsMergeable(&pb.NewJob{Queue: s.name, Body: make([]byte, 8000)}), false)
	s.proxy.cut()
}

func TestFullQueueTakesTheMergedPutsThatFit(t *testing.T) {
	s := newStalled(t)
	const room = 3
	ok(t, s.direct.Configure(s.ctx, conclave.QueueOptions{MaxJobs: new(conclave.MergedCallsMax + room)}))
	s.stallPuts(s.ctx)
	puts := s.gather(s.ctx, indexedJobs(10)...)
	s.proxy.cut()
	accepted := 0
	for _, put := range puts {
		if err := receive(t, put.done); err == nil {
			accepted++
		} else {
			is(t, err, conclave.ErrQueueFull)
		}
	}
	equal(t, accepted, room)
	equal(t, s.info().Ready, conclave.MergedCallsMax+room)
}

func TestInvalidJobFailsOnlyItsOwnPut(t *testing.T) {
	s := newStalled(t)
	s.stallPuts(s.ctx)
	jobs := indexedJobs(5)
	puts := s.gather(s.ctx, jobs...)
	invalid := s.gather(s.ctx, conclave.NewJob{Delay: time.Second, Due: time.Now()})
	s.proxy.cut()
	is(t, receive(t, invalid[0].done), conclave.ErrInvalid)
	s.expectBodies(puts, jobs)
	equal(t, s.info().Ready, conclave.MergedCallsMax+5)
}

func TestCancellingDropsOnlyAnUnsentPut(t *testing.T) {
	s := newStalled(t)
	ahead, leaveAhead := context.WithCancel(s.ctx)
	early, leaveEarly := context.WithCancel(s.ctx)
	late, leaveLate := context.WithCancel(s.ctx)
	s.stallPuts(ahead)
	jobs, reused := indexedJobs(3), []byte("late")
	puts := s.gather(s.ctx, jobs...)
	unsent, sent := s.gather(early, conclave.NewJob{})[0], s.gather(late, conclave.NewJob{Body: reused})[0]

	leaveEarly()
	err := receive(t, unsent.done)
	is(t, err, context.Canceled)
	equal(t, conclave.MayHaveApplied(err), false)

	leaveAhead()
	eventually(t, func() bool { return conclave.UnsentPuts(s.session) == 0 })
	leaveLate()
	err = receive(t, sent.done)
	is(t, err, context.Canceled)
	equal(t, conclave.MayHaveApplied(err), true)
	clear(reused) // The race detector would notice if a retry read it.

	s.proxy.cut()
	s.expectBodies(puts, jobs)
	equal(t, s.info().Ready, conclave.MergedCallsMax+3+1)
}

func TestLostSessionFailsMergedPuts(t *testing.T) {
	s := newStalled(t)
	ahead, leaveAhead := context.WithCancel(s.ctx)
	s.stallPuts(ahead)
	sent := s.gather(s.ctx, indexedJobs(3)...)
	leaveAhead()
	eventually(t, func() bool { return conclave.UnsentPuts(s.session) == 0 })
	closed := spawn(func() error { return s.session.Close(s.ctx) })
	unknown := 0
	for _, put := range sent {
		err := receive(t, put.done)
		if is(t, err, conclave.ErrSessionLost); conclave.MayHaveApplied(err) {
			unknown++
		}
	}
	s.proxy.cut()
	ok(t, receive(t, closed))
	// The call may not have reached the member, but no caller may be told that in error.
	equal(t, s.info().Ready <= uint64(conclave.MergedCallsMax+unknown), true)
}

func TestLostSessionSendsNoUnsentPut(t *testing.T) {
	s := newStalled(t)
	s.stallPuts(s.ctx)
	unsent := s.gather(s.ctx, indexedJobs(3)...)
	closed := spawn(func() error { return s.session.Close(s.ctx) })
	for _, put := range unsent {
		err := receive(t, put.done)
		is(t, err, conclave.ErrSessionLost)
		equal(t, conclave.MayHaveApplied(err), false)
	}
	s.proxy.cut()
	ok(t, receive(t, closed))
	equal(t, s.info().Ready, conclave.MergedCallsMax)
}

func TestStaleClaimDoesNotAffectTheAcksMergedWithIt(t *testing.T) {
	s := newStalled(t)
	const merged = 4
	const count = conclave.MergedCallsMax + merged
	numbers := must(s.direct.PutAll(s.ctx, indexedJobs(count)...))(t)
	started, proceed := make(chan struct{}, count), map[uint64]chan struct{}{}
	for _, number := range numbers {
		proceed[number] = make(chan struct{})
	}
	stop := work(t, s.ctx, s.queue, func(_ context.Context, job *conclave.Job) error {
		started <- struct{}{}
		<-proceed[job.Number]
		return nil
	}, conclave.Concurrency(count))
	for range count {
		receive(t, started)
	}
	s.proxy.isMute.Store(true)
	for i, number := range numbers {
		close(proceed[number])
		sent := min(i+1, conclave.MergedCallsMax)
		eventually(t, func() bool { return int(s.info().Totals.Done) == sent && conclave.UnsentAcks(s.session) == i+1-sent })
	}
	equal(t, conclave.UnsentAcks(s.session), merged)
	stale := numbers[count-2]
	equal(t, must(s.direct.Cancel(s.ctx, stale))(t), true)
	s.proxy.cut()
	ok(t, stop())
	equal(t, s.info().Totals.Done, count-1)
	equal(t, s.log.count("cannot report"), 1)
	equal(t, s.log.count(fmt.Sprintf("the claim of job %d has ended", stale)), 1)
}

func TestWorkerSendsItsNextTakeBeforeItsAckIsConfirmed(t *testing.T) {
	s := newStalled(t)
	must(s.direct.PutAll(s.ctx, indexedJobs(3)...))(t)
	var mute sync.Once
	stop := work(t, s.ctx, s.queue, func(context.Context, *conclave.Job) error {
		mute.Do(func() { s.proxy.isMute.Store(true) })
		return nil
	})
	eventually(t, func() bool { info := s.info(); return info.Totals.Done == 1 && info.Claimed == 1 })
	s.proxy.cut()
	eventually(t, func() bool { return s.info().Totals.Done == 3 })
	ok(t, stop())
}

func TestStalledPutsDoNotHoldBackAnAck(t *testing.T) {
	s := newStalled(t)
	must(s.direct.Put(s.ctx, conclave.NewJob{}))(t)
	started, proceed := make(chan struct{}, 1), make(chan struct{})
	working, stop := context.WithCancel(s.ctx)
	work(t, working, s.queue, func(context.Context, *conclave.Job) error {
		started <- struct{}{}
		<-proceed
		return nil
	})
	receive(t, started)
	stop()
	s.stallPuts(s.ctx)
	s.gather(s.ctx, indexedJobs(3)...)
	close(proceed)
	eventually(t, func() bool { return s.info().Totals.Done == 1 })
	s.proxy.cut()
}

func TestMergedPutsThatAProxyRejectsTogetherApplyOnce(t *testing.T) {
	ctx, name := begin(t)
	q := behindNginx(t, "client_max_body_size 2k;").Queue(name)
	var puts []<-chan error
	for range 40 {
		puts = append(puts, spawn(func() error { return errOf(q.Put(ctx, conclave.NewJob{Body: make([]byte, 500)})) }))
	}
	var failures error
	for _, done := range puts {
		failures = errors.Join(failures, receive(t, done))
	}
	ok(t, failures)
	equal(t, must(q.Info(ctx))(t).Ready, 40)
}
