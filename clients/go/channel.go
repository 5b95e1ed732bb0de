package conclave

import (
	"context"
	"errors"
	"strings"
	"sync"

	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "conclave.example/conclave/conclavepb"
)

// A member accepts frames of 2 MiB.
const (
	channelCallBytesMax = 4 << 10
	frameCallsMax       = 256
)

var errRetired = errors.New("the channel takes no more calls")

// channel multiplexes calls to one member on a stream, which costs both sides far less than an RPC
// for each. A call continues there when its caller leaves, so it must have a request ID.
type channel struct {
	token string
	wake  chan struct{}

	mu      sync.Mutex
	lastTag uint64
	unsent  []*pb.Call
	pending map[uint64]*channelCall
	// isRetired: it takes no more calls, and ends after its pending ones.
	isRetired bool
}

type channelCall struct {
	done     chan struct{}
	isSent   bool
	response []byte
	err      error
}

// multiplex makes one attempt on m's channel. ok is false if the call needs an RPC of its own.
func (c *Client) multiplex(ctx context.Context, m *member, token, method string, request, response any) (failure *Error, ok bool) {
	encoded, err := proto.Marshal(request.(proto.Message))
	if err != nil || len(encoded) > channelCallBytesMax {
		return nil, false
	}
	ch := m.channelFor(c.life, token)
	call := ch.call(ctx, &pb.MethodCall{Name: strings.TrimPrefix(method, "/conclave.v1."), Request: encoded})
	if call.err == errRetired {
		return nil, false
	} else if call.err == nil {
		call.err = proto.Unmarshal(call.response, response.(proto.Message))
	}
	if call.err == nil {
		return nil, true
	}
	failure = fromStatus(call.err, call.isSent)
	if failure.code == codes.Unauthenticated {
		ch.retire()
	}
	// An old member may not know the method by name.
	return failure, !strings.HasSuffix(failure.Message, "there is none that this server knows")
}

// channelFor returns the member's channel, or a new one if that has ended or has another token.
func (m *member) channelFor(life context.Context, token string) *channel {
	m.mu.Lock()
	defer m.mu.Unlock()
	if old := m.channel; old != nil {
		if old.token == token && old.isOpen() {
			return old
		}
		old.retire()
	}
	m.channel = &channel{token: token, wake: make(chan struct{}, 1), pending: map[uint64]*channelCall{}}
	go m.channel.run(withToken(life, token), m.conn)
	return m.channel
}

// call returns when there is a response, the stream has failed, or ctx has ended.
func (ch *channel) call(ctx context.Context, request *pb.MethodCall) channelCall {
	call := &channelCall{done: make(chan struct{})}
	ch.mu.Lock()
	if ch.isRetired {
		ch.mu.Unlock()
		return channelCall{err: errRetired}
	}
	ch.lastTag++
	tag := ch.lastTag
	ch.pending[tag] = call
	ch.unsent = append(ch.unsent, &pb.Call{Tag: tag, Request: &pb.Call_Method{Method: request}})
	ch.mu.Unlock()
	ch.notify()
	select {
	case <-call.done:
	case <-ctx.Done():
		ch.finish(tag, nil, status.FromContextError(ctx.Err()).Err())
	}
	return *call
}

// finish ends a call, unless it has ended.
func (ch *channel) finish(tag uint64, response []byte, err error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if call, ok := ch.pending[tag]; ok {
		delete(ch.pending, tag)
		call.response, call.err = response, err
		close(call.done)
	}
}

func (ch *channel) isOpen() bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return !ch.isRetired
}

func (ch *channel) retire() {
	ch.mu.Lock()
	ch.isRetired = true
	ch.mu.Unlock()
	ch.notify()
}

func (ch *channel) notify() {
	select {
	case ch.wake <- struct{}{}:
	default:
	}
}

// run delivers responses until the stream ends, and then fails the pending calls.
func (ch *channel) run(ctx context.Context, conn *grpc.ClientConn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewChannelClient(conn).Connect(ctx)
	if err == nil {
		go ch.write(stream)
	}
	for err == nil {
		var frame *pb.ServerFrame
		frame, err = stream.Recv()
		for _, reply := range frame.GetReplies() {
			ch.finish(reply.Tag, reply.GetMethod(), errorOf(reply.GetError()))
		}
	}
	ch.retire()
	ch.failAll(err)
}

// failAll reports the end of the stream. Whatever its status, a call that was sent may have applied.
func (ch *channel) failAll(cause error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for tag, call := range ch.pending {
		delete(ch.pending, tag)
		call.err = status.Error(codes.Unavailable, status.Convert(cause).Message())
		if status.Code(cause) == codes.Unauthenticated {
			failure := fromStatus(cause, false)
			failure.MayHaveApplied = call.isSent
			call.err = failure
		}
		close(call.done)
	}
}

// write sends the calls that have accumulated, a frame at a time.
func (ch *channel) write(stream pb.Channel_ConnectClient) {
	for {
		calls, isLast := ch.nextFrame()
		// run learns why a send has failed.
		if len(calls) > 0 && stream.Send(&pb.ClientFrame{Calls: calls}) != nil {
			return
		} else if isLast {
			_ = stream.CloseSend() // Never fails.
			return
		} else if len(calls) < frameCallsMax {
			<-ch.wake
		}
	}
}

func (ch *channel) nextFrame() (calls []*pb.Call, isLast bool) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for ; len(ch.unsent) > 0 && len(calls) < frameCallsMax; ch.unsent = ch.unsent[1:] {
		if call, ok := ch.pending[ch.unsent[0].Tag]; ok {
			call.isSent = true
			calls = append(calls, ch.unsent[0])
		}
	}
	return calls, ch.isRetired && len(ch.unsent) == 0
}

// errorOf returns the error that an RPC would have returned, or nil.
func errorOf(failure *pb.CallError) error {
	if failure == nil {
		return nil
	}
	full := &rpcstatus.Status{}
	if proto.Unmarshal(failure.Details, full) != nil {
		full.Reset()
	}
	full.Code, full.Message = int32(failure.Code), failure.Message
	return status.ErrorProto(full)
}
