package conclave_test

import (
	"context"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

// doom enqueues jobs, and claims them for their second attempt. lose ends that session, which makes
// them suspects.
func doom(t *testing.T, ctx context.Context, name string, attempts uint32, bodies ...string) (lose func()) {
	client := shared.Client(t)
	q := client.Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Backoff: new(time.Millisecond), Attempts: new(int(attempts))}))
	for _, body := range bodies {
		put(t, ctx, q, body)
	}
	claim := func() func() {
		session := must(client.NewSession(ctx, conclave.SessionOptions{TTL: testTimeout}))(t)
		take := &pb.TakeJobsRequest{Queue: name, SessionId: session.ID(), Max: uint32(len(bodies)), TimeoutMs: uint64(testTimeout.Milliseconds())}
		equal(t, len(must(pb.NewQueueClient(client.Conn()).Take(ctx, take))(t).Jobs), len(bodies))
		return func() { ok(t, session.Close(ctx)) }
	}
	claim()()
	return claim()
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

func TestOtherJobsFlowBesideASuspect(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	doom(t, ctx, name, 3, "first", "second")()
	awaitCensus(t, ctx, q, census{ready: 2})
	jobs := step(t, ctx, q, 4)
	suspect := receive(t, jobs)
	put(t, ctx, q, "other")
	equal(t, string(receive(t, jobs).Body), "other")
	awaitCensus(t, ctx, q, census{ready: 1, claimed: 2, takes: 1})
	suspect.verdict <- nil
	equal(t, string(receive(t, jobs).Body), "second")
}

func TestStoppedWorkerGivesBackASuspectThatHasNotStarted(t *testing.T) {
	ctx, name := begin(t)
	r := newRemote(t, ctx, name)
	lose := doom(t, ctx, name, 3, "", "")
	working, cancel := context.WithCancel(ctx)
	stop := work(t, working, r.queue, func(context.Context, *conclave.Job) error { return nil }, conclave.Concurrency(2))
	awaitCensus(t, ctx, r.direct, census{claimed: 2, takes: 1})
	r.proxy.isMute.Store(true)
	lose()
	awaitCensus(t, ctx, r.direct, census{ready: 1, claimed: 1})
	cancel()
	r.proxy.cut()
	ok(t, receive(t, spawn(stop)))
	awaitCensus(t, ctx, r.direct, census{ready: 2})
	taken := must(pb.NewQueueClient(shared.Client(t).Conn()).Take(ctx, &pb.TakeJobsRequest{Queue: name, Max: 2}))(t).Jobs
	equal(t, len(taken) == 1 && taken[0].Suspect, true)
	ok(t, receive(t, spawn(r.client.Close)))
}
