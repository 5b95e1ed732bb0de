package conclave_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

const runsAlone = "runs by itself"

// doom enqueues and claims jobs. lose ends their session, which costs each one of its attempts.
func doom(t *testing.T, ctx context.Context, name string, attempts uint32, bodies ...string) (lose func()) {
	client := shared.Client(t)
	q, session := client.Queue(name), must(client.NewSession(ctx, conclave.SessionOptions{TTL: testTimeout}))(t)
	ok(t, q.Configure(ctx, &pb.QueueSettings{BackoffMs: new(uint64(1)), AttemptsMax: &attempts}, nil))
	for _, body := range bodies {
		put(t, ctx, q, body)
	}
	take := &pb.TakeJobsRequest{Queue: name, SessionId: session.ID(), Max: uint32(len(bodies)), TimeoutMs: uint64(testTimeout.Milliseconds())}
	equal(t, len(must(pb.NewQueueClient(client.Conn()).Take(ctx, take))(t).Jobs), len(bodies))
	return func() { ok(t, session.Close(ctx)) }
}

// census counts a queue's jobs, and the takes that wait for one.
type census struct{ ready, claimed, takes int }

func censusOf(t *testing.T, ctx context.Context, q conclave.Queue) census {
	info := must(q.Info(ctx))(t)
	return census{int(info.Ready), int(info.Claimed), int(info.Waiting)}
}

func awaitCensus(t *testing.T, ctx context.Context, q conclave.Queue, want census) {
	t.Helper()
	eventually(t, func() bool { return censusOf(t, ctx, q) == want })
}

func TestSuspectWaitsInTheQueueAndThenRunsByItself(t *testing.T) {
	ctx, name := begin(t)
	client, log := logging(t, shared.Config)
	q, lose := client.Queue(name), doom(t, ctx, name, 2, "suspect")
	put(t, ctx, q, "earlier")
	jobs := step(t, ctx, q, 4)
	earlier := receive(t, jobs)
	awaitCensus(t, ctx, q, census{claimed: 2, takes: 1})
	lose()
	awaitCensus(t, ctx, q, census{ready: 1, claimed: 1})
	put(t, ctx, q, "later")
	put(t, ctx, q, "later")
	awaitCensus(t, ctx, q, census{ready: 3, claimed: 1})

	earlier.verdict <- nil
	suspect := receive(t, jobs)
	equal(t, string(suspect.Body), "suspect")
	equal(t, suspect.Attempt, 2)
	time.Sleep(100 * time.Millisecond) // For a take that must not happen.
	equal(t, censusOf(t, ctx, q), census{ready: 2, claimed: 1})

	suspect.verdict <- nil
	equal(t, receive(t, jobs).Attempt, 1)
	equal(t, receive(t, jobs).Attempt, 1)
	equal(t, log.count(runsAlone), 1)
}

func TestWorkerStopsWhileASuspectWaitsOrRuns(t *testing.T) {
	for _, body := range []string{"earlier", "suspect"} {
		t.Run(body, func(t *testing.T) {
			ctx, name := begin(t)
			q, contexts := shared.Client(t).Queue(name), make(chan context.Context, 3)
			lose := doom(t, ctx, name, 2, "suspect")
			if put(t, ctx, q, "earlier"); body == "suspect" {
				lose()
				awaitCensus(t, ctx, q, census{ready: 2})
			}
			stop := work(t, ctx, q, blocked(contexts), conclave.Concurrency(3), conclave.StopTimeout(0))
			receive(t, contexts)
			lose()
			awaitCensus(t, ctx, q, census{ready: 1, claimed: 1})
			ok(t, receive(t, spawn(stop)))
			awaitCensus(t, ctx, q, census{ready: 2})
			equal(t, len(contexts), 0)
			equal(t, receive(t, step(t, ctx, q, 2)).Attempt, 2)
		})
	}
}

func TestStoppedWorkerGivesBackASuspectThatHasNotStarted(t *testing.T) {
	ctx, name := begin(t)
	r := newRemote(t, ctx, name)
	lose := doom(t, ctx, name, 2, "", "")
	working, cancel := context.WithCancel(ctx)
	stop := work(t, working, r.queue, func(context.Context, *conclave.Job) error { return nil }, conclave.Concurrency(2))
	awaitCensus(t, ctx, r.direct, census{claimed: 2, takes: 1})
	r.proxy.isMute.Store(true)
	lose()
	eventually(t, func() bool { return censusOf(t, ctx, r.direct).takes == 0 })
	cancel()
	r.proxy.cut()
	ok(t, receive(t, spawn(stop)))
	awaitCensus(t, ctx, r.direct, census{ready: 2})
	equal(t, r.log.count(runsAlone), 0)
	ok(t, receive(t, spawn(r.client.Close)))
}

func TestAbandonedSuspectEndsItsIsolation(t *testing.T) {
	ctx, name := begin(t)
	q, numbers := shared.Client(t).Queue(name), make(chan uint64, 1)
	doom(t, ctx, name, 2, "hang")()
	work(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		if len(job.Body) > 0 {
			numbers <- job.Number
			<-t.Context().Done()
		}
		return nil
	}, conclave.Concurrency(2), conclave.StopTimeout(0))
	must(q.Cancel(ctx, receive(t, numbers)))(t)
	must(q.Result(ctx, put(t, ctx, q, "")))(t)
}

func TestOrdinaryRetriesAreNotIsolated(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	doom(t, ctx, name, 3, "", "")()
	jobs := step(t, ctx, q, 2)
	// Neither the second attempt after a loss, nor the last after a failure.
	for _, attempt := range []uint32{2, 3} {
		for _, job := range []running{receive(t, jobs), receive(t, jobs)} {
			equal(t, job.Attempt, attempt)
			job.verdict <- errors.New("again")
		}
	}
}
