package conclave_test

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

func TestTLS(t *testing.T) {
	ctx, name := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{TLS: true})
	must(cluster.Client(t).Lock(ctx, name))(t)

	distrusting := cluster.Config
	distrusting.TLS, distrusting.Timeout = cluster.Config.TLS.Clone(), 10*testTimeout
	distrusting.TLS.RootCAs = nil
	err := errOf(connect(t, distrusting).Timestamp(ctx))
	is(t, err, conclave.ErrUnavailable)
	equal(t, strings.Contains(err.Error(), "certificate"), true)
}

func TestCertificatesAreReloaded(t *testing.T) {
	ctx, _ := begin(t)
	p, directory := startProxy(t), t.TempDir()
	file := func(variable string) string { return filepath.Join(directory, variable) }
	// Each cluster has a CA of its own.
	switchToNewCluster := func() {
		cluster := conclavetest.Start(t, conclavetest.Options{TLS: true})
		for _, setting := range cluster.Env {
			if variable, path, _ := strings.Cut(setting, "="); strings.HasSuffix(variable, "CERT") || variable == "CONCLAVE_KEY" {
				ok(t, os.WriteFile(file(variable), must(os.ReadFile(path))(t), 0o600))
			}
		}
		p.redirect(cluster)
	}
	switchToNewCluster()
	p.config.TLS = must(conclave.LoadTLS(file("CONCLAVE_CACERT"), file("CONCLAVE_CERT"), file("CONCLAVE_KEY")))(t)
	p.config.Timeout = testTimeout
	client, log := logging(t, p.config)
	must(client.Timestamp(ctx))(t)
	switchToNewCluster()
	must(client.Timestamp(ctx))(t)

	ok(t, os.WriteFile(file("CONCLAVE_KEY"), nil, 0o600))
	p.cut()
	must(client.Timestamp(ctx))(t)
	equal(t, log.count("cannot reload"), 1)
}

// administer runs a command as the user root, with a line of input.
func administer(t *testing.T, ctx context.Context, cluster *conclavetest.Cluster, arguments, input string) {
	t.Helper()
	binary := cmp.Or(os.Getenv("CONCLAVE_BINARY"), "conclave")
	command := exec.CommandContext(ctx, binary, strings.Fields(arguments)...)
	command.Env = append([]string{"CONCLAVE_USER=root:pw"}, cluster.Env...)
	command.Stdin = strings.NewReader(input + "\n")
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", arguments, err, output)
	}
}

func TestUsers(t *testing.T) {
	ctx, _ := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	admin := func(arguments string) {
		t.Helper()
		administer(t, ctx, cluster, arguments, "pw")
	}
	as := func(user, password string) *conclave.Client {
		return connect(t, conclave.Config{Endpoints: cluster.Config.Endpoints, User: user, Password: password})
	}
	admin("user add root")
	admin("user grant root root")
	admin("user add ann")
	admin("role add mail")
	admin("role grant mail readwrite --lock mail")
	admin("user grant ann mail")
	ann := as("ann", "pw")
	must(ann.Timestamp(ctx))(t)

	admin("auth enable")
	is(t, errOf(cluster.Client(t).Timestamp(ctx)), conclave.ErrLoginNeeded)
	is(t, errOf(as("ann", "wrong").Timestamp(ctx)), conclave.ErrLoginFailed)
	lock := must(ann.Lock(ctx, "mail"))(t)
	is(t, errOf(ann.Lock(ctx, "other")), conclave.ErrPermissionDenied)

	// Setting a password ends the user's logins.
	admin("user passwd ann")
	ok(t, ann.Guarded(lock.Guard()).Put(ctx, "mail/x/y", nil))

	var token atomic.Value
	issueToken := func() {
		login := &etcdserverpb.AuthenticateRequest{Name: "ann", Password: "pw"}
		issued := &etcdserverpb.AuthenticateResponse{}
		ok(t, cluster.Client(t).Conn().Invoke(ctx, "/etcdserverpb.Auth/Authenticate", login, issued))
		token.Store(issued.Token)
	}
	issueToken()
	bearer := cluster.Client(t)
	bearer.SetTokenSource(func(context.Context) (string, error) { return token.Load().(string), nil })
	must(bearer.Timestamp(ctx))(t)
	admin("user passwd ann")
	is(t, errOf(bearer.Timestamp(ctx)), conclave.ErrLoginFailed)
	issueToken()
	must(bearer.Timestamp(ctx))(t)
}

func TestWhatIsGivenUpWhileLoginsAreRejectedIsFreedAfterwards(t *testing.T) {
	ctx, _ := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	for _, arguments := range []string{"user add root", "user grant root root", "user add ann", "user grant ann root", "auth enable"} {
		administer(t, ctx, cluster, arguments, "pw")
	}
	config := conclave.Config{Endpoints: cluster.Config.Endpoints, User: "root", Password: "pw", Timeout: testTimeout}
	config.Session.TTL = 10 * testTimeout // No expiry can hide a leak.
	root := connect(t, config)
	config.User = "ann"
	ann := connect(t, config)

	lock := must(ann.Lock(ctx, "released"))(t)
	leadership := must(ann.Election("resigned").Campaign(ctx, nil))(t)
	blocker := must(root.Lock(ctx, "awaited"))(t)
	waited := spawn(func() error { return errOf(ann.Lock(ctx, "awaited")) })
	awaitWaiters(t, ctx, root, "awaited", 1)
	waiting, abandon := context.WithCancel(ctx)
	defer abandon()
	abandoned := spawn(func() error { return errOf(ann.Lock(waiting, "awaited")) })
	awaitWaiters(t, ctx, root, "awaited", 2)
	for _, body := range []string{"done", "failed"} {
		must(ann.Queue("mail").Put(ctx, conclave.NewJob{Body: []byte(body)}))(t)
	}
	started, finish := make(chan struct{}, 2), make(chan struct{})
	working, stop := context.WithCancel(ctx)
	defer stop()
	worked := spawn(func() error {
		return ann.Queue("mail").Work(working, func(_ context.Context, job *conclave.Job) error {
			started <- struct{}{}
			<-finish
			if string(job.Body) == "failed" {
				return errors.New("no mailbox")
			}
			return nil
		}, conclave.Concurrency(2))
	})
	receive(t, started)
	receive(t, started)
	stop()

	administer(t, ctx, cluster, "user passwd ann", "other")
	close(finish)
	abandon()
	// These calls keep their deadline.
	brief, cancel := context.WithTimeout(ctx, time.Millisecond)
	defer cancel()
	resigned := spawn(func() error { return leadership.Resign(brief) })
	equal(t, lock.Unlock(brief) != nil, true)
	equal(t, receive(t, resigned) != nil, true)
	is(t, receive(t, abandoned), context.Canceled)
	// The lock is granted, but the waiter would have to log in to learn that.
	ok(t, blocker.Unlock(ctx))
	is(t, receive(t, waited), conclave.ErrLoginFailed)
	is(t, errOf(ann.Lock(ctx, "new")), conclave.ErrLoginFailed)
	ok(t, ctx.Err())
	administer(t, ctx, cluster, "user passwd ann", "pw")

	for _, name := range []string{"released", "resigned", "awaited", "new"} {
		must(root.Lock(ctx, name))(t)
	}
	ok(t, lock.Unlock(ctx))
	ok(t, leadership.Resign(ctx))
	ok(t, receive(t, worked))
	equal(t, must(root.Queue("mail").Info(ctx))(t).Claimed, 0)
}
