package conclave

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	pb "conclave.example/conclave/conclavepb"
)

const (
	responseBytesMax = 256 << 20
	// searchPause is the minimum time between searches for the leader.
	searchPause = time.Second
)

// member is the connection to one endpoint.
type member struct {
	index int
	conn  *grpc.ClientConn
	login *loginAttempt // in progress; guarded by login.mu

	mu      sync.Mutex
	channel *channel
}

// members chooses the member that serves a client's calls.
type members struct {
	all []*member

	mu         sync.Mutex
	current    *member
	tenure     context.Context // ends when current changes
	endTenure  context.CancelFunc
	nextSearch time.Time
}

func dial(config *Config) (*members, error) {
	security := insecure.NewCredentials()
	if config.TLS != nil {
		security = credentials.NewTLS(config.TLS)
	}
	// gRPC's default would leave a restarted member unused for up to two minutes.
	reconnect := grpcbackoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}
	ms := &members{}
	for index, address := range config.Endpoints {
		conn, err := grpc.NewClient("passthrough:///"+address,
			grpc.WithTransportCredentials(security),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 5 * time.Second}),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(responseBytesMax)))
		if err != nil {
			ms.close()
			return nil, newError(ErrInvalid, "the endpoint %q: %v", address, err)
		}
		ms.all = append(ms.all, &member{index: index, conn: conn})
	}
	ms.current = ms.all[0]
	ms.tenure, ms.endTenure = context.WithCancel(context.Background())
	return ms, nil
}

func (ms *members) close() {
	for _, m := range ms.all {
		_ = m.conn.Close() // Fails only if it is closed already.
	}
}

// pick returns the current member, and a context that ends when the client leaves it.
func (ms *members) pick() (*member, context.Context) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.current, ms.tenure
}

func (ms *members) after(m *member, steps int) *member {
	return ms.all[(m.index+steps)%len(ms.all)]
}

// move switches members, unless another call has already left from.
func (ms *members) move(from, to *member) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.current == from && from != to {
		ms.endTenure()
		ms.current = to
		ms.tenure, ms.endTenure = context.WithCancel(context.Background())
	}
}

func (ms *members) isSearchDue() bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if time.Now().Before(ms.nextSearch) {
		return false
	}
	ms.nextSearch = time.Now().Add(searchPause)
	return true
}

// followLeader looks for the leader in the background if a follower sent this response. Calls to
// the leader save a hop.
func (c *Client) followLeader(from *member, response any) {
	headed, ok := response.(interface{ GetHeader() *pb.ResponseHeader })
	if !ok {
		return
	}
	leader := headed.GetHeader().GetLeaderId()
	if leader == 0 || leader == headed.GetHeader().GetMemberId() || !c.members.isSearchDue() {
		return
	}
	for step := 1; step < len(c.members.all); step++ {
		go func() {
			ctx, cancel := context.WithTimeout(c.life, searchPause)
			defer cancel()
			m, status := c.members.after(from, step), &pb.StatusResponse{}
			failure := c.reading().send(ctx, m, pb.Cluster_Status_FullMethodName, &pb.StatusRequest{}, status)
			if failure == nil && status.GetHeader().GetMemberId() == leader {
				c.members.move(from, m)
			}
		}()
	}
}
