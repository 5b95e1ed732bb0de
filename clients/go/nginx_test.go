package conclave_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

const nginxConfig = `daemon off; master_process off; pid nginx.pid; events {}
http {
	access_log off;
	client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3; uwsgi_temp_path t4; scgi_temp_path t5;
	%s
}`

// behindNginx returns a client that reaches the shared member through nginx, whose limits are the
// default ones except for directives.
func behindNginx(t *testing.T, directives string) *conclave.Client {
	return connect(t, startNginx(t, directives))
}

func startNginx(t *testing.T, directives string) conclave.Config {
	address := unusedAddress(t)
	runNginx(t, fmt.Sprintf("server { listen %s http2; %s location / { grpc_pass grpc://%s; } }", address, directives, sharedAddress()))
	return conclave.Config{Endpoints: []string{address}}
}

func sharedAddress() string { return strings.TrimPrefix(shared.Config.Endpoints[0], "http://") }

func runNginx(t *testing.T, servers string) {
	directory, config := t.TempDir(), fmt.Sprintf(nginxConfig, servers)
	ok(t, os.WriteFile(filepath.Join(directory, "nginx.conf"), []byte(config), 0o600))
	binary, err := exec.LookPath("nginx")
	if err != nil {
		if os.Getenv("CI") != "" {
			t.Fatal(err)
		}
		t.Skip("needs nginx on the PATH")
	}
	nginx := exec.Command(binary, "-p", directory, "-e", "stderr", "-c", "nginx.conf")
	nginx.Stderr = t.Output()
	ok(t, nginx.Start())
	t.Cleanup(func() { _, _ = nginx.Process.Kill(), nginx.Wait() })
}

func TestTheManualsNginxPassesALargeToken(t *testing.T) {
	ctx, _ := begin(t)
	forGRPC, forJSON, member := unusedAddress(t), unusedAddress(t), sharedAddress()
	addresses := strings.NewReplacer("10.0.0.100:2379", forGRPC, "10.0.0.100:8379", forJSON,
		"10.0.0.1:2379", member, "10.0.0.2:2379", member, "10.0.0.3:2379", member)
	runNginx(t, addresses.Replace(string(must(os.ReadFile("../../contrib/proxies/nginx.conf"))(t))))
	token := strings.Repeat("x", 60_000)
	must(connect(t, conclave.Config{Endpoints: []string{forGRPC}, Token: token}).Timestamp(ctx))(t)

	request := must(http.NewRequestWithContext(ctx, "GET", "http://"+forJSON+"/health", nil))(t)
	request.Header.Set("Authorization", token)
	response := must(http.DefaultClient.Do(request))(t)
	defer response.Body.Close()
	equal(t, response.StatusCode, http.StatusOK)
}

func TestLongCallsDoNotUseUpAProxysStreams(t *testing.T) {
	ctx, name := begin(t)
	client := behindNginx(t, "")
	const many = 150
	lock, q := must(client.Lock(ctx, name))(t), client.Queue(name)
	for range many {
		next, stop := iter.Pull2(client.Election(name + "-election").Observe(ctx))
		defer stop()
		_, err, _ := next()
		ok(t, err)
	}
	numbers := must(q.PutAll(ctx, make([]conclave.NewJob, many)...))(t)
	contexts := make(chan context.Context, many)
	work(t, ctx, q, blocked(contexts), conclave.Concurrency(many), conclave.StopTimeout(0))
	var results []<-chan error
	for _, number := range numbers {
		results = append(results, spawn(func() error { return errOf(q.Result(ctx, number)) }))
	}
	var running []context.Context
	for range many {
		running = append(running, receive(t, contexts))
	}
	for _, number := range numbers {
		must(q.Cancel(ctx, number))(t)
	}
	for i := range many {
		// A list of claims, which has no reasons, may overtake the event.
		if cause := causeOf(t, running[i]); !errors.Is(cause, conclave.ErrClaimLost) {
			is(t, cause, conclave.ErrJobCancelled)
		}
		is(t, receive(t, results[i]), conclave.ErrJobCancelled)
	}
	ok(t, lock.Unlock(ctx))
}

func TestOnlyTheRequestThatAProxyRejectsFails(t *testing.T) {
	ctx, name := begin(t)
	for limit, tooLarge := range map[string]int{"1m": 1 << 20, "2k": 3000} {
		client := behindNginx(t, "client_max_body_size "+limit+";")
		lock := must(client.Lock(ctx, name))(t)
		waited := spawn(func() error {
			return client.WithLock(ctx, name, func(context.Context, *conclave.Lock) error { return nil })
		})
		q := client.Queue(name + limit)
		is(t, errOf(q.Put(ctx, conclave.NewJob{Body: make([]byte, tooLarge)})), conclave.ErrTooLarge)
		// Together, these exceed the limit too.
		body := make([]byte, min(tooLarge/3, 3500))
		var puts []<-chan error
		for range 2 * tooLarge / len(body) {
			puts = append(puts, spawn(func() error { return errOf(q.Put(ctx, conclave.NewJob{Body: body})) }))
		}
		for _, done := range puts {
			ok(t, receive(t, done))
		}
		equal(t, must(q.Info(ctx))(t).Ready, uint64(len(puts)))
		ok(t, lock.Unlock(ctx))
		ok(t, receive(t, waited))
	}
}

func TestLoopsOutlastAProxys404(t *testing.T) {
	ctx, name := begin(t)
	flag := filepath.Join(t.TempDir(), "unrouted")
	p := startProxy(t)
	p.redirect(&conclavetest.Cluster{Config: startNginx(t, fmt.Sprintf("if (-f %s) { return 404; }", flag))})
	config := p.config
	config.Session.TTL = 2 * time.Second
	client, log := logging(t, config)
	q, started := client.Queue(name), make(chan struct{}, 1)
	handler := func(context.Context, *conclave.Job) error { started <- struct{}{}; return nil }
	session := must(client.Session(ctx))(t)

	ok(t, os.WriteFile(flag, nil, 0o600))
	p.cut() // The session's channel would outlast its route.
	unimplemented := conclave.Reason("UNIMPLEMENTED")
	is(t, connect(t, config).Queue(name).Work(ctx, handler), unimplemented)
	is(t, errOf(q.Info(ctx)), unimplemented)
	receive(t, session.Context().Done())
	work(t, ctx, q, handler)
	led := spawn(func() error {
		return client.Election(name).Lead(ctx, nil, func(context.Context, *conclave.Leadership) error { return nil })
	})
	eventually(t, func() bool { return log.count("cannot claim jobs") > 0 && log.count("campaigning again") > 0 })

	ok(t, os.Remove(flag))
	ok(t, receive(t, led))
	put(t, ctx, shared.Client(t).Queue(name), "")
	receive(t, started)
}

// withoutEvents returns a client whose stream of events is silent from its start.
func withoutEvents(t *testing.T) *conclave.Client {
	hung := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { hung.Close() })
	return behindNginx(t, fmt.Sprintf("location /conclave.v1.Session/Watch { grpc_pass grpc://%s; }", hung.Addr()))
}

func TestRenewalsRevealAnEndedClaim(t *testing.T) {
	ctx, name := begin(t)
	q, contexts := withoutEvents(t).Queue(name), make(chan context.Context, 2)
	work(t, ctx, q, blocked(contexts), conclave.Concurrency(2), conclave.StopTimeout(0))
	put(t, ctx, q, "")
	kept := receive(t, contexts)
	number := put(t, ctx, q, "")
	cancelled := receive(t, contexts)
	must(q.Cancel(ctx, number))(t)
	is(t, causeOf(t, cancelled), conclave.ErrClaimLost)
	ok(t, kept.Err())
}

func TestRenewalsReplaceAStreamThatIsSilentFromItsStart(t *testing.T) {
	ctx, name := begin(t)
	deaf := withoutEvents(t)
	s := newShards(t)
	s.serve(ctx, deaf.Slots(name+"-slots", 2), "", nil)
	outer := must(deaf.Lock(ctx, name, conclave.Reentrant("a")))(t)
	ok(t, must(deaf.Lock(ctx, name, conclave.Reentrant("a")))(t).Unlock(ctx))
	ok(t, shared.Client(t).ForceRelease(ctx, name, outer.Token(), "stuck"))
	is(t, causeOf(t, outer.Context()), conclave.ErrForced)
	s.await(2, 2)
}
