package conclave

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"google.golang.org/grpc"

	pb "conclave.example/conclave/conclavepb"
)

// Election is a handle to a leader election.
type Election struct {
	scope        scope
	name         string
	priority     uint32
	preempts     bool
	preemptAfter time.Duration
}

// Leadership is the grant of an election. Its token is the term.
type Leadership struct{ *grant }

// Leader describes the leader of an election.
type Leader struct {
	Term  uint64
	Value []byte
}

// Election returns a handle to the election with this name.
func (sc scope) Election(name string) Election { return Election{scope: sc, name: name} }

// WithPriority returns a handle whose campaigns overtake waiters with a lower priority. The default
// is 0, and ties are FIFO.
//
// Give each process its own value. A value fails if its session expires, or if the function of Lead
// fails or panics while it is not stepping down. A second failure benches it: for a while, it waits
// without its priority.
func (e Election) WithPriority(priority uint32) Election {
	e.priority = priority
	return e
}

// PreemptAfter returns a handle whose candidates, once they have waited this long and are next, ask
// a leader with a lower priority to step down within 30 s. It has no effect with priority 0.
func (e Election) PreemptAfter(wait time.Duration) Election {
	e.preempts, e.preemptAfter = true, wait
	return e
}

// Campaign waits until it is elected, and then proclaims value. If ctx ends first, the candidacy is
// withdrawn; ctx has no effect on a leadership that was returned.
func (e Election) Campaign(ctx context.Context, value []byte) (*Leadership, error) {
	if e.preemptAfter < 0 {
		return nil, newError(ErrInvalid, "the wait before a preemption is negative")
	} else if err := checkUnit("PreemptAfter", e.preemptAfter); err != nil {
		return nil, err
	}
	defer e.scope.client.obstacles.watch(e.name)()
	g, err := e.scope.contend(ctx, subject{kind: kindElection, name: e.name}, func(r request, g *grant) error {
		response, err := e.send(ctx, r, g.owner, value)
		g.token, g.revision = response.GetTerm(), response.GetHeader().GetRevision()
		return err
	})
	if err != nil {
		return nil, err
	}
	return &Leadership{g}, nil
}

func (e Election) send(ctx context.Context, r request, owner string, value []byte) (*pb.CampaignResponse, error) {
	campaign := &pb.CampaignRequest{
		Name: e.name, SessionId: r.session.id, Owner: owner, Number: r.number, Value: value, WaitMs: r.waitMs,
	}
	if e.priority != 0 {
		campaign.Priority = e.priority
		if e.preempts {
			campaign.PreemptAfterMs = new(millis(e.preemptAfter))
		}
	}
	return pb.NewElectionClient(r).Campaign(ctx, campaign)
}

// Lead runs an active/standby service. It calls serve whenever it is elected, with a context that
// ends with ctx or the leadership. After a loss it waits for serve, logs its error if it has one, and
// campaigns again, also through outages. If serve returns while it leads, Lead resigns and returns its
// error. When ctx ends, it waits for serve, resigns and returns nil.
//
// A request to step down does not end the context; see [Leadership.UntilStepDown]. Lead waits for
// serve, logs its error if it has one, resigns and campaigns again. After a loss, writes with the context
// fail; see [DespiteLoss].
func (e Election) Lead(ctx context.Context, value []byte, serve func(context.Context, *Leadership) error) error {
	if serve == nil {
		return newError(ErrInvalid, "Lead needs a function")
	}
	for ctx.Err() == nil {
		l, err := e.Campaign(ctx, value)
		if err == nil {
			err = e.serveTerm(ctx, l, serve)
			switch {
			case ctx.Err() != nil && (errors.Is(err, ctx.Err()) || errors.Is(err, ErrAskedToStepDown)):
				return nil
			case l.isLost():
				err = l.explainLoss(err)
			case ctx.Err() != nil || !l.wasAskedToStepDown():
				return err
			case isOrderlyStop(err):
				continue
			}
		} else if ctx.Err() != nil {
			return nil
		} else if !e.scope.shouldRetry(err) {
			return err
		}
		e.scope.client.config.Logger.Warn("conclave: not leading; campaigning again", "election", e.name, "error", err)
		if l == nil {
			sleep(ctx, retryPause)
		} else {
			sleep(ctx, backoff(20))
		}
	}
	return nil
}

// serveTerm calls serve and resigns. A failure is reported, since a candidate with a priority would
// otherwise overtake the healthy ones again at once.
func (e Election) serveTerm(ctx context.Context, l *Leadership, serve func(context.Context, *Leadership) error) error {
	hasFailed := true // also if serve panics
	err, _ := l.during(ctx, func(held context.Context) error {
		defer l.stepDownWith(ctx)()
		err := serve(held, l)
		if hasFailed = err != nil; errors.Is(err, ErrNotHolder) {
			l.verify(held)
		}
		return err
	}, func(ctx context.Context) error {
		return l.resign(ctx, hasFailed && e.priority != 0 && ctx.Err() == nil && !l.IsSteppingDown())
	})
	return err
}

// explainLoss returns why the term has ended, with the error of serve if that says more.
func (l *Leadership) explainLoss(served error) error {
	cause := context.Cause(l.life)
	if served == nil || served == context.Canceled || served == cause {
		return cause
	}
	return fmt.Errorf("%w; the function failed: %w", cause, served)
}

// verify detects a loss that a guard has revealed before its event arrived. The resignation would not, since it
// succeeds for a leader that has missed the deadline of a transfer.
func (l *Leadership) verify(ctx context.Context) {
	conn := caller{client: l.session.client, life: l.life, isRead: true}
	if response, err := pb.NewLockClient(conn).Check(ctx, &pb.CheckRequest{Name: l.name, Token: l.token}); err == nil && !response.Held {
		l.end(newError(ErrNotHolder, "term %d of %q is over", l.token, l.name))
	}
}

// Leader returns the current leader, or nil if there is none. It is linearizable.
func (e Election) Leader(ctx context.Context) (*Leader, error) {
	response, err := pb.NewElectionClient(e.scope.client.reading()).Leader(ctx, &pb.LeaderRequest{Name: e.name})
	return leaderOf(response.GetLeader()), err
}

// Observe yields the current leader and then every change, in order; nil means no leader. It
// fails with [ErrUnavailable] if the first item does not arrive within [Config.Timeout]. After that
// it continues through outages, logs those that last as long, and skips changes only if they were
// compacted or lost meanwhile. An error, such as the end of ctx, is the last item.
func (e Election) Observe(ctx context.Context) iter.Seq2[*Leader, error] {
	return func(yield func(*Leader, error) bool) {
		var seen, cluster uint64
		open := func(ctx context.Context, conn *grpc.ClientConn) (receiver[*pb.ObserveResponse], error) {
			stub := pb.NewElectionClient(conn)
			if seen > 0 {
				// A cluster that has returned without its data would stay silent up to that revision.
				current, err := stub.Leader(ctx, &pb.LeaderRequest{Name: e.name})
				if err != nil {
					return nil, err
				} else if header := current.GetHeader(); header.GetRevision() < seen || header.GetClusterId() != cluster {
					seen = 0
				}
			}
			return stub.Observe(ctx, &pb.ObserveRequest{Name: e.name, AfterRevision: seen})
		}
		handle := func(change *pb.ObserveResponse) bool {
			seen, cluster = change.Revision, change.GetHeader().GetClusterId()
			return yield(leaderOf(change.Leader), nil)
		}
		client := e.scope.client
		changes := source[*pb.ObserveResponse]{open: open, subject: slog.String("election", e.name), timeout: client.config.Timeout}
		err := follow(ctx, client, changes, handle)
		for errors.Is(err, Reason("REVISION_COMPACTED")) {
			seen, changes.timeout = 0, 0
			err = follow(ctx, client, changes, handle)
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

func leaderOf(leader *pb.Leader) *Leader {
	if leader == nil {
		return nil
	}
	return &Leader{Term: leader.Term, Value: leader.Value}
}

// Proclaim publishes a new value to observers. It fails with [ErrNotHolder] after the term.
func (l *Leadership) Proclaim(ctx context.Context, value []byte) error {
	if l.offline != nil {
		return l.changeOffline(func() { l.offline.Value.Store(new(bytes.Clone(value))) })
	}
	_, err := execute(ctx, l.session.scope, func(r request) (*pb.ProclaimResponse, error) {
		return pb.NewElectionClient(r).Proclaim(ctx, &pb.ProclaimRequest{
			Name: l.name, SessionId: l.session.id, Owner: l.owner, Term: l.token, Value: value, Number: r.number,
		})
	})
	return err
}

// Resign gives up the leadership, with the guarantees of [Lock.Unlock].
func (l *Leadership) Resign(ctx context.Context) error { return l.resign(ctx, false) }

func (l *Leadership) resign(ctx context.Context, hasFailed bool) error {
	return l.release(ctx, func(r request) error {
		_, err := pb.NewElectionClient(r).Resign(context.Background(), &pb.ResignRequest{
			Name: l.name, SessionId: l.session.id, Owner: l.owner, Term: l.token, Number: r.number, Failed: hasFailed,
		})
		return err
	})
}
