package examples

// Users copy examples unchanged, so each must get through a transfer, a lost session and SIGTERM.

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

func awaitWaiters(t *testing.T, client *conclave.Client, name string, want uint64) {
	t.Helper()
	eventually(t, fmt.Sprint(want, " waiters"), func() bool {
		listed, err := pb.NewLockClient(client.Conn()).List(t.Context(), &pb.ListLocksRequest{Name: name})
		return err == nil && len(listed.Locks) == 1 && listed.Locks[0].WaitersTotal == want
	})
}

// transfer fails unless the leader resigns by itself.
func transfer(t *testing.T, election conclave.Election) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	_, err := election.Transfer(ctx, conclave.TransferWithin(time.Hour))
	ok(t, err)
}

// awaitTerm waits for a term after the given one.
func awaitTerm(t *testing.T, election conclave.Election, after uint64) (term uint64) {
	t.Helper()
	eventually(t, "a new term", func() bool {
		if leader, _ := election.Leader(t.Context()); leader != nil {
			term = leader.Term
		}
		return term > after
	})
	return term
}

// checkLeader takes a candidate of the election "primary" that prints its terms.
func checkLeader(t *testing.T, cluster *conclavetest.Cluster, command ...string) {
	client := cluster.Client(t)
	election, term := client.Election("primary"), uint64(0)
	takesOver := func(p *process) {
		term = awaitTerm(t, election, term)
		p.await(fmt.Sprintln("in term", term))
	}
	a := start(t, cluster, command...)
	takesOver(a)
	b := start(t, cluster, command...)
	awaitWaiters(t, client, "primary", 1)
	transfer(t, election)
	takesOver(b)
	awaitWaiters(t, client, "primary", 1)
	b.loseSession()
	takesOver(a)
	a.terminate()
	takesOver(b)
	b.terminate()
}

// checkSlots takes a member of the slots "shards" that prints its tokens.
func checkSlots(t *testing.T, cluster *conclavetest.Cluster, command ...string) {
	client, a := cluster.Client(t), start(t, cluster, command...)
	term := awaitTerm(t, client.Election("shards/0"), 0)
	a.await(fmt.Sprintln("token", term))
	a.loseSession()
	a.await("joining again")
	awaitTerm(t, client.Election("shards/0"), term)
	b := start(t, cluster, command...)
	b.await("token") // a has handed a slot over.
	a.terminate()
	b.terminate()
}

// checkWorker takes a worker of the queue "mail" that prints its jobs.
func checkWorker(t *testing.T, cluster *conclavetest.Cluster, command ...string) {
	mail, worker := cluster.Client(t).Queue("mail"), start(t, cluster, command...)
	sends := func(body string) {
		_, err := mail.Put(t.Context(), conclave.NewJob{Body: []byte(body)})
		ok(t, err)
		worker.await("sending " + body)
	}
	sends("before")
	worker.loseSession()
	sends("after")
	worker.terminate()
}

// checkLock takes a program that needs the lock "deploy". It must fail if its wait is interrupted.
func checkLock(t *testing.T, cluster *conclavetest.Cluster, command ...string) {
	client := cluster.Client(t)
	lock, err := client.Lock(t.Context(), "deploy")
	ok(t, err)
	for _, interrupt := range []func(*process){(*process).loseSession, func(p *process) { p.signal(syscall.SIGTERM) }} {
		waiter := start(t, cluster, command...)
		awaitWaiters(t, client, "deploy", 1)
		interrupt(waiter)
		if err := waiter.command.Wait(); waiter.command.ProcessState.ExitCode() != 1 {
			t.Fatalf("got %v, want the exit code 1", err)
		}
		awaitWaiters(t, client, "deploy", 0)
	}
	ok(t, lock.Unlock(t.Context()))
	start(t, cluster, command...).await("deploying with token")
}
