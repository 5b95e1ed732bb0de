// Package withetcd shows that another module can link Conclave's client and etcd's in one program.
// It is tested with the newest etcd client, in go.mod, and with the oldest, in oldest.mod.
package withetcd

import (
	"context"
	"errors"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

func TestBothClientsShareKeysLocksAndLeases(t *testing.T) {
	expect := func(err, want error) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Fatalf("got error %v, want %v", err, want)
		}
	}
	cluster := conclavetest.Start(t, conclavetest.Options{})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client := cluster.Client(t)
	etcd, err := clientv3.New(clientv3.Config{Endpoints: cluster.Config.Endpoints, Context: ctx})
	expect(err, nil)
	defer etcd.Close()
	lease, err := concurrency.NewSession(etcd)
	expect(err, nil)
	defer lease.Close()

	lock, err := client.Lock(ctx, "deploy")
	expect(err, nil)
	expect(concurrency.NewMutex(lease, "deploy").TryLock(ctx), concurrency.ErrLocked)
	expect(client.Guarded(lock.Guard()).Put(ctx, "version", []byte("2")), nil)
	read, err := etcd.Get(ctx, "version")
	expect(err, nil)
	if len(read.Kvs) != 1 || string(read.Kvs[0].Value) != "2" {
		t.Fatalf("etcd's client read %v", read.Kvs)
	}

	_, err = etcd.Delete(ctx, "deploy/", clientv3.WithPrefix())
	expect(err, nil)
	select {
	case <-lock.Context().Done():
	case <-ctx.Done():
	}
	expect(context.Cause(lock.Context()), conclave.ErrKeyDeleted)

	session, err := client.Session(ctx)
	expect(err, nil)
	_, err = etcd.Revoke(ctx, clientv3.LeaseID(session.ID()))
	expect(err, nil)
	_, err = session.Lock(ctx, "deploy")
	expect(err, conclave.ErrSessionRevoked)
}
