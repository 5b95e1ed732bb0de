package conclave_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

const notServed = " does not serve Conclave's client API ("

func serveGRPC(t *testing.T, server *grpc.Server) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

// likePeerPort rejects every call without a message.
func likePeerPort(t *testing.T) string {
	reject := func(any, grpc.ServerStream) error { return status.Error(codes.Unimplemented, "") }
	return serveGRPC(t, grpc.NewServer(grpc.UnknownServiceHandler(reject)))
}

// likeMetricsPort knows no service.
func likeMetricsPort(t *testing.T) string { return serveGRPC(t, grpc.NewServer()) }

func webServer(t *testing.T, code int) string {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(code)
		_, _ = io.WriteString(w, "<html>\x00</html>")
	}))
	server.Config.Protocols = &http.Protocols{}
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// greeter sends only this text on each connection.
func greeter(t *testing.T, text string) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_, _ = io.WriteString(conn, text)
			go func() { _, _ = io.Copy(io.Discard, conn); _ = conn.Close() }()
		}
	}()
	return listener.Addr().String()
}

// callsOfEachKind has a call for each way to a member.
func callsOfEachKind(ctx context.Context, name string) map[string]func(*conclave.Client) error {
	return map[string]func(*conclave.Client) error{
		"lock":       func(c *conclave.Client) error { return errOf(c.Lock(ctx, name, conclave.Shared())) },
		"timestamp":  func(c *conclave.Client) error { return errOf(c.Timestamp(ctx)) },
		"safe point": func(c *conclave.Client) error { return errOf(c.SafePoint(name).Get(ctx)) },
		"channel":    func(c *conclave.Client) error { return errOf(c.NewSession(ctx, conclave.SessionOptions{})) },
		"progress":   func(c *conclave.Client) error { return errOf(c.Queue(name).CancelMatching(ctx, conclave.DeadOnly())) },
		"observe": func(c *conclave.Client) (err error) {
			for _, err = range c.Election(name + "-election").Observe(ctx) {
				break
			}
			return err
		},
	}
}

func TestWrongEndpointIsNamedWithItsCause(t *testing.T) {
	ctx, name := begin(t)
	secure := conclavetest.Start(t, conclavetest.Options{TLS: true}).Config.Endpoints[0]
	web := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(web.Close)
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AddCert(web.Certificate())
	for _, wrong := range []struct {
		address, want string
		tls           *tls.Config
	}{
		{likePeerPort(t), notServed, nil},
		{likeMetricsPort(t), notServed, nil},
		{webServer(t, 200), notServed + "HTTP 200", nil},
		{webServer(t, 302), notServed + "HTTP 302", nil},
		{webServer(t, 404), notServed + "HTTP 404", nil},
		{webServer(t, 403), ": a proxy or another server responded with HTTP 403", nil},
		{webServer(t, 503), ": a proxy or another server responded with HTTP 503", nil},
		{greeter(t, "HTTP/1.1 400 Bad Request\r\n\r\n<html>"), notServed, nil},
		{greeter(t, "SSH-2.0-OpenSSH_9.2\r\n"), notServed, nil},
		{greeter(t, "\x15\x03\x03\x00\x02\x02\x0a"), " seems to expect TLS", nil},
		{web.Listener.Addr().String(), notServed, trust},
		{strings.TrimPrefix(secure, "https://"), " seems to expect TLS; use https://", nil},
		{shared.Config.Endpoints[0], " does not seem to use TLS; use http://", trust},
	} {
		for kind, call := range callsOfEachKind(ctx, name) {
			// On a busy machine, so short a timeout may pass before the endpoint has responded.
			text, config := "", conclave.Config{Endpoints: []string{wrong.address}, TLS: wrong.tls}
			for config.Timeout = 20 * time.Millisecond; config.Timeout < 6*time.Second; config.Timeout *= 4 {
				client := connect(t, config)
				text = call(client).Error()
				if _ = client.Close(); strings.Contains(text, wrong.address+wrong.want) {
					break
				}
			}
			if !strings.Contains(text, wrong.address+wrong.want) || strings.ContainsAny(text, "<\x00\n") || strings.Contains(text, "UPGRADE") {
				t.Fatalf("%s: got %q, want %q", kind, text, wrong.address+wrong.want)
			}
		}
	}
}

func TestWrongEndpointsKeepTheirReasons(t *testing.T) {
	ctx, name := begin(t)
	config := conclave.Config{Endpoints: []string{likePeerPort(t), likeMetricsPort(t)}, Timeout: 2 * testTimeout}
	is(t, connect(t, config).Queue(name).Work(ctx, conclave.Router()), conclave.Reason("UNIMPLEMENTED"))
	config.User = "ann"
	err := errOf(connect(t, config).Timestamp(ctx))
	is(t, err, conclave.ErrLoginFailed)
	contains(t, err, notServed)
}

func TestWrongEndpointsAreSkipped(t *testing.T) {
	ctx, name := begin(t)
	wrong := []string{likePeerPort(t), likeMetricsPort(t), webServer(t, 404), webServer(t, 302)}
	for kind, call := range callsOfEachKind(ctx, name) {
		for _, user := range []string{"", "ann"} {
			if err := call(connect(t, conclave.Config{Endpoints: slices.Concat(wrong, shared.Config.Endpoints), User: user})); err != nil {
				t.Errorf("%s as %q: %v", kind, user, err)
			}
		}
	}

	p := startProxy(t)
	client := connect(t, conclave.Config{Endpoints: slices.Concat(p.config.Endpoints, wrong, shared.Config.Endpoints)})
	lock := must(client.Lock(ctx, name+"-held"))(t)
	p.disconnect()
	must(client.Queue(name).Put(ctx, conclave.NewJob{Attempts: 1}))(t)
	ok(t, lock.Unlock(ctx))
}
