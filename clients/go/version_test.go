package conclave_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

type onlyStatus struct {
	pb.UnimplementedClusterServer
	version string
}

func (s onlyStatus) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Version: s.version}, nil
}

// oldServer stands in for a server of 0.1.6, and counts the calls that such a server would have run.
type oldServer struct {
	pb.UnimplementedChannelServer
	address string
	runs    atomic.Int64
}

func startOldServer(t *testing.T) *oldServer {
	old := &oldServer{}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { old.runs.Add(1); return nil }))
	pb.RegisterClusterServer(server, onlyStatus{version: "0.1.6"})
	pb.RegisterChannelServer(server, old)
	old.address = serveGRPC(t, server)
	t.Cleanup(func() { equal(t, old.runs.Load(), 0) })
	return old
}

func (old *oldServer) Connect(stream pb.Channel_ConnectServer) error {
	unknown := &pb.CallError{Code: uint32(codes.InvalidArgument), Message: "request: there is none that this server knows"}
	for frame, err := stream.Recv(); err == nil; frame, err = stream.Recv() {
		for _, call := range frame.Calls {
			if !strings.HasSuffix(call.GetMethod().GetName(), "@10") {
				old.runs.Add(1)
			}
			_ = stream.Send(&pb.ServerFrame{Replies: []*pb.Reply{{Tag: call.Tag, Outcome: &pb.Reply_Error{Error: unknown}}}})
		}
	}
	return nil
}

func isTooOld(t *testing.T, err error, address string) {
	t.Helper()
	is(t, err, conclave.ErrUpgradeUnfinished)
	contains(t, err, address+": the server is too old for this client, which needs 0.1.7 or later; upgrade the servers")
}

func TestOldServerRunsNoCallAndIsNamedEvenIfAnotherIsDown(t *testing.T) {
	ctx, name := begin(t)
	old, down := startOldServer(t), startProxy(t)
	down.disconnect()
	calls := callsOfEachKind(ctx, name)
	calls["work"] = func(c *conclave.Client) error { return c.Queue(name).Work(ctx, succeed) }
	var results []<-chan error
	for _, endpoints := range [][]string{{old.address}, {old.address, down.config.Endpoints[0]}} {
		for _, call := range calls {
			client := connect(t, conclave.Config{Endpoints: endpoints})
			results = append(results, spawn(func() error { return call(client) }))
		}
	}
	for _, result := range results {
		err := receive(t, result)
		isTooOld(t, err, old.address)
		equal(t, conclave.MayHaveApplied(err), false)
	}
}

func TestOldServerIsPassedOver(t *testing.T) {
	ctx, name := begin(t)
	endpoints := slices.Concat([]string{startOldServer(t).address}, shared.Config.Endpoints)
	for _, call := range callsOfEachKind(ctx, name) {
		ok(t, call(connect(t, conclave.Config{Endpoints: endpoints})))
	}
}

func TestNewConnectionToTheSameAddressIsCheckedAgain(t *testing.T) {
	ctx, name := begin(t)
	old, p := startOldServer(t), startProxy(t)
	p.config.Timeout, p.config.Session.TTL = testTimeout, testTimeout
	client := connect(t, p.config)
	q := client.Queue(name)
	must(client.Session(ctx))(t)
	must(q.Info(ctx))(t)

	p.redirect(&conclavetest.Cluster{Config: conclave.Config{Endpoints: []string{old.address}}})
	isTooOld(t, errOf(q.Info(ctx)), p.config.Endpoints[0])
	isTooOld(t, errOf(client.Lock(ctx, name, conclave.AtLeast(time.Hour))), p.config.Endpoints[0])
	isTooOld(t, errOf(q.Put(ctx, conclave.NewJob{Body: make([]byte, 8<<10)})), p.config.Endpoints[0])

	p.redirect(shared)
	must(q.Info(ctx))(t)
}

func TestVersionIsAskedForOnlyOnceAndOnlyWithoutASession(t *testing.T) {
	ctx, name := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	client := cluster.Client(t)
	client.SetAttemptTimeout(testTimeout)
	before := requestsTo(t, cluster, "Cluster/Status")
	ok(t, must(client.Lock(ctx, name, conclave.AtLeast(time.Hour)))(t).Unlock(ctx))
	put(t, ctx, client.Queue(name), "")
	equal(t, requestsTo(t, cluster, "Cluster/Status"), before)
	for range 3 {
		must(client.Queue(name).Info(ctx))(t)
	}
	equal(t, requestsTo(t, cluster, "Cluster/Status"), before+1)
}

func TestUnknownMethodMeansThatTheServerIsTooOld(t *testing.T) {
	ctx, _ := begin(t)
	err := shared.Client(t).Conn().Invoke(ctx, "/conclave.v1.Queue/Future", &pb.StatusRequest{}, &pb.StatusResponse{})
	is(t, err, conclave.ErrUpgradeUnfinished)
}

func TestNewFieldsAreNotSentBeforeTheUpgradeIsFinished(t *testing.T) {
	ctx, name := begin(t)
	client, g := gated(t)
	g.status.Store(&pb.StatusResponse{Version: "0.1.7", ApplyVersion: 10, Disposable: true})
	q, waiter := client.Queue(name), conclave.NewJob{After: []string{name}}
	must(q.Put(ctx, conclave.NewJob{Attempts: 1}))(t)
	failures := drains(t, ctx, q, func(_ context.Context, job *conclave.Job) error { job.Then(waiter); return nil }, 0, 1, 0, 0)
	for _, err := range append(failures, errOf(q.Put(ctx, waiter)), q.Unschedule(ctx, name)) {
		is(t, err, conclave.ErrUpgradeUnfinished)
		contains(t, err, "0.2.0")
		equal(t, conclave.MayHaveApplied(err), false)
	}
	must(q.Put(ctx, conclave.NewJob{After: []string{name}, AllowEmpty: true}))(t)
	g.status.Store(nil)
	is(t, errOf(q.Put(ctx, waiter)), conclave.ErrUnknownBatch)
}
