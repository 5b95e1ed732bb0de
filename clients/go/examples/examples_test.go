package examples

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"conclave.example/conclave/conclavetest"
)

func TestExamplesRunAndStopCleanly(t *testing.T) {
	t.Parallel()
	programs := t.TempDir()
	runGo(t, "build", "-ldflags=-s", "-o", programs, "./...")
	cluster := conclavetest.Start(t, conclavetest.Options{TLS: true})
	checkLock(t, cluster, filepath.Join(programs, "lock"))
	ok(t, start(t, cluster, filepath.Join(programs, "lock")).command.Wait())
	checkLeader(t, cluster, filepath.Join(programs, "standby"))
	checkWorker(t, cluster, filepath.Join(programs, "worker"))
	checkTasks(t, cluster, filepath.Join(programs, "tasks"))
	checkExport(t, cluster, filepath.Join(programs, "export"))
}

func checkExport(t *testing.T, cluster *conclavetest.Cluster, program string) {
	killed, caller := start(t, cluster, program, "work"), start(t, cluster, program, "start", "ann")
	killed.await("exporting for ann after row 0\n")
	caller.await(`claimed {"done":`)
	killed.signal(syscall.SIGKILL)
	killed.loseSession() // This saves the wait for its TTL.
	next := start(t, cluster, program, "work")
	next.await("exporting for ann after row ")
	if strings.Contains(next.printed(), "after row 0\n") {
		t.Fatal("the export did not resume")
	}
	caller.await("done \n")
	ok(t, caller.command.Wait())
	next.terminate()
}

func checkTasks(t *testing.T, cluster *conclavetest.Cluster, program string) {
	greet := func() {
		caller := start(t, cluster, program, "greet", "greetings", "Zoë", "2")
		caller.await("go: hello Zoë hello Zoë\n")
		ok(t, caller.command.Wait())
	}
	worker := start(t, cluster, program, "work", "greetings")
	greet()
	worker.loseSession()
	greet()
	worker.terminate()
}
