package conclave_test

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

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

func TestUsers(t *testing.T) {
	ctx, _ := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	admin := func(arguments string) {
		t.Helper()
		binary := cmp.Or(os.Getenv("CONCLAVE_BINARY"), "conclave")
		command := exec.CommandContext(ctx, binary, strings.Fields(arguments)...)
		command.Env = append([]string{"CONCLAVE_USER=root:pw"}, cluster.Env...)
		command.Stdin = strings.NewReader("pw\n")
		if output, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", arguments, err, output)
		}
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
