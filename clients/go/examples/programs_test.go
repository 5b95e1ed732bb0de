package examples

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

// patience bounds every wait. It is far above what a loaded machine needs.
const patience = time.Minute

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for", what)
		}
	}
}

func blocksOf(t *testing.T, page, language string) (blocks []string) {
	text, err := os.ReadFile(page)
	ok(t, err)
	for _, match := range regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```").FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, match[1])
	}
	return blocks
}

func write(t *testing.T, directory, name, text string) (path string) {
	path = filepath.Join(directory, name)
	ok(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func runGo(t *testing.T, args ...string) {
	t.Helper()
	if output, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
}

func build(t *testing.T, code string) (binary string) {
	binary = filepath.Join(t.TempDir(), "app")
	runGo(t, "build", "-ldflags=-s", "-o", binary, write(t, t.TempDir(), "main.go", code))
	return binary
}

// process is a running program. Its output is shown if the test fails.
type process struct {
	t       *testing.T
	cluster *conclavetest.Cluster
	command *exec.Cmd

	mu     sync.Mutex
	output strings.Builder
}

func start(t *testing.T, cluster *conclavetest.Cluster, command ...string) *process {
	ctx, kill := context.WithTimeout(t.Context(), 2*patience)
	p := &process{t: t, cluster: cluster, command: exec.CommandContext(ctx, command[0], command[1:]...)}
	p.command.Env, p.command.Stdout, p.command.Stderr = cluster.Env, p, p
	t.Cleanup(func() {
		kill()
		if _ = p.command.Wait(); t.Failed() {
			t.Logf("%v:\n%s", command, p.printed())
		}
	})
	ok(t, p.command.Start())
	return p
}

func (p *process) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.Write(text)
}

func (p *process) printed() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.String()
}

func (p *process) await(text string) {
	p.t.Helper()
	eventually(p.t, text, func() bool { return strings.Contains(p.printed(), text) })
}

func (p *process) signal(signal os.Signal) { ok(p.t, p.command.Process.Signal(signal)) }

func (p *process) terminate() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	ok(p.t, p.command.Wait())
}

func (p *process) loseSession() {
	conn := p.cluster.Client(p.t).Conn()
	listed, err := pb.NewSessionClient(conn).List(p.t.Context(), &pb.ListSessionsRequest{})
	ok(p.t, err)
	for _, session := range listed.Sessions {
		if strings.HasSuffix(session.Name, fmt.Sprint("/", p.command.Process.Pid)) {
			request := &etcdserverpb.LeaseRevokeRequest{ID: session.SessionId}
			ok(p.t, conn.Invoke(p.t.Context(), "/etcdserverpb.Lease/LeaseRevoke", request, &etcdserverpb.LeaseRevokeResponse{}))
			return
		}
	}
	p.t.Fatal("the process has no session")
}
