package conclave

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
)

// A proxy may allow as few as 100 streams on a connection.
const (
	// controlStreamsMax is how many long streams may accompany the renewals. Most clients have no
	// more, and so learn from their renewals when the member behind those streams hangs.
	controlStreamsMax = 4
	streamsMax        = 64
)

// lane is a kind of call with a connection of its own, where other kinds cannot delay it.
type lane int

const (
	laneCalls lane = iota
	// laneControl carries renewals, logins and channels.
	laneControl
	// laneReleases carries the releases and job outcomes that are not on a channel.
	laneReleases
	lanes
)

// link is a set of connections to one endpoint, each made on first use. Behind a load balancer, a
// new link is the only way to another member.
type link struct {
	member  *member
	created time.Time
	// life ends when the link is closed.
	life context.Context
	end  context.CancelFunc
	// users counts the attempts in progress, and the member while this is its link.
	users atomic.Int64
	login *loginAttempt // in progress; guarded by login.mu

	mu    sync.Mutex
	conns [lanes]*grpc.ClientConn
	// streams counts the long streams of the connections that have carried some.
	streams  map[*grpc.ClientConn]int
	channels []*channel // oldest first; only the last takes calls
}

// newLink returns a link with one user.
func newLink(m *member) *link {
	l := &link{member: m, created: time.Now(), streams: map[*grpc.ClientConn]int{}}
	l.life, l.end = context.WithCancel(context.Background())
	return l.use()
}

func (l *link) use() *link {
	l.users.Add(1)
	return l
}

// release closes the link after its last user.
func (l *link) release() {
	if l.users.Add(-1) == 0 {
		l.end()
		go l.close() // It waits for gRPC's goroutines.
	}
}

func (l *link) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	// Closing fails only if it is repeated.
	for conn := range l.streams {
		_ = conn.Close()
	}
	for _, conn := range l.conns {
		if conn != nil {
			_ = conn.Close()
		}
	}
}

func (l *link) conn(lane lane) *grpc.ClientConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns[lane] == nil {
		l.conns[lane] = l.member.dial()
	}
	return l.conns[lane]
}

// streamConn returns a connection with room for a call that may last, until done is called.
func (l *link) streamConn() (conn *grpc.ClientConn, done func()) {
	control := l.conn(laneControl)
	l.mu.Lock()
	defer l.mu.Unlock()
	if conn = control; l.streams[control] >= controlStreamsMax {
		conn = l.roomyConn(control)
	}
	l.streams[conn]++
	return conn, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.streams[conn]--
	}
}

func (l *link) roomyConn(except *grpc.ClientConn) *grpc.ClientConn {
	for conn, streams := range l.streams {
		if conn != except && streams < streamsMax {
			return conn
		}
	}
	return l.member.dial()
}
