package conclave

// A server silently drops the fields of a gRPC request that it does not know, so one before 0.1.7 could grant a
// lock without its minimum hold. No call of the native API therefore runs on a server that has not shown its version:
//
//   - Until a call has succeeded on a channel, each is named METHOD@10, which older servers do not know. That
//     costs no round trip. A success proves the channel, and the connection that carries it.
//   - Any other call is sent only on a proven connection. On a new one, it first asks for the server's status.
//     Sessions are opened on a channel, so mainly a program's first call without a session waits for that.
//
// gRPC reconnects unnoticed, and may then reach another server. So the proof is part of a connection's AuthInfo,
// and is checked as per-call credentials, which gRPC consults once it has chosen the connection. A proxy that
// spreads the calls of one connection over old and new servers defeats the second rule, but not the first.
//
// The client passes over an old server as it does over a wrong endpoint.

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	pb "conclave.example/conclave/conclavepb"
)

const (
	// versionSuffix names the apply version of the oldest server that the client supports.
	versionSuffix     = "@10"
	tooOld            = "the server is too old for this client, which needs 0.1.7 or later; upgrade the servers"
	unfinishedUpgrade = "this client needs servers of 0.1.7 or later whose upgrade is finished; finish it"
)

func isSupported(version string) bool {
	var major, minor, patch int
	_, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch)
	return err == nil && slices.Compare([]int{major, minor, patch}, []int{0, 1, 7}) >= 0
}

// isTooOld reports whether a server has shown an old version, or does not know a method of the native API.
func isTooOld(failure *Error) bool {
	text := failure.Message
	isUnknownRPC := strings.HasPrefix(text, "unknown method ") && strings.Contains(text, " for service conclave.v1.")
	return text == tooOld || isUnknownRPC || text == "request: there is none that this server knows"
}

func (m *member) tooOld() *Error {
	return &Error{Reason: ErrUpgradeUnfinished, Message: m.address + ": " + tooOld, wrongEndpoint: m, isLocated: true}
}

func (e *Error) isOldServer() bool { return e.Reason == ErrUpgradeUnfinished && e.wrongEndpoint != nil }

// orOldServer returns the error of a call that has given up. An endpoint that is down must not hide that the
// others are too old. If the client has been served before, it is probably only in an outage.
func (c *Client) orOldServer(last, oldServer *Error) *Error {
	if oldServer == nil || last.MayHaveApplied || c.wasServed.Load() {
		return last
	}
	return oldServer
}

// proof is the AuthInfo of one connection.
type proof struct {
	credentials.AuthInfo
	isGiven atomic.Bool
}

// prove records that the server on a call's connection is supported.
func prove(server *peer.Peer) { server.AuthInfo.(*proof).isGiven.Store(true) }

// provable gives each connection a proof.
type provable struct {
	credentials.TransportCredentials
}

func (p provable) Clone() credentials.TransportCredentials {
	return provable{p.TransportCredentials.Clone()}
}

func (p provable) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := p.TransportCredentials.ClientHandshake(ctx, authority, raw)
	return conn, &proof{AuthInfo: info}, err
}

// versionCheck holds a call back until its connection is proven. If it fails, the call is not sent.
type versionCheck struct{ conn *grpc.ClientConn }

func (*versionCheck) RequireTransportSecurity() bool { return false }

// GetRequestMetadata adds nothing. ctx has the call's token and deadline.
func (v *versionCheck) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	call, _ := credentials.RequestInfoFromContext(ctx)
	isProven := &call.AuthInfo.(*proof).isGiven
	if isProven.Load() || !needsProof(call.Method) {
		return nil, nil
	}
	var server peer.Peer
	response, err := pb.NewClusterClient(v.conn).Status(ctx, &pb.StatusRequest{}, grpc.Peer(&server))
	if err != nil {
		return nil, err
	} else if !isSupported(response.Version) {
		return nil, status.Error(codes.Unimplemented, tooOld)
	} else if prove(&server); !isProven.Load() {
		return nil, status.Error(codes.Unavailable, "the connection was replaced")
	}
	return nil, nil
}

func needsProof(method string) bool {
	return strings.HasPrefix(method, "/conclave.v1.") &&
		method != pb.Channel_Connect_FullMethodName && method != pb.Cluster_Status_FullMethodName
}
