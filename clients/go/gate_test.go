package conclave_test

import (
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
)

// gate forwards unary calls to the shared member, and holds back timestamps on demand.
type gate struct {
	real grpc.ClientConnInterface
	// The next toHold timestamps each wait until the test closes the channel that it gets from held.
	toHold atomic.Int64
	held   chan chan struct{}
	// pins counts the calls that have created or moved a pin.
	pins atomic.Int64
	// reviewFinish, if set, gets each Finish first, and may reject it. Channels are then refused.
	reviewFinish atomic.Pointer[func(*pb.FinishJobsRequest) error]
	// status, if set, replaces the member's. Channels are then refused.
	status atomic.Pointer[pb.StatusResponse]
}

// gated returns a client behind a gate, which repeats no slow attempt.
func gated(t *testing.T) (*conclave.Client, *gate) {
	// Unlike a client's connection, a plain one passes rejections on unchanged.
	conn := must(grpc.NewClient(shared.Config.Endpoints[0], grpc.WithTransportCredentials(insecure.NewCredentials())))(t)
	t.Cleanup(func() { _ = conn.Close() })
	g := &gate{real: conn, held: make(chan chan struct{}, 100)}
	server, listener := grpc.NewServer(grpc.UnknownServiceHandler(g.forward)), must(net.Listen("tcp", "127.0.0.1:0"))(t)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	client := connect(t, conclave.Config{
		Endpoints: []string{listener.Addr().String()}, Session: conclave.SessionOptions{TTL: testTimeout},
	})
	client.SetAttemptTimeout(testTimeout)
	return client, g
}

func (g *gate) lacks(method string) bool {
	interferes := g.reviewFinish.Load() != nil || g.status.Load() != nil
	return method == pb.Session_Watch_FullMethodName || interferes && method == pb.Channel_Connect_FullMethodName
}

func (g *gate) review(method string, request *emptypb.Empty) error {
	review, finish := g.reviewFinish.Load(), &pb.FinishJobsRequest{}
	if review == nil || method != pb.Queue_Finish_FullMethodName {
		return nil
	} else if err := proto.Unmarshal(request.ProtoReflect().GetUnknown(), finish); err != nil {
		return err
	}
	return (*review)(finish)
}

func (g *gate) forward(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	if g.lacks(method) {
		return status.Error(codes.Unimplemented, "no such method")
	}
	var request, response emptypb.Empty // They keep all fields as unknown ones.
	if err := stream.RecvMsg(&request); err != nil {
		return err
	} else if err := g.review(method, &request); err != nil {
		return err
	} else if err := g.real.Invoke(stream.Context(), method, &request, &response); err != nil {
		return err
	}
	if fake := g.status.Load(); fake != nil && method == pb.Cluster_Status_FullMethodName {
		return stream.SendMsg(fake)
	} else if method == pb.SafePoint_Pin_FullMethodName {
		g.pins.Add(1)
	} else if method == pb.Oracle_Get_FullMethodName && g.toHold.Add(-1) >= 0 {
		opened := make(chan struct{})
		g.held <- opened
		select {
		case <-opened:
		case <-stream.Context().Done():
		}
	}
	return stream.SendMsg(&response)
}
