package main

import (
	"context"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func (r run) mutex() {
	one, other := r.session(), r.session()
	first, second := concurrency.NewMutex(one, "mutex"), concurrency.NewMutex(other, "mutex")
	must(first.Lock(r.ctx))
	fmt.Println("key as documented:", first.Key() == fmt.Sprintf("mutex/%x", one.Lease()))
	fmt.Println("try:", second.TryLock(r.ctx))

	impatient, cancel := context.WithCancel(r.ctx)
	inVain := begin(func() error { return second.Lock(impatient) })
	r.keys("mutex/", 2)
	waits(inVain)
	cancel()
	fmt.Println("wait in vain:", <-inVain)
	// The library leaves its key if the response to its first request was still on the way.
	_, err := r.client.Delete(r.ctx, fmt.Sprintf("mutex/%x", other.Lease()))
	must(err)

	next := begin(func() error { return second.Lock(r.ctx) })
	r.keys("mutex/", 2)
	fmt.Println("waits:", waits(next))
	fmt.Println("owner:", r.owns(first, one))
	must(first.Unlock(r.ctx))
	fmt.Println("granted:", <-next)
	fmt.Println("owners:", r.owns(first, one), r.owns(second, other))
	fmt.Println("unlock twice:", first.Unlock(r.ctx))
	must(second.Unlock(r.ctx))
	must(one.Close())
	must(other.Close())
}

// owns checks lock ownership with a guarded write (see docs/reference/guarantees.md).
func (r run) owns(mutex *concurrency.Mutex, session *concurrency.Session) bool {
	done, err := r.client.Txn(r.ctx).If(
		mutex.IsOwner(), // the create revision
		clientv3.Compare(clientv3.LeaseValue(mutex.Key()), "=", session.Lease()),
	).Then(clientv3.OpPut("guarded", "x")).Commit()
	must(err)
	return done.Succeeded
}

// lostSession checks that revoking a lease releases its lock and notifies the session.
func (r run) lostSession() {
	one, other := r.session(), r.session()
	held, wanted := concurrency.NewMutex(one, "lost"), concurrency.NewMutex(other, "lost")
	must(held.Lock(r.ctx))
	next := begin(func() error { return wanted.Lock(r.ctx) })
	r.keys("lost/", 2)
	_, err := r.client.Revoke(r.ctx, one.Lease())
	must(err)
	fmt.Println("granted after a revoke:", <-next)
	<-one.Done()
	fmt.Println("lock of a dead session:", held.Lock(r.ctx))
	must(other.Close())
}

func (r run) election() {
	one, other := r.session(), r.session()
	first, second := concurrency.NewElection(one, "election"), concurrency.NewElection(other, "election")
	_, err := first.Leader(r.ctx)
	fmt.Println("before:", err)
	must(first.Campaign(r.ctx, "one"))

	watching, cancel := context.WithCancel(r.ctx)
	observed := second.Observe(watching)
	leads := func() string { return string((<-observed).Kvs[0].Value) }
	fmt.Println("leads:", leads())
	next := begin(func() error { return second.Campaign(r.ctx, "two") })
	r.keys("election/", 2)
	must(first.Proclaim(r.ctx, "uno"))
	fmt.Println("leads:", leads(), waits(next))
	fmt.Println("resigns:", first.Resign(r.ctx), <-next)
	fmt.Println("leads:", leads())
	fmt.Println("proclaim after that:", first.Proclaim(r.ctx, "ein"))

	resumed := concurrency.ResumeElection(other, "election", second.Key(), second.Rev())
	must(resumed.Proclaim(r.ctx, "due"))
	leader, err := first.Leader(r.ctx)
	must(err)
	fmt.Printf("leads: %s %s, version %d\n", leads(), leader.Kvs[0].Value, leader.Kvs[0].Version)
	cancel()
	must(one.Close())
	must(other.Close())
}

// memory transfers money between accounts concurrently, using STM at each isolation level.
func (r run) memory() {
	const movers, moves = 4, 10
	// Use one endpoint: the library may send a revision from one server to another, and a
	// lagging server rejects it or returns stale values.
	all := r.client.Endpoints()
	r.client.SetEndpoints(all[0])
	defer r.client.SetEndpoints(all...)
	accounts := []string{"account/a", "account/b", "account/c"}
	for _, isolation := range []concurrency.Isolation{
		concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads,
	} {
		for _, account := range accounts {
			_, err := r.client.Put(r.ctx, account, "100")
			must(err)
		}
		var movements []<-chan error
		for mover := range movers {
			movements = append(movements, begin(func() error {
				for move := range moves {
					from, to := accounts[(mover+move)%3], accounts[(mover+move+1)%3]
					if err := r.move(isolation, from, to); err != nil {
						return err
					}
					r.watchdog.Reset(stepTimeout)
				}
				return nil
			}))
		}
		for _, moved := range movements {
			must(<-moved)
		}
		got, err := r.client.Get(r.ctx, "account/", clientv3.WithPrefix())
		must(err)
		sum, writes := 0, int64(0)
		for _, kv := range got.Kvs {
			sum += number(string(kv.Value))
			writes += kv.Version
		}
		fmt.Println("isolation", isolation, "money", sum, "writes", writes)
		_, err = r.client.Delete(r.ctx, "account/", clientv3.WithPrefix())
		must(err)
	}
}

func (r run) move(isolation concurrency.Isolation, from, to string) error {
	_, err := concurrency.NewSTM(r.client, func(stm concurrency.STM) error {
		left, there := number(stm.Get(from)), number(stm.Get(to))
		stm.Put(from, strconv.Itoa(left-1))
		stm.Put(to, strconv.Itoa(there+1))
		return nil
	}, concurrency.WithIsolation(isolation), concurrency.WithPrefetch(from))
	return err
}

func number(text string) int {
	number, err := strconv.Atoi(text)
	must(err)
	return number
}
