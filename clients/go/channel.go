package conclave

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// channelCallBytesMax is the largest request that is multiplexed.
	channelCallBytesMax = 4 << 10
	frameCallsMax       = 256
	// channelBytesMax keeps a stream below nginx's default limit for the body of a request, 1 MiB.
	channelBytesMax = 768 << 10
	// callOverhead bounds the bytes that a call needs besides its name and request.
	callOverhead = 32
	// channelsMax limits the streams of a link that long waits keep open.
	channelsMax = 8
	// pingPause is how long a channel with pending calls may be silent before it is pinged, and how
	// long the response may then take.
	pingPause = 3 * time.Second
)

var (
	errRetired    = errors.New("the channel takes no more calls")
	errSuperseded = errors.New("the channel was replaced")
	errSilent     = errors.New("no response to a ping")
)

// channel multiplexes calls to one member on a stream, which costs both sides far less than an RPC
// for each. A call continues there when its caller leaves, so it must have a request ID or be a read.
type channel struct {
	token string
	wake  chan struct{}
	abort context.CancelCauseFunc

	mu      sync.Mutex
	lastTag uint64
	unsent  []*pb.Call
	pending map[uint64]*channelCall
	bytes   int
	// replies counts all responses, and successes those that are no errors.
	replies, successes uint64
	// isRetired: it takes no more calls, and ends after its pending ones.
	isRetired, hasEnded bool
}

type channelCall struct {
	done   chan struct{}
	isSent bool
	// successes is the channel's count when the call began.
	successes uint64
	response  []byte
	err       error
}

// multiplex makes one attempt on the link's channel. ok is false if the call needs an RPC of its own.
func (c caller) multiplex(ctx context.Context, l *link, token, method string, request, response any) (failure *Error, ok bool) {
	encoded, err := proto.Marshal(request.(proto.Message))
	if err != nil || len(encoded) > channelCallBytesMax {
		return nil, false // An RPC cannot be encoded either, and reports that.
	}
	named := &pb.MethodCall{Name: strings.TrimPrefix(method, "/conclave.v1."), Request: encoded}
	var ch *channel
	call := channelCall{err: errRetired}
	for call.err == errRetired && ctx.Err() == nil {
		ch = l.channelFor(token)
		call = ch.call(ctx, named, c.onSent)
	}
	if call.err == errRetired {
		call.err = status.FromContextError(ctx.Err()).Err()
	} else if call.err == nil {
		call.err = proto.Unmarshal(call.response, response.(proto.Message))
	}
	if call.err == nil {
		return nil, true
	}
	failure = fromStatus(call.err, call.isSent)
	if failure.code == codes.Unauthenticated {
		ch.retire()
	} else if failure.rejectedChannel && (failure.code == codes.Unimplemented || isWebRejection(failure.httpCode)) {
		return nil, false // No member was reached, and an RPC tells whether the endpoint is wrong.
	}
	return failure, true
}

// channelFor returns the link's channel, or a new one if that is retired or has another token.
func (l *link) channelFor(token string) *channel {
	conn := l.conn(laneControl)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.channels) > 0 {
		last := l.channels[len(l.channels)-1]
		if last.token == token && last.isOpen() {
			return last
		}
		last.retire()
	}
	if l.channels = slices.DeleteFunc(l.channels, (*channel).isOver); len(l.channels) == channelsMax {
		l.channels[0].abort(errSuperseded) // Its calls are repeated on the new one.
		l.channels = slices.Delete(l.channels, 0, 1)
	}
	ctx, abort := context.WithCancelCause(withToken(l.life, token))
	ch := &channel{token: token, wake: make(chan struct{}, 1), abort: abort, pending: map[uint64]*channelCall{}}
	l.channels = append(l.channels, ch)
	go ch.run(ctx, conn)
	return ch
}

// isBacklogged reports whether so many calls are pending that the member may merely be slow to
// respond. If it hangs, a ping or a renewal shows that.
func (l *link) isBacklogged() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	pending := 0
	for _, ch := range l.channels {
		ch.mu.Lock()
		pending += len(ch.pending)
		ch.mu.Unlock()
	}
	return pending > frameCallsMax
}

// call returns when there is a response, the stream has failed, or ctx has ended.
func (ch *channel) call(ctx context.Context, request *pb.MethodCall, onSent func()) channelCall {
	call := &channelCall{done: make(chan struct{})}
	ch.mu.Lock()
	if ch.isRetired {
		ch.mu.Unlock()
		return channelCall{err: errRetired}
	}
	tag := ch.enqueue(request, call)
	ch.mu.Unlock()
	ch.notify()
	if onSent != nil {
		onSent()
	}
	select {
	case <-call.done:
	case <-ctx.Done():
		ch.abandon(tag, ctx.Err())
	}
	return *call
}

// enqueue needs the mutex.
func (ch *channel) enqueue(request *pb.MethodCall, call *channelCall) (tag uint64) {
	if ch.successes == 0 {
		request = &pb.MethodCall{Name: request.Name + versionSuffix, Request: request.Request}
	}
	ch.lastTag++
	ch.pending[ch.lastTag], call.successes = call, ch.successes
	ch.unsent = append(ch.unsent, &pb.Call{Tag: ch.lastTag, Request: &pb.Call_Method{Method: request}})
	ch.bytes += sizeOf(request)
	ch.isRetired = ch.isRetired || ch.bytes >= channelBytesMax
	return ch.lastTag
}

func sizeOf(call *pb.MethodCall) int { return len(call.Name) + len(call.Request) + callOverhead }

// abandon ends a call whose caller has left, unless it has ended.
func (ch *channel) abandon(tag uint64, cause error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if call, ok := ch.pending[tag]; ok {
		failure := fromStatus(status.FromContextError(cause).Err(), call.isSent)
		failure.isBlameless = ch.successes > call.successes
		ch.finish(tag, nil, failure)
	}
}

func (ch *channel) deliver(replies []*pb.Reply) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for _, reply := range replies {
		if ch.replies++; isSuccess(reply) {
			ch.successes++
		}
		ch.finish(reply.Tag, reply.GetMethod(), errorOf(reply.GetError()))
	}
}

func isSuccess(reply *pb.Reply) bool { return reply.GetError() == nil }

// finish ends a call, unless it has ended. It needs the mutex.
func (ch *channel) finish(tag uint64, response []byte, err error) {
	if call, ok := ch.pending[tag]; ok {
		delete(ch.pending, tag)
		call.response, call.err = response, err
		close(call.done)
	}
	if ch.isRetired && len(ch.pending) == 0 {
		ch.notify()
	}
}

func (ch *channel) isOver() bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.hasEnded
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
	defer ch.abort(nil)
	go ch.monitor(ctx)
	stream, err := pb.NewChannelClient(conn).Connect(ctx)
	if err == nil {
		go ch.write(stream)
	}
	for isProven := false; err == nil; {
		var frame *pb.ServerFrame
		frame, err = stream.Recv()
		if !isProven && slices.ContainsFunc(frame.GetReplies(), isSuccess) {
			server, _ := peer.FromContext(stream.Context())
			prove(server)
			isProven = true
		}
		ch.deliver(frame.GetReplies())
	}
	ch.failAll(cmp.Or(context.Cause(ctx), err))
}

// monitor pings a silent channel. That keeps proxies from ending it, and detects a hung member
// behind a proxy that answers HTTP/2 pings itself.
func (ch *channel) monitor(ctx context.Context) {
	var seen uint64
	for isPinged := false; sleep(ctx, pingPause); {
		ch.mu.Lock()
		switch isIdle := len(ch.pending) == 0; {
		case isIdle && ch.isRetired:
			ch.abort(errSuperseded) // Abandoned calls may keep it open.
		case isIdle || ch.replies != seen:
			seen, isPinged = ch.replies, false
		case isPinged:
			ch.abort(errSilent)
		default:
			// A member rejects a call without a name at once.
			ch.enqueue(&pb.MethodCall{}, &channelCall{done: make(chan struct{})})
			ch.notify()
			isPinged = true
		}
		ch.mu.Unlock()
	}
}

// failAll reports the end of the stream. Whatever its status, a call that was sent may have applied.
func (ch *channel) failAll(cause error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.isRetired, ch.hasEnded = true, true
	ch.notify()
	ended := *fromStatus(cause, false)
	if ended.code != codes.Unauthenticated {
		ended.brokeChannel, ended.rejectedChannel = true, !ended.isTemporary()
		// Proxies end streams for their age or size. If the member is at fault, the retry fails too.
		ended.isBlameless = ch.replies > 0 && cause != errSilent
		ended.Reason = ErrUnavailable
	}
	for tag, call := range ch.pending {
		failure := ended
		failure.MayHaveApplied = call.isSent
		ch.finish(tag, nil, &failure)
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
	return calls, ch.isRetired && len(ch.pending) == 0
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
