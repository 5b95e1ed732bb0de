package conclave

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	pb "conclave.example/conclave/conclavepb"
)

const (
	responseBytesMax = 256 << 20
	// searchPause is the minimum time between searches for the leader.
	searchPause = time.Second
	// redialPause is how long a link counts as new. It limits the connections made in an outage.
	redialPause = 500 * time.Millisecond
	// anyAddress lets a new connection reach any address of a name, since the first one may hang.
	anyAddress = `{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}`
)

// member is one endpoint. If that is a load balancer, any member of the cluster may be behind it.
type member struct {
	index   int
	address string
	options []grpc.DialOption
	// link serves calls. spare, if any, is a new link for late renewals. Guarded by members.mu.
	link, spare *link
	// hasServed: a request has succeeded here, so the endpoint is right.
	hasServed atomic.Bool
}

func (m *member) noteSuccess() {
	if !m.hasServed.Load() { // A store would make concurrent calls contend for the cache line.
		m.hasServed.Store(true)
	}
}

// dial returns a connection, which is made on first use.
func (m *member) dial() *grpc.ClientConn {
	conn, _ := m.tryDial() // It has succeeded before.
	return conn
}

func (m *member) tryDial() (*grpc.ClientConn, error) {
	check := &versionCheck{}
	conn, err := grpc.NewClient("dns:///"+m.address, append(slices.Clip(m.options), grpc.WithPerRPCCredentials(check))...)
	check.conn = conn
	return conn, err
}

// members chooses the link that serves a client's calls. Links that it returns must be released.
type members struct {
	all []*member

	mu         sync.Mutex
	current    *member
	tenure     context.Context // ends when current or its link changes
	endTenure  context.CancelFunc
	nextSearch time.Time
	spares     int // how often a spare was asked for
	isClosed   bool
}

func newMembers(config *Config) (*members, error) {
	// gRPC's default would leave a restarted member unused for up to two minutes.
	reconnect := grpcbackoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(provable{transportSecurity(config)}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 5 * time.Second}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(responseBytesMax)),
		grpc.WithDisableServiceConfig(), // It would be looked up in DNS.
		grpc.WithDefaultServiceConfig(anyAddress),
	}
	ms := &members{}
	for index, address := range config.Endpoints {
		m := &member{index: index, address: address, options: options}
		conn, err := m.tryDial()
		if err != nil {
			ms.close()
			return nil, newError(ErrInvalid, "the endpoint %q: %v", address, err)
		}
		m.link = newLink(m)
		m.link.conns[laneControl] = conn
		ms.all = append(ms.all, m)
	}
	ms.current = ms.all[0]
	ms.tenure, ms.endTenure = context.WithCancel(context.Background())
	return ms, nil
}

func (ms *members) close() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.isClosed = true
	for _, m := range ms.all {
		m.link.close()
		m.link.release()
	}
}

// pick returns the current link, and a context that ends when the client leaves it.
func (ms *members) pick() (*link, context.Context) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.current.link.use(), ms.tenure
}

func (ms *members) linkOf(m *member) *link {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return m.link.use()
}

// pickOther returns a link that has no silent calls: preferably the current one, else another
// member's, else a new one. Sessions that are late together share that.
func (ms *members) pickOther(silent map[*link]int) *link {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for step := range ms.all {
		if l := ms.after(ms.current, step).link; silent[l] == 0 {
			return l.use()
		}
	}
	ms.spares++
	m := ms.after(ms.current, ms.spares)
	if m.spare == nil || silent[m.spare] > 0 {
		spare := newLink(m)
		m.spare = spare
		time.AfterFunc(redialPause, func() { ms.dropSpare(spare) })
	}
	return m.spare.use()
}

func (ms *members) dropSpare(spare *link) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if spare.member.spare == spare {
		spare.member.spare = nil
	}
	spare.release()
}

// prefer switches to a link that has responded, if the current one has silent calls.
func (ms *members) prefer(l *link, silent map[*link]int) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if current := ms.current.link; current != l && silent[current] > 0 && !ms.isClosed {
		l.use()
		l.member.link.release()
		l.member.link = l
		ms.switchTo(l.member)
	}
}

// leave gives up a link that has failed, unless another call has already done so.
func (ms *members) leave(l *link) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	m := l.member
	if m.link != l || ms.isClosed {
		return
	}
	if time.Since(l.created) >= redialPause {
		m.link = newLink(m)
		l.release()
	}
	if next := ms.after(m, 1); ms.current == m && next.link != l {
		ms.switchTo(next)
	}
}

// move switches members, unless another call has already left from.
func (ms *members) move(from, to *member) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.current == from {
		ms.switchTo(to)
	}
}

func (ms *members) switchTo(m *member) {
	ms.endTenure()
	ms.current = m
	ms.tenure, ms.endTenure = context.WithCancel(context.Background())
}

func (ms *members) after(m *member, steps int) *member {
	return ms.all[(m.index+steps)%len(ms.all)]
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
			l, status := c.members.linkOf(c.members.after(from, step)), &pb.StatusResponse{}
			defer l.release()
			failure := c.control().send(ctx, l, pb.Cluster_Status_FullMethodName, &pb.StatusRequest{}, status)
			if failure == nil && status.GetHeader().GetMemberId() == leader && isSupported(status.Version) {
				c.members.move(from, l.member)
			}
		}()
	}
}
