package examples

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

func TestExamplesRunAndStopCleanly(t *testing.T) {
	programs := t.TempDir()
	if output, err := exec.CommandContext(t.Context(), "go", "build", "-o", programs, "./...").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cluster := conclavetest.Start(t, conclavetest.Options{TLS: true})
	if _, err := cluster.Client(t).Queue("mail").Put(ctx, conclave.NewJob{Body: []byte("to ann")}); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"lock": "deploying with token", "worker": "sending to ann", "standby": "active in term"} {
		example := exec.CommandContext(ctx, filepath.Join(programs, name))
		example.Env, example.Stderr = cluster.Env, os.Stderr
		output, err := example.StdoutPipe()
		if err == nil {
			err = example.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		if line, _ := bufio.NewReader(output).ReadString('\n'); !strings.HasPrefix(line, want) {
			t.Errorf("%s printed %q, want %q", name, line, want)
		}
		if name != "lock" {
			_ = example.Process.Signal(os.Interrupt) // Wait reports a failure.
		}
		if err := example.Wait(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	checkTasks(t, ctx, filepath.Join(programs, "tasks"), cluster)
}

func checkTasks(t *testing.T, ctx context.Context, program string, cluster *conclavetest.Cluster) {
	tasks := func(args ...string) *exec.Cmd {
		command := exec.CommandContext(ctx, program, args...)
		command.Env, command.Stderr = cluster.Env, os.Stderr
		return command
	}
	worker := tasks("work", "greetings")
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	if output, err := tasks("greet", "greetings", "Zoë", "2").Output(); err != nil || string(output) != "go: hello Zoë hello Zoë\n" {
		t.Errorf("greet printed %q: %v", output, err)
	}
	_ = worker.Process.Signal(syscall.SIGTERM) // Wait reports a failure.
	if err := worker.Wait(); err != nil {
		t.Errorf("work: %v", err)
	}
}
