package conclave_test

import (
	"cmp"
	"os"
	"os/exec"
	"strings"
	"testing"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

func TestTLS(t *testing.T) {
	ctx, name := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{TLS: true})
	must(cluster.Client(t).Lock(ctx, name))(t)

	distrusting := cluster.Config
	distrusting.TLS, distrusting.Timeout = cluster.Config.TLS.Clone(), 10*patience
	distrusting.TLS.RootCAs = nil
	err := errOf(connect(t, distrusting).Timestamp(ctx))
	is(t, err, conclave.ErrUnavailable)
	equal(t, strings.Contains(err.Error(), "certificate"), true)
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
}
