package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/namespace"
)

// inNamespace runs the lines of stdin through etcd's namespace wrapper, and prints one line of
// results for each. Keys are in hexadecimal. The arguments are the endpoint and the namespace.
func inNamespace(args []string) {
	time.AfterFunc(stepTimeout, func() { panic("it hangs") })
	client, err := clientv3.New(clientv3.Config{Endpoints: args[:1], DialTimeout: stepTimeout})
	must(err)
	client.KV = namespace.NewKV(client.KV, args[1])
	client.Watcher = namespace.NewWatcher(client.Watcher, args[1])
	client.Lease = namespace.NewLease(client.Lease, args[1])
	r := run{ctx: context.Background(), client: client}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(strings.Join(r.namespaced(lines.Text()), " "))
	}
}

// namespaced runs a line of the form "VERB,KEY,END,NUMBER".
func (r run) namespaced(line string) []string {
	words := strings.Split(line, ",")
	var key, end string
	var number int64
	fmt.Sscanf(words[1], "%x", &key)
	fmt.Sscanf(words[2], "%x", &end)
	fmt.Sscan(words[3], &number)
	keys := clientv3.WithRange(end)
	switch words[0] {
	case "get":
		got, err := r.client.Get(r.ctx, key, keys)
		must(err)
		return hexKeys(got.Kvs)
	case "txn":
		exists := clientv3.Compare(clientv3.Version(key), ">", 0).WithRange(end)
		inner := clientv3.OpTxn([]clientv3.Cmp{exists}, []clientv3.Op{clientv3.OpGet(key, keys)}, nil)
		done, err := r.client.Txn(r.ctx).Then(inner).Commit()
		must(err)
		for _, response := range done.Responses[0].GetResponseTxn().Responses {
			return hexKeys(response.GetResponseRange().Kvs)
		}
		return []string{"failed"}
	case "watch":
		var kvs []*mvccpb.KeyValue
		for _, event := range (<-r.client.Watch(r.ctx, key, keys, clientv3.WithRev(number))).Events {
			kvs = append(kvs, event.Kv)
		}
		return hexKeys(kvs)
	case "lease":
		lease, err := r.client.TimeToLive(r.ctx, clientv3.LeaseID(number), clientv3.WithAttachedKeys())
		must(err)
		return []string{fmt.Sprintf("%x", lease.Keys)}
	default:
		return []string{fmt.Sprint(concurrency.NewMutex(r.session(), key).TryLock(r.ctx))}
	}
}

func hexKeys(kvs []*mvccpb.KeyValue) (keys []string) {
	for _, kv := range kvs {
		keys = append(keys, fmt.Sprintf("%x", kv.Key))
	}
	return keys
}
