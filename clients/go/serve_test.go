package conclave_test

import (
	"cmp"
	"context"
	"net"
	"os"
	"os/exec"
	"testing"

	"conclave.example/conclave"
)

// serveWith starts a server with flags that `conclave dev` lacks, and stops it when the test ends.
func serveWith(t *testing.T, ctx context.Context, flags ...string) conclave.Config {
	t.Helper()
	for range 5 { // Another process may take a port before the server does.
		client, peer := unusedAddress(t), "http://"+unusedAddress(t)
		command := exec.Command(cmp.Or(os.Getenv("CONCLAVE_BINARY"), "conclave"), append([]string{
			"serve", "--data-dir", t.TempDir(), "--listen-client-urls", "http://" + client, "--members", "default=" + peer,
		}, flags...)...)
		command.Env = []string{"PATH=" + os.Getenv("PATH")}
		ok(t, command.Start())
		running, exit := context.WithCancel(ctx)
		exited := spawn(func() error { defer exit(); return command.Wait() })
		t.Cleanup(func() { _ = command.Process.Kill(); <-exited })
		config := conclave.Config{Endpoints: []string{client}, Timeout: testTimeout}
		if _, err := connect(t, config).Timestamp(running); err == nil {
			return config
		}
	}
	t.Fatal("the server did not start")
	panic("unreachable")
}

func unusedAddress(t *testing.T) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	return listener.Addr().String()
}
