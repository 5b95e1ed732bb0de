package conclave_test

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

// leaderPID finds the leader among the children of the cluster's process.
func leaderPID(t *testing.T, ctx context.Context, cluster *conclavetest.Cluster) int {
	status := must(pb.NewClusterClient(cluster.Client(t).Conn()).Status(ctx, &pb.StatusRequest{}))(t)
	var url string
	for _, member := range status.Members {
		if member.Id == status.Header.LeaderId {
			url = member.ClientUrls[0]
		}
	}
	for _, list := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", cluster.PID())))(t) {
		children, _ := os.ReadFile(list) // The thread may have ended.
		for child := range strings.FieldsSeq(string(children)) {
			arguments := must(os.ReadFile("/proc/" + child + "/cmdline"))(t)
			if url != "" && strings.Contains(string(arguments), url) {
				return must(strconv.Atoi(child))(t)
			}
		}
	}
	t.Fatalf("no process serves the leader's address %q", url)
	return 0
}

func TestLeaderKilled(t *testing.T) { survive(t, syscall.SIGKILL) }
func TestLeaderHung(t *testing.T)   { survive(t, syscall.SIGSTOP) }

// survive signals the leader while a lock is held and waited for, and a counter is added to.
func survive(t *testing.T, signal syscall.Signal) {
	ctx, name := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{Nodes: 3})
	const ttl, additions = 6 * time.Second, 200
	config := cluster.Config
	config.Session.TTL = ttl
	// The holder and the waiter make no calls, so only their renewals can notice a hung member.
	holder, waiter, adder := connect(t, config), connect(t, config), cluster.Client(t)
	lock := must(holder.Lock(ctx, name))(t)
	waited := spawn(func() error { return errOf(waiter.Lock(ctx, name)) })
	awaitWaiters(t, ctx, adder, name, 1)
	pid := leaderPID(t, ctx, cluster)
	added := spawn(func() (err error) {
		for i := 0; i < additions && err == nil; i++ {
			_, err = adder.Counter(name).Add(ctx, 1)
		}
		return err
	})
	must(adder.Counter(name).Wait(ctx, 10))(t)
	ok(t, syscall.Kill(pid, signal))
	if signal == syscall.SIGSTOP {
		defer syscall.Kill(pid, syscall.SIGKILL)
	}
	time.Sleep(ttl)
	ok(t, receive(t, added))
	equal(t, must(adder.Counter(name).Get(ctx))(t), additions)
	ok(t, lock.Unlock(ctx))
	ok(t, receive(t, waited))
}

func TestRequestsApplyOnceWhenResponsesAreLost(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = patience
	client := connect(t, p.config)
	guard := must(client.Lock(ctx, name+"-guard"))(t).Guard()
	p.isMute.Store(true)
	added := spawn(func() error { return errOf(client.Counter(name).Add(ctx, 1)) })
	enqueued := spawn(func() error { return errOf(client.Queue(name).Put(ctx, conclave.NewJob{})) })
	locked := spawn(func() error { return errOf(client.Lock(ctx, name)) })
	forced := spawn(func() error { return client.ForceRelease(ctx, guard.Name, 0, "once") })
	must(direct.Counter(name).Wait(ctx, 1))(t)
	eventually(t, func() bool { return must(direct.Queue(name).Info(ctx))(t).Ready > 0 })
	eventually(t, func() bool { return !must(direct.IsHeld(ctx, guard.Name, guard.Token))(t) })
	awaitWaiters(t, ctx, direct, name, 0)
	p.cut()
	ok(t, receive(t, added))
	ok(t, receive(t, enqueued))
	ok(t, receive(t, locked))
	equal(t, must(direct.Counter(name).Get(ctx))(t), 1)
	equal(t, must(direct.Queue(name).Info(ctx))(t).Ready, 1)
	// It has no request ID, so it is not repeated.
	err := receive(t, forced)
	is(t, err, conclave.ErrUnavailable)
	equal(t, conclave.MayHaveApplied(err), true)
}

func TestWaitCancelledDuringAnOutageIsReleasedAfterIt(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = 10 * patience
	client := connect(t, p.config)
	lock := must(direct.Lock(ctx, name))(t)
	waiting, cancel := context.WithCancel(ctx)
	waited := spawn(func() error { return errOf(client.Lock(waiting, name)) })
	awaitWaiters(t, ctx, direct, name, 1)
	p.disconnect()
	ok(t, lock.Unlock(ctx))
	cancel()
	is(t, receive(t, waited), context.Canceled)
	is(t, errOf(direct.TryLock(ctx, name)), conclave.ErrLockHeld)
	p.isDown.Store(false)
	must(direct.Lock(ctx, name))(t)
}

func TestLossDuringAnOutageIsReportedAfterIt(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL = 10 * patience
	lock := must(connect(t, p.config).Lock(ctx, name))(t)
	p.disconnect()
	ok(t, shared.Client(t).ForceRelease(ctx, name, 0, "unseen"))
	p.isDown.Store(false)
	is(t, causeOf(t, lock.Context()), conclave.ErrForced)
}

func TestHolderGivesUpBeforeItsSessionExpires(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL = 3 * time.Second
	client := connect(t, p.config)
	lock := must(client.Lock(ctx, name))(t)
	p.disconnect()
	next := must(shared.Client(t).Lock(ctx, name))(t)
	is(t, context.Cause(lock.Context()), conclave.ErrSessionExpired)
	is(t, lock.Unlock(ctx), conclave.ErrSessionLost)
	p.isDown.Store(false)
	ok(t, next.Unlock(ctx))
	must(client.Lock(ctx, name))(t) // in a new session
}

func TestUnreachableClusterFailsWithoutEffect(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.disconnect()
	p.config.Timeout = 100 * time.Millisecond
	client := connect(t, p.config)
	for _, err := range []error{errOf(client.Lock(ctx, name)), client.ForceRelease(ctx, name, 0, "none")} {
		is(t, err, conclave.ErrUnavailable)
		equal(t, conclave.MayHaveApplied(err), false)
	}
}

// holderVariable makes the test binary run holdUntilResumed.
const holderVariable = "TEST_HOLD_LOCK"

// holdUntilResumed takes a lock, and prints what has become of it when its input closes.
func holdUntilResumed(name string) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	client, err := conclave.Connect(conclave.Config{Session: conclave.SessionOptions{TTL: 3 * time.Second}})
	if err != nil {
		panic(err)
	}
	lock, err := client.Lock(ctx, name)
	if err != nil {
		panic(err)
	}
	fmt.Println("held")
	_, _ = os.Stdin.Read(make([]byte, 1))
	fmt.Println(context.Cause(lock.Context()))
	fmt.Println(client.Guarded(lock.Guard()).Put(ctx, name+"-key", nil))
}

func TestPausedClientKnowsAtOnceThatItsLockIsLost(t *testing.T) {
	ctx, name := begin(t)
	holder := exec.CommandContext(ctx, os.Args[0])
	holder.Env = append([]string{holderVariable + "=" + name}, shared.Env...)
	holder.Stderr = os.Stderr
	input, output := must(holder.StdinPipe())(t), bufio.NewScanner(must(holder.StdoutPipe())(t))
	ok(t, holder.Start())
	expect := func(want string) {
		t.Helper()
		if output.Scan(); !strings.Contains(output.Text(), want) {
			t.Fatalf("got %q, want %q", output.Text(), want)
		}
	}
	expect("held")
	ok(t, holder.Process.Signal(syscall.SIGSTOP))
	must(shared.Client(t).Lock(ctx, name))(t)
	ok(t, input.Close())
	ok(t, holder.Process.Signal(syscall.SIGCONT))
	expect("SESSION_EXPIRED")
	expect("NOT_HOLDER")
	ok(t, holder.Wait())
}

func TestSecondCloseDoesNotAbortTheFirst(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Session.TTL, p.config.Timeout = 10*patience, patience
	client := connect(t, p.config)
	lock := must(client.Lock(ctx, name))(t)
	p.disconnect()
	first := spawn(client.Close)
	receive(t, lock.Context().Done())
	second := spawn(client.Close)
	time.Sleep(100 * time.Millisecond)
	p.isDown.Store(false)
	ok(t, receive(t, second))
	must(shared.Client(t).TryLock(ctx, name))(t)
	ok(t, receive(t, first))
}

func TestCallsShareAFailureToOpenTheSession(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.disconnect()
	p.config.Timeout = time.Second
	client := connect(t, p.config)
	// One after another, they would outlast the test's context.
	var calls []<-chan error
	for range 2 * patience / p.config.Timeout {
		calls = append(calls, spawn(func() error { return errOf(client.Lock(ctx, name)) }))
	}
	for _, call := range calls {
		is(t, receive(t, call), conclave.ErrUnavailable)
	}
}

func TestGrantThatEndedBeforeItsResponseWasRepeatedIsLost(t *testing.T) {
	ctx, name := begin(t)
	p, direct := startProxy(t), shared.Client(t)
	p.config.Session.TTL = 10 * patience
	client := connect(t, p.config)
	must(client.Session(ctx))(t)
	keys := direct.Guarded(must(direct.Lock(ctx, name+"-guard"))(t).Guard())
	p.isMute.Store(true)
	var lock *conclave.Lock
	locked := spawn(func() (err error) { lock, err = client.Lock(ctx, name); return err })
	awaitWaiters(t, ctx, direct, name, 0)
	p.disconnect()
	held := must(pb.NewLockClient(direct.Conn()).List(ctx, &pb.ListLocksRequest{Name: name}))(t).Locks[0]
	must(keys.Delete(ctx, string(held.Holder.Key)))(t)
	p.isDown.Store(false)
	ok(t, receive(t, locked))
	is(t, causeOf(t, lock.Context()), conclave.ErrKeyDeleted)
}
