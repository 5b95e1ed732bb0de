package conclave_test

import (
	"context"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

// obstruct writes a key under the name of a lock, and returns that lock.
func obstruct(t *testing.T, ctx context.Context, client *conclave.Client, name string) *conclave.Lock {
	lock := must(client.Lock(ctx, name))(t)
	ok(t, client.Guarded(lock.Guard()).Put(ctx, name+"/color", nil))
	return lock
}

func TestObstacleCostsOneCallAndOneLinePerName(t *testing.T) {
	ctx, _ := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	quick := cluster.Client(t)
	quick.SetObstacleTimes(time.Hour, time.Hour)
	for _, name := range []string{"settings", "primary"} {
		ok(t, obstruct(t, ctx, quick, name).Unlock(ctx))
	}
	contains(t, errOf(quick.TryLock(ctx, "settings")), "LOCK_HELD", "settings/color")

	client, log := lasting(t, cluster.Config)
	client.SetObstacleTimes(0, time.Hour)
	for range 50 {
		go client.Lock(ctx, "free", conclave.And("settings"))
		go client.Election("primary").Campaign(ctx, nil)
	}
	eventually(t, func() bool {
		return log.count("name=settings") > 0 && log.count("name=primary") > 0 && requestsTo(t, cluster, "Lock/Check") >= 3
	})
	is(t, errOf(client.TryLock(ctx, "settings")), conclave.ErrLockHeld)
	same(t, []int{log.count("WARN"), requestsTo(t, cluster, "Lock/Check")}, 2, 3)
}

func TestObstacleThatAppearsLaterIsLogged(t *testing.T) {
	ctx, name := begin(t)
	lock := obstruct(t, ctx, shared.Client(t), name)
	client, log := lasting(t, shared.Config)
	client.SetObstacleTimes(0, 20*time.Millisecond)
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	go client.Lock(waiting, name)
	eventually(t, func() bool { return client.WatchedNames() == 1 })
	ok(t, lock.Unlock(ctx))
	eventually(t, func() bool { return log.count(name+"/color") > 0 })
	stop()
	eventually(t, func() bool { return client.WatchedNames() == 0 })
	equal(t, log.count("WARN"), 1)
}
