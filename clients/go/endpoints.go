package conclave

// An endpoint may be a peer port or a web server, or disagree about TLS, and gRPC's errors name neither
// it nor the cause. So until an endpoint has served this client, its failures get their likely cause. If
// it rejects the client API as a whole, calls try the others, and fail once all have done so.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
)

// diagnose returns the failure of an attempt. Unless it is a member's verdict, it then names the endpoint.
func (l *link) diagnose(failure *Error) *Error {
	m := l.member
	if isTooOld(failure) {
		return m.tooOld()
	} else if m.hasServed.Load() {
		return m.locate(failure)
	} else if failure.httpCode == 0 && lacksService(failure) {
		return m.wrongEndpoint(failure, "unknown gRPC service")
	} else if isWebRejection(failure.httpCode) {
		return m.wrongEndpoint(failure, httpStatus(failure.httpCode))
	}
	located := m.locate(failure)
	if failure.Reason == ErrUnavailable {
		located.Message = cmp.Or(m.likelyCause(failure), located.Message)
	}
	return located
}

// locate adds the endpoint to a copy of the failure, or returns a member's verdict as it is.
func (m *member) locate(failure *Error) *Error {
	if failure.Reason != ErrUnavailable && failure.code != codes.Unimplemented && failure.httpCode == 0 {
		return failure
	}
	located := failure.at(m)
	if failure.code == codes.DeadlineExceeded {
		located.Message = m.address + ": no response in time"
	}
	return located
}

func lacksService(failure *Error) bool {
	return failure.code == codes.Unimplemented && (failure.Message == "" || strings.HasPrefix(failure.Message, "unknown service"))
}

// isWebRejection reports whether an HTTP status is final, and not about credentials or size.
func isWebRejection(httpCode int) bool {
	reason := fromProxy(httpCode, codes.Unknown, false).Reason
	return reason == errRejected || reason == errUnimplemented
}

// wrongEndpoint returns the failure of a request that has reached no member, so that it is safe to repeat.
func (m *member) wrongEndpoint(failure *Error, detail string) *Error {
	return &Error{Reason: failure.Reason, Message: m.doesNotServe(detail), wrongEndpoint: m, isLocated: true}
}

func (m *member) doesNotServe(detail string) string {
	return fmt.Sprintf("%s does not serve Conclave's client API (%s); it may be a peer port, a metrics port or another server. "+
		"The client port is 2379 by default", m.address, detail)
}

// likelyCause explains a temporary failure, or returns "". gRPC offers only text. A text with "tls: "
// keeps that, for [Error.isCertificate].
func (m *member) likelyCause(failure *Error) string {
	says := func(texts ...string) bool {
		return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(failure.Message, text) })
	}
	const notTLS, notHTTP2 = "tls: first record does not look like a TLS handshake", "tls: no application protocol"
	wasClosed := says("EOF", "connection reset", "broken pipe")
	switch {
	case failure.httpCode/100 == 2:
		return m.doesNotServe(httpStatus(failure.httpCode) + ", but not gRPC")
	case says(errExpectsTLS.Error()):
		return m.address + " seems to expect TLS; use https://"
	case says(notTLS):
		return m.address + " does not seem to use TLS; use http:// (" + notTLS + ")"
	case says("handshake failed") && wasClosed:
		return m.address + " does not seem to use TLS; use http:// (it closed the connection, as a proxy without a backend also does)"
	case says(notHTTP2):
		return m.doesNotServe(notHTTP2)
	case says("remote error: tls: ") && says("certificate"):
		return m.address + " needs a client certificate that it trusts, or is a peer port: " + failure.Message
	case says("frame too large", "not a settings frame", "missing selected ALPN", "preface: unexpected EOF"):
		return m.doesNotServe("its response is not HTTP/2")
	case says("preface", "initial settings", "write tcp") && wasClosed:
		return m.address + " closed the connection; it may expect TLS (https://) or a client certificate, " +
			"or be a proxy without a backend or another server"
	case failure.code == codes.DeadlineExceeded:
		return m.address + ": no response in time; it may be unreachable, without a quorum, or another server"
	}
	return ""
}

func httpStatus(code int) string { return fmt.Sprintf("HTTP %d %s", code, http.StatusText(code)) }

var errExpectsTLS = errors.New("the server seems to expect TLS")

// demandForTLS matches a TLS alert, and the HTTP error that members and web servers send instead.
var demandForTLS = regexp.MustCompile(`(?s)^(\x15\x03|HTTP/1\.\d 400 .*\b(TLS|HTTPS)\b)`)

// plaintext makes connections without TLS that recognize a TLS server.
type plaintext struct {
	credentials.TransportCredentials
}

func (p plaintext) Clone() credentials.TransportCredentials { return p }

func (p plaintext) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return p.TransportCredentials.ClientHandshake(ctx, authority, &plainConn{Conn: conn})
}

type plainConn struct {
	net.Conn
	hasRead bool
}

func (c *plainConn) Read(buffer []byte) (int, error) {
	n, err := c.Conn.Read(buffer)
	if !c.hasRead && demandForTLS.Match(buffer[:n]) {
		return 0, errExpectsTLS
	}
	c.hasRead = true
	return n, err
}
