// Exercises etcd's Go client: sessions, locks, elections, transactional memory and recipes.
// The output must be the same for every implementation of the etcd API.
package main

import (
	"context"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// A step that takes this long counts as hung, and stack traces show where.
const stepTimeout = 25 * time.Second

// run is one run against a cluster.
type run struct {
	ctx    context.Context
	client *clientv3.Client
	// The revision before the first write.
	start int64
	// Reset after each step, so that a slow machine is not taken for a hang.
	watchdog *time.Timer
}

func main() {
	if os.Args[1] == "namespace" {
		inNamespace(os.Args[2:])
		return
	}
	debug.SetTraceback("all")
	watchdog := time.AfterFunc(stepTimeout, func() { panic("it hangs") })
	if os.Args[1] == "naming" {
		naming(os.Args[2:])
		return
	}
	config := clientv3.Config{
		Endpoints:   strings.Split(os.Args[1], ","),
		DialTimeout: stepTimeout,
	}
	if authority, isSecure := os.LookupEnv("ETCDCTL_CACERT"); isSecure {
		files := transport.TLSInfo{
			TrustedCAFile: authority,
			CertFile:      os.Getenv("ETCDCTL_CERT"),
			KeyFile:       os.Getenv("ETCDCTL_KEY"),
		}
		var err error
		config.TLS, err = files.ClientConfig()
		must(err)
		config.Username, config.Password, _ = strings.Cut(os.Getenv("ETCDCTL_USER"), ":")
	}
	client, err := clientv3.New(config)
	must(err)
	r := run{ctx: context.Background(), client: client, watchdog: watchdog}
	r.start = r.revision()
	for _, part := range []func(){
		r.mutex, r.lostSession, r.election, r.memory,
		r.queue, r.priorityQueue, r.barrier, r.doubleBarrier, r.rwMutex,
		r.remains,
	} {
		part()
		watchdog.Reset(stepTimeout)
	}
	must(client.Close())
	fmt.Println("done")
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func (r run) revision() int64 {
	got, err := r.client.Get(r.ctx, "none")
	must(err)
	return got.Header.Revision
}

func (r run) session() *concurrency.Session {
	session, err := concurrency.NewSession(r.client, concurrency.WithTTL(30))
	must(err)
	return session
}

// keys waits until exactly count keys have the prefix.
func (r run) keys(prefix string, count int64) {
	for {
		got, err := r.client.Get(r.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		must(err)
		if got.Count == count {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// begin runs a blocking call in the background and returns a channel for its result.
func begin(call func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	return result
}

// waits returns true if the call is still blocked after 50 ms, and panics otherwise.
func waits(result <-chan error) bool {
	select {
	case err := <-result:
		panic(fmt.Sprintf("it did not wait: %v", err))
	case <-time.After(50 * time.Millisecond):
		return true
	}
}

// remains prints the keys that the other parts left behind.
func (r run) remains() {
	got, err := r.client.Get(r.ctx, "", clientv3.WithPrefix())
	must(err)
	for _, kv := range got.Kvs {
		fmt.Printf("%s=%q created %d changed %d version %d\n",
			kv.Key, kv.Value, kv.CreateRevision-r.start, kv.ModRevision-r.start, kv.Version)
	}
	leases, err := r.client.Leases(r.ctx)
	// etcd lists leases from the member's own state, which may not have the last revoke yet.
	for retry := 0; err == nil && len(leases.Leases) > 0 && retry < 20; retry++ {
		time.Sleep(100 * time.Millisecond)
		leases, err = r.client.Leases(r.ctx)
	}
	must(err)
	fmt.Println("revisions:", got.Header.Revision-r.start, "leases:", len(leases.Leases))
}
