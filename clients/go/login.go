package conclave

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
)

// loginTimeout is generous because password verification is deliberately slow.
const loginTimeout = 10 * time.Second

// errLoginAgain marks a rejected token that the next attempt replaces.
const errLoginAgain Reason = "LOGIN_AGAIN"

// login holds a client's credentials and its token, which is valid on all members.
type login struct {
	user, password string

	mu      sync.Mutex
	token   string // empty while authentication is disabled
	isKnown bool
}

type loginAttempt struct {
	done    chan struct{}
	token   string
	failure *Error
}

// tokenFor returns the token, and first logs in at m if there is none. The login outlives ctx, or
// one that is slower than an attempt would never succeed.
func (l *login) tokenFor(ctx context.Context, m *member) (string, *Error) {
	l.mu.Lock()
	if l.isKnown || l.user == "" {
		defer l.mu.Unlock()
		return l.token, nil
	}
	if m.login == nil {
		m.login = &loginAttempt{done: make(chan struct{})}
		go l.logIn(m, m.login)
	}
	attempt := m.login
	l.mu.Unlock()
	select {
	case <-attempt.done:
		return attempt.token, attempt.failure
	case <-ctx.Done():
		return "", newError(ErrUnavailable, "no response to the login request")
	}
}

func (l *login) logIn(m *member, attempt *loginAttempt) {
	ctx, cancel := context.WithTimeout(context.Background(), loginTimeout)
	defer cancel()
	request := &etcdserverpb.AuthenticateRequest{Name: l.user, Password: l.password}
	response, err := etcdserverpb.NewAuthClient(m.conn).Authenticate(ctx, request)

	l.mu.Lock()
	defer l.mu.Unlock()
	defer close(attempt.done)
	m.login = nil
	if err == nil || rpctypes.Error(err) == rpctypes.ErrAuthNotEnabled {
		attempt.token = response.GetToken()
		l.token, l.isKnown = attempt.token, true
		return
	}
	attempt.failure = fromStatus(err, false)
	attempt.failure.MayHaveApplied = false
	if attempt.failure.code == codes.ResourceExhausted {
		attempt.failure.Reason = "OVERLOADED"
	} else if !attempt.failure.isTemporary() {
		attempt.failure.Reason = ErrLoginFailed
	}
}

// review forgets a token that a member rejected, and then makes the failure temporary.
func (l *login) review(token string, failure *Error) *Error {
	if failure == nil || failure.code != codes.Unauthenticated || l.user == "" {
		return failure
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.token == token {
		l.isKnown = false
	}
	return &Error{Reason: errLoginAgain, Message: failure.Message, MayHaveApplied: failure.MayHaveApplied}
}

// withToken replaces the outgoing metadata, which may be meant for the application's own servers.
func withToken(ctx context.Context, token string) context.Context {
	headers := metadata.MD{}
	if token != "" {
		headers.Set(rpctypes.TokenFieldNameGRPC, token)
	}
	return metadata.NewOutgoingContext(ctx, headers)
}
