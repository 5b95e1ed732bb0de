package conclave

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"google.golang.org/grpc"
)

// Client is a connection to a cluster. Its locks, elections, queues, counters, barriers and
// sequences share one session, which it opens on first use and replaces after a loss.
type Client struct {
	scope
	config  Config
	members *members
	login   *login
	life    context.Context
	end     context.CancelCauseFunc

	sharedTurn chan struct{} // a mutex for shared that a context can interrupt
	shared     *Session

	mu       sync.Mutex
	sessions map[*Session]struct{} // nil once the client is closed
}

// scope offers the primitives, in a client's shared session or in one particular session.
type scope struct {
	client *Client
	fixed  *Session
}

// Connect validates the configuration and returns a client. Members are contacted on first use.
func Connect(config Config) (*Client, error) {
	if err := config.complete(); err != nil {
		return nil, err
	}
	members, err := dial(&config)
	if err != nil {
		return nil, err
	}
	c := &Client{
		config:     config,
		members:    members,
		login:      &login{user: config.User, password: config.Password, token: config.Token},
		sharedTurn: make(chan struct{}, 1),
		sessions:   map[*Session]struct{}{},
	}
	c.scope = scope{client: c}
	c.life, c.end = context.WithCancelCause(context.Background())
	return c, nil
}

// Close closes all of the client's sessions, which releases what they hold, and then its
// connections. If the cluster does not confirm within [Config.Timeout], the sessions expire.
func (c *Client) Close() error {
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
	select {
	case c.sharedTurn <- struct{}{}:
		defer func() { <-c.sharedTurn }()
	case <-ctx.Done():
		return nil, interrupted(ctx, false)
	}
	if c.shared == nil || c.shared.life.Err() != nil {
		s, err := c.NewSession(ctx, c.config.Session)
		if err != nil {
			return nil, err
		}
		c.shared = s
	}
	return c.shared, nil
}

// Conn returns a connection for the unary calls of package conclavepb that have no method here,
// such as listings. It logs in and fails over, and never repeats a request that may have applied.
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

// outlasts reports whether a service that failed with err can continue in a new session.
func (sc scope) outlasts(err error) bool {
	var failure *Error
	if sc.fixed != nil || !errors.As(err, &failure) || failure.isCertificate() {
		return false
	}
	return failure.Is(ErrSessionLost) || failure.Is(ErrUnavailable)
}
