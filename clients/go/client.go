package conclave

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
)

// Client is a connection to a cluster. Its locks, elections, queues, counters, barriers, sequences
// and safe points share one session, which it opens on first use and replaces after a loss.
type Client struct {
	scope
	config  Config
	members *members
	login   *login
	oracle  *oracle
	life    context.Context
	end     context.CancelCauseFunc
	// Only tests change them.
	attemptTimeout, pinInterval time.Duration

	// pinned has the *pin of each open transaction, by its transactionKey. Its session may be lost.
	pinned sync.Map

	close func() error // runs once
	// trouble is the last temporary failure of an attempt; nil after a success.
	trouble atomic.Pointer[Error]
	// isInOutage: the last attempt that ran its course failed through its member's fault.
	isInOutage atomic.Bool
	// wasServed: some attempt has succeeded, so the configuration has been right.
	wasServed atomic.Bool
	// hasLostSession: a session was lost, and none has been opened since.
	hasLostSession atomic.Bool
	notices        sync.Map // the subjects of waits that were logged
	obstacles      *obstacles

	progressWarnings   progressWarnings
	groupSnoozeWarning sync.Once

	middleware atomic.Pointer[middleware]

	mu       sync.Mutex
	shared   *opening
	sessions map[*Session]struct{} // nil once the client is closed
}

// opening is an attempt to open the shared session. Concurrent calls share its outcome.
type opening struct {
	done    chan struct{}
	session *Session
	err     error
}

// isSpent reports whether the attempt has failed or its session has ended.
func (o *opening) isSpent() bool {
	select {
	case <-o.done:
		return o.err != nil || o.session.life.Err() != nil
	default:
		return false
	}
}

// scope offers the primitives, in a client's shared session or in one particular session.
type scope struct {
	client *Client
	fixed  *Session
}

// Connect validates the configuration and returns a client. Members are contacted on first use.
func Connect(config Config) (*Client, error) {
	var tokenFile string
	if len(config.Endpoints) == 0 {
		tokenFile = os.Getenv("CONCLAVE_AUTH_JWT_TOKEN_FILE")
	}
	if err := config.complete(); err != nil {
		return nil, err
	}
	members, err := newMembers(&config)
	if err != nil {
		return nil, err
	}
	c := &Client{
		config:         config,
		attemptTimeout: attemptTimeout,
		pinInterval:    pinInterval,
		members:        members,
		login:          newLogin(&config, tokenFile),
		sessions:       map[*Session]struct{}{},
	}
	c.oracle, c.obstacles = &oracle{client: c}, newObstacles(c)
	c.middleware.Store(&middleware{})
	c.scope, c.close = scope{client: c}, sync.OnceValue(c.shutDown)
	c.life, c.end = context.WithCancelCause(context.Background())
	return c, nil
}

// Close closes all of the client's sessions, which releases what they hold, and then its
// connections. If the cluster does not confirm within [Config.Timeout], the sessions expire. Further
// calls wait for the first. [Session.Close] tells what becomes of jobs.
func (c *Client) Close() error { return c.close() }

func (c *Client) shutDown() error {
	c.mu.Lock()
	sessions := slices.Collect(maps.Keys(c.sessions))
	c.sessions = nil
	c.mu.Unlock()

	failures := make([]error, len(sessions))
	var closing sync.WaitGroup
	for i, s := range sessions {
		closing.Go(func() { failures[i] = s.Close(context.Background()) })
	}
	closing.Wait()
	c.end(errClosed())
	c.members.close()
	return errors.Join(failures...)
}

// Session returns the session that the client's methods share, and opens one if there is none or
// it was lost.
func (c *Client) Session(ctx context.Context) (*Session, error) {
	if ctx.Err() == nil {
		o := c.openShared()
		select {
		case <-o.done:
			return o.session, o.err
		case <-ctx.Done():
			return nil, c.unanswered(ctx)
		}
	}
	return nil, interrupted(ctx, false)
}

// unanswered returns the error of a call whose context ended while it waited for a shared request.
func (c *Client) unanswered(ctx context.Context) *Error {
	silence := newError(ErrUnavailable, "no response from %s", strings.Join(c.config.Endpoints, ", "))
	return c.explain(interrupted(ctx, false), cmp.Or(c.trouble.Load(), silence))
}

func (c *Client) openShared() *opening {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.shared == nil || c.shared.isSpent() {
		o := &opening{done: make(chan struct{})}
		c.shared = o
		go func() {
			defer close(o.done)
			o.session, o.err = c.newSession(context.Background(), c.control(), c.config.Session)
		}()
	}
	return c.shared
}

// Conn returns a connection for the unary calls of package conclavepb that have no method here,
// such as listings. It logs in and fails over, and never repeats a request that may have applied.
// It takes each call for a write; see [DespiteLoss].
func (c *Client) Conn() grpc.ClientConnInterface { return c.once() }

// track registers a session for Close, and reports whether the client is still open.
func (c *Client) track(s *Session) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sessions == nil {
		return false
	}
	c.sessions[s] = struct{}{}
	context.AfterFunc(s.life, func() {
		_ = s.Close(context.Background()) // Waits for a close in progress, which needs the connections.
		s.reportLoss()
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.sessions, s)
	})
	return true
}

func (c *Client) isClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sessions == nil
}

func errClosed() *Error { return newError(ErrClientClosed, "the client is closed") }

func (sc scope) session(ctx context.Context) (*Session, error) {
	if sc.fixed != nil {
		return sc.fixed, nil
	}
	return sc.client.Session(ctx)
}

// sessionToWrite is session for a call that changes something.
func (sc scope) sessionToWrite(ctx context.Context) (*Session, error) {
	if err := checkBlocks(ctx); err != nil {
		return nil, err
	}
	return sc.session(ctx)
}

// transientReasons are rejections that need no change to the program or its permissions.
var transientReasons = []Reason{
	"TOO_MANY_WAITS", "TOO_MANY_JOBS", "TOO_MANY_LOCKS", "NO_SPACE", "PLACE_LOST", errCancelled,
}

// shouldRetry reports whether a worker or leader loop that failed with err should try again.
func (sc scope) shouldRetry(err error) bool {
	var failure *Error
	switch {
	case !errors.As(err, &failure):
		return false
	case slices.Contains(transientReasons, failure.Reason):
		return true
	case failure.isUnrouted:
		return sc.client.wasServed.Load() // Then the route will probably return.
	case sc.fixed != nil:
		return false
	case failure.isCertificate() || failure.isStaleToken:
		return sc.client.wasServed.Load() // Then it is probably being replaced.
	}
	return failure.Is(ErrSessionLost) || failure.Is(ErrUnavailable)
}
