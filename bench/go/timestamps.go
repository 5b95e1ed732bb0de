package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const key = "timestamp"

// benchTimestamps prints how many unique numbers per second etcd clients get from one key, either
// by incrementing it with compare-and-swap, or by writing it and using the revision.
//
//	go-bench timestamps swap|put ADDRESS[,ADDRESS] CLIENTS SECONDS
func benchTimestamps(arguments []string) {
	how, addresses := arguments[0], strings.Split(arguments[1], ",")
	var client *clientv3.Client
	timestamps := rate(arguments[2], arguments[3], func(at int) func() bool {
		if at%clientsPerConnection == 0 {
			var err error
			client, err = clientv3.New(clientv3.Config{Endpoints: addresses})
			must(err)
		}
		own := client
		if how == "put" {
			return func() bool {
				_, err := own.Put(context.Background(), key, "0")
				must(err)
				return true
			}
		}
		value, revision := 0, int64(0)
		return func() bool { return raise(own, &value, &revision) }
	})
	fmt.Printf("etcd, %s: %.0f timestamps a second\n", how, timestamps)
}

// raise attempts one increment of the last value seen. On a conflict, the same request returns
// the current value.
func raise(client *clientv3.Client, value *int, revision *int64) bool {
	next := strconv.Itoa(*value + 1)
	done, err := client.Txn(context.Background()).
		If(clientv3.Compare(clientv3.ModRevision(key), "=", *revision)).
		Then(clientv3.OpPut(key, next)).
		Else(clientv3.OpGet(key)).
		Commit()
	must(err)
	if done.Succeeded {
		*value, *revision = *value+1, done.Header.Revision
		return true
	}
	found := done.Responses[0].GetResponseRange().Kvs[0]
	*value, err = strconv.Atoi(string(found.Value))
	must(err)
	*revision = found.ModRevision
	return false
}
