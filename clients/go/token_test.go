package conclave_test

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

// disagreeingMembers starts a leader and a follower. Each accepts only the tokens that it has signed.
func disagreeingMembers(t *testing.T, ctx context.Context) (leader, follower string) {
	peers := "a=http://" + unusedAddress(t) + ",b=http://" + unusedAddress(t)
	var endpoints []string
	for _, name := range []string{"a", "b"} {
		endpoint, key := unusedAddress(t), filepath.Join(t.TempDir(), "key")
		ok(t, os.WriteFile(key, []byte(strings.Repeat(name, 32)), 0o600))
		command := exec.Command(cmp.Or(os.Getenv("CONCLAVE_BINARY"), "conclave"), "serve", "--name", name, "--members", peers,
			"--data-dir", t.TempDir(), "--listen-client-urls", "http://"+endpoint,
			"--auth-token", "jwt,sign-method=HS256,priv-key="+key, "--bcrypt-cost", "4")
		command.Env = []string{}
		ok(t, command.Start())
		t.Cleanup(func() { _ = command.Process.Kill(); _ = command.Wait() })
		endpoints = append(endpoints, endpoint)
	}
	first := connect(t, conclave.Config{Endpoints: endpoints[:1], Timeout: testTimeout})
	must(first.Timestamp(ctx))(t)
	header := must(pb.NewClusterClient(first.Conn()).Status(ctx, &pb.StatusRequest{}))(t).Header
	if header.LeaderId != header.MemberId {
		slices.Reverse(endpoints)
	}
	return endpoints[0], endpoints[1]
}

func TestAHolderOutlastsALeaderThatRejectsItsToken(t *testing.T) {
	const ttl = 6 * time.Second
	ctx, name := begin(t)
	leader, follower := disagreeingMembers(t, ctx)
	cluster := &conclavetest.Cluster{Env: []string{"CONCLAVE_ENDPOINTS=" + follower}}
	for _, arguments := range []string{"user add root", "user grant root root", "auth enable"} {
		administer(t, ctx, cluster, arguments, "pw")
	}
	file := filepath.Join(t.TempDir(), "token")
	issue := func(member string) {
		login, issued := &etcdserverpb.AuthenticateRequest{Name: "root", Password: "pw"}, &etcdserverpb.AuthenticateResponse{}
		conn := connect(t, conclave.Config{Endpoints: []string{member}}).Conn()
		ok(t, conn.Invoke(ctx, "/etcdserverpb.Auth/Authenticate", login, issued))
		ok(t, os.WriteFile(file, []byte(issued.Token+"\n"), 0o600))
	}
	endLogins := func() {
		ok(t, os.Remove(file))
		administer(t, ctx, cluster, "user passwd root", "pw")
	}

	issue(leader)
	connectWithFile := func(timeout time.Duration) *conclave.Client {
		client := connect(t, conclave.Config{
			Endpoints: []string{leader, follower}, Timeout: timeout, Session: conclave.SessionOptions{TTL: ttl},
		})
		client.SetTokenSource(conclave.TokenFile(file))
		return client
	}
	observeChange := func(client *conclave.Client) <-chan error {
		next, stop := iter.Pull2(client.Election("observed").Observe(ctx))
		_, err, _ := next()
		ok(t, err)
		return spawn(func() error { defer stop(); _, err, _ := next(); return err })
	}
	client := connectWithFile(testTimeout)
	lock := must(client.Lock(ctx, name))(t)
	endLogins()
	issue(follower)
	time.Sleep(ttl)
	ok(t, context.Cause(lock.Context()))

	observed, rejected := observeChange(client), observeChange(connectWithFile(ttl/2))
	endLogins()
	other := connect(t, conclave.Config{Endpoints: []string{follower}, User: "root", Password: "pw"})
	must(other.Election("observed").Campaign(ctx, nil))(t)
	loss := causeOf(t, lock.Context())
	is(t, loss, conclave.ErrSessionExpired)
	if !regexp.MustCompile(`:\d+ rejected a renewal: \w`).MatchString(loss.Error()) {
		t.Fatalf("no rejection in %q", loss)
	}
	is(t, receive(t, rejected), conclave.ErrLoginFailed)
	issue(follower)
	ok(t, receive(t, observed))
}

func TestAnObserverAwaitsALateTokenAfterAnOutage(t *testing.T) {
	ctx, name := begin(t)
	cluster, proxy := conclavetest.Start(t, conclavetest.Options{}), startProxy(t)
	proxy.redirect(cluster)
	for _, arguments := range []string{"user add root", "user grant root root", "auth enable"} {
		administer(t, ctx, cluster, arguments, "pw")
	}
	issue := func() string {
		login, issued := &etcdserverpb.AuthenticateRequest{Name: "root", Password: "pw"}, &etcdserverpb.AuthenticateResponse{}
		ok(t, cluster.Client(t).Conn().Invoke(ctx, "/etcdserverpb.Auth/Authenticate", login, issued))
		return issued.Token
	}
	client, log := logging(t, conclave.Config{Endpoints: proxy.config.Endpoints, Timeout: 2 * time.Second})
	tokens := make(chan string, 3)
	client.SetTokenSource(func(context.Context) (string, error) { return <-tokens, nil })
	// The source repeats the old token once before it has the new one.
	old := issue()
	tokens <- old
	tokens <- old
	next, stop := iter.Pull2(client.Election(name).Observe(ctx))
	_, err, _ := next()
	ok(t, err)
	observed := spawn(func() error { defer stop(); _, err, _ := next(); return err })

	proxy.disconnect()
	administer(t, ctx, cluster, "user passwd root", "pw")
	tokens <- issue()
	other := connect(t, conclave.Config{Endpoints: cluster.Config.Endpoints, User: "root", Password: "pw"})
	must(other.Election(name).Campaign(ctx, nil))(t)
	eventually(t, func() bool { return log.count("no member serves the stream") > 0 })
	proxy.isDown.Store(false)
	ok(t, receive(t, observed))
}

func TestTokenFileKeepsTheLastToken(t *testing.T) {
	ctx, _ := begin(t)
	file := filepath.Join(t.TempDir(), "token")
	source := conclave.TokenFile(file)
	equal(t, errors.Is(errOf(source(ctx)), os.ErrNotExist), true)
	for _, step := range [][2]string{{"first\n", "first"}, {"", "first"}, {"two words", "first"}, {"second", "second"}} {
		ok(t, os.WriteFile(file, []byte(step[0]), 0o600))
		equal(t, must(source(ctx))(t), step[1])
	}
}

func TestTheTokenFileOfTheEnvironmentYieldsToAnyOtherLogin(t *testing.T) {
	ctx, _ := beginAlone(t)
	// The shared cluster needs no login, so only a client that reads the missing file fails.
	t.Setenv("CONCLAVE_AUTH_JWT_TOKEN_FILE", filepath.Join(t.TempDir(), "missing"))
	is(t, errOf(connect(t, conclave.Config{}).Timestamp(ctx)), conclave.ErrLoginFailed)
	for _, config := range []conclave.Config{{User: "ann"}, {Token: "t"}, shared.Config} {
		must(connect(t, config).Timestamp(ctx))(t)
	}
	t.Setenv("CONCLAVE_USER", "ann:pw")
	must(connect(t, conclave.Config{}).Timestamp(ctx))(t)
}
