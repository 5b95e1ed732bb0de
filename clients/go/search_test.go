package conclave_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

func found(t *testing.T, ctx context.Context, q conclave.Queue, conditions ...conclave.Condition) (numbers []uint64) {
	t.Helper()
	for job, err := range q.Find(ctx, conditions...) {
		ok(t, err)
		numbers = append(numbers, job.Number)
	}
	return numbers
}

func putMany(t *testing.T, ctx context.Context, q conclave.Queue, jobs ...conclave.NewJob) (numbers []uint64) {
	t.Helper()
	for part := range slices.Chunk(jobs, 1000) {
		numbers = append(numbers, must(q.PutAll(ctx, part...))(t)...)
	}
	return numbers
}

// kill makes the ready jobs of a queue dead.
func kill(t *testing.T, ctx context.Context, name string) {
	t.Helper()
	stub, finish := pb.NewQueueClient(shared.Client(t).Conn()), &pb.FinishJobsRequest{}
	for _, job := range must(stub.Take(ctx, &pb.TakeJobsRequest{Queue: name, Max: 1000}))(t).Jobs {
		claim := &pb.JobClaim{Number: job.Number, Token: job.Token}
		finish.Nacks = append(finish.Nacks, &pb.JobNack{Claim: claim, Error: "No such user", Dead: true})
	}
	must(stub.Finish(ctx, finish))(t)
}

func TestEachConditionSelectsItsJobs(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	headers := map[string]string{"run": "7", "note": ""}
	dead := must(q.Put(ctx, conclave.NewJob{Body: []byte(`"J\u00fcrgen"`), Headers: headers, Group: "g", Batch: name}))(t)
	kill(t, ctx, name)
	live := putMany(t, ctx, q, conclave.NewJob{Body: []byte("x"), Group: "g"}, conclave.NewJob{Group: "gg", Key: "k"})
	for _, condition := range []conclave.Condition{
		conclave.BodyContains("jürgen"), conclave.ErrorContains("no such"), conclave.HasHeader("run", "7"),
		conclave.HasHeader("note", ""), conclave.InBatch(name), conclave.DeadOnly(),
	} {
		same(t, found(t, ctx, q, condition), dead)
	}
	same(t, found(t, ctx, q, conclave.InGroup("g")), dead, live[0])
	same(t, found(t, ctx, q, conclave.InGroup("g"), conclave.BodyContains("x")), live[0])
	same(t, found(t, ctx, q, conclave.HasKey("k")), live[1])
	same(t, found(t, ctx, q), dead, live[0], live[1])
}

func TestSearchTakesSeveralSteps(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	putMany(t, ctx, q, make([]conclave.NewJob, 2100)...)
	var large []uint64
	for range 3 {
		large = append(large, must(q.Put(ctx, conclave.NewJob{Group: "g", Body: make([]byte, 1000<<10)}))(t))
	}
	same(t, found(t, ctx, q, conclave.InGroup("g")), large...)
	search := q.Find(ctx, conclave.InGroup("g"))
	for range 2 { // Each loop begins anew.
		for job, err := range search {
			ok(t, err)
			equal(t, job.Number, large[0])
			equal(t, len(job.Job.Body), 1000<<10)
			break
		}
	}
}

func TestEmptyOrRepeatedConditionSelectsNothing(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	must(q.Put(ctx, conclave.NewJob{Group: "g"}))(t)
	kill(t, ctx, name)
	dead := conclave.DeadOnly()
	for _, conditions := range [][]conclave.Condition{
		{}, {nil}, {dead, conclave.BodyContains("")}, {dead, conclave.ErrorContains("")}, {dead, conclave.HasHeader("", "")},
		{dead, conclave.InGroup("")}, {dead, conclave.InBatch("")}, {dead, conclave.HasKey("")},
		{conclave.InGroup("other"), conclave.InGroup("g")}, {conclave.HasHeader("a", "1"), conclave.HasHeader("a", "2")},
	} {
		is(t, errOf(q.CancelMatching(ctx, conditions...)), conclave.ErrInvalid)
		is(t, errOf(q.RedriveMatching(ctx, conditions...)), conclave.ErrInvalid)
	}
	equal(t, must(q.Info(ctx))(t).Dead, 1)
}

func TestCancellingMatchesSparesFinishedJobsAndOthers(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	done, cancelled, claimed, other := put(t, ctx, q, "x"), put(t, ctx, q, "x"), put(t, ctx, q, "x"), put(t, ctx, q, "y")
	must(q.Cancel(ctx, cancelled))(t)
	jobs := step(t, ctx, q, 1)
	receive(t, jobs).verdict <- nil
	must(q.Result(ctx, done))(t)
	equal(t, receive(t, jobs).Number, claimed)
	matches := must(q.CancelMatching(ctx, conclave.BodyContains("x")))(t)
	same(t, matches.Changed, claimed)
	same(t, matches.Skipped)
	must(q.Result(ctx, done))(t)
	equal(t, receive(t, jobs).Number, other)
}

func TestNoMatchStartsBecauseItsBlockerIsCancelled(t *testing.T) {
	ctx, name := begin(t)
	q, body := shared.Client(t).Queue(name), []byte("match")
	early, late := name+"-early", name+"-late"
	ok(t, q.Configure(ctx, conclave.QueueOptions{HaltOnDead: new(true)}))
	// Blockers are both older and newer than the jobs that they hold, so no order by age is safe.
	opener := must(q.Put(ctx, conclave.NewJob{Batch: late, Delay: time.Hour}))(t)
	numbers := putMany(t, ctx, q, slices.Concat(
		[]conclave.NewJob{{Body: body, After: []string{late}}, {Body: body, Batch: early, Delay: time.Hour}},
		slices.Repeat([]conclave.NewJob{{Body: body, Group: "g", Attempts: 1}}, 2100),
		[]conclave.NewJob{{Body: body, After: []string{early}}, {Body: body, Batch: late, Delay: time.Hour}},
	)...)
	must(q.Cancel(ctx, opener))(t)
	jobs := step(t, ctx, q, 1)
	receive(t, jobs).verdict <- errors.New("halts its group")
	eventually(t, func() bool { info := must(q.Info(ctx))(t); return info.HaltedGroups == 1 && info.Waiting == 1 })

	matches := must(q.CancelMatching(ctx, conclave.BodyContains("match")))(t)
	other := put(t, ctx, q, "other")
	equal(t, receive(t, jobs).Number, other)
	same(t, matches.Changed, numbers...)
}

func TestRedriveTellsWhichJobsItSkipped(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	body := []byte("match")
	dead := putMany(t, ctx, q, conclave.NewJob{Body: body}, conclave.NewJob{Body: body, Key: "k"}, conclave.NewJob{})
	kill(t, ctx, name)
	delayed := must(q.Put(ctx, conclave.NewJob{Body: body, Key: "k", Delay: time.Hour}))(t)
	matches := must(q.RedriveMatching(ctx, conclave.BodyContains("match")))(t)
	same(t, matches.Changed, dead[0])
	same(t, matches.Skipped, dead[1])
	equal(t, must(q.Info(ctx))(t).Ready, 1)

	same(t, must(q.CancelMatching(ctx, conclave.DeadOnly()))(t).Changed, dead[1:]...)
	same(t, found(t, ctx, q), dead[0], delayed)
}

// serveAs returns the endpoint of a stand-in for a member.
func serveAs(t *testing.T, member pb.QueueServer) string {
	server := grpc.NewServer()
	pb.RegisterQueueServer(server, member)
	pb.RegisterClusterServer(server, onlyStatus{version: "0.1.7"})
	return serveGRPC(t, server)
}

// faltering reports some progress, and then ends its stream without the last response.
type faltering struct {
	pb.UnimplementedQueueServer
	calls *atomic.Int32
	end   func(context.Context) error
}

func (m faltering) CancelMatching(_ *pb.ChangeMatchingRequest, stream pb.Queue_CancelMatchingServer) error {
	m.calls.Add(1)
	_ = stream.Send(&pb.ChangeMatchingResponse{Numbers: []uint64{5}, Skipped: []uint64{6}})
	_ = stream.Send(&pb.ChangeMatchingResponse{Numbers: []uint64{1}})
	return m.end(stream.Context())
}

func TestChangeThatHasBegunIsNotRepeated(t *testing.T) {
	for name, end := range map[string]func(context.Context) error{
		"ends":      func(context.Context) error { return nil },
		"fails":     func(context.Context) error { return status.Error(codes.Unavailable, "gone") },
		"is silent": func(ctx context.Context) error { <-ctx.Done(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			ctx, name := begin(t)
			member := faltering{calls: new(atomic.Int32), end: end}
			q := connect(t, conclave.Config{Endpoints: []string{serveAs(t, member)}, Timeout: 5 * time.Second}).Queue(name)
			matches, err := q.CancelMatching(ctx, conclave.DeadOnly())
			is(t, err, conclave.ErrUnavailable)
			equal(t, conclave.MayHaveApplied(err), true)
			same(t, matches.Changed, 1, 5)
			same(t, matches.Skipped, 6)
			equal(t, member.calls.Load(), 1)
		})
	}
}

func TestChangeThatHasNotBegunFailsOver(t *testing.T) {
	ctx, name := begin(t)
	number, down := put(t, ctx, shared.Client(t).Queue(name), "x"), startProxy(t)
	down.disconnect()
	q := connect(t, conclave.Config{Endpoints: slices.Concat(down.config.Endpoints, shared.Config.Endpoints)}).Queue(name)
	same(t, must(q.CancelMatching(ctx, conclave.BodyContains("x")))(t).Changed, number)
}
