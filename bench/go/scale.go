package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const listedPrefix = "listed/"

// benchKeys writes consecutive keys with 100 bytes each, in one directory.
//
//	go-bench keys ADDRESS[,ADDRESS] KEYS
func benchKeys(arguments []string) {
	fill(arguments, func(at int) clientv3.Op {
		return clientv3.OpPut(fmt.Sprintf("%s%08d", listedPrefix, at), strings.Repeat("v", 100))
	})
}

// benchPages lists the keys of benchKeys in pages of 500, and prints the number of pages. After each
// page, it creates or deletes a key at the end of the list. With `pinned`, it reads all pages at the
// revision of the first, as Kubernetes does. It panics at a wrong count.
//
//	go-bench pages ADDRESS[,ADDRESS] pinned|latest LISTS
func benchPages(arguments []string) {
	client, pages := dial(arguments[0]), 0
	lists, err := strconv.Atoi(arguments[2])
	must(err)
	for range lists {
		pages += list(client, arguments[1] == "pinned")
	}
	fmt.Println(pages)
}

func list(client *clientv3.Client, isPinned bool) (pages int) {
	ctx, extra := context.Background(), listedPrefix+"extra"
	_, err := client.Delete(ctx, extra)
	must(err)
	var revision, left int64
	for from := listedPrefix; ; {
		end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(listedPrefix))
		got, err := client.Get(ctx, from, end, clientv3.WithLimit(500), clientv3.WithRev(revision))
		must(err)
		if pages > 0 && got.Count != left {
			panic(fmt.Sprintf("page %d counts %d keys instead of %d", pages, got.Count, left))
		}
		if pages++; !got.More {
			return pages
		}
		from, left = string(got.Kvs[len(got.Kvs)-1].Key)+"\x00", got.Count-int64(len(got.Kvs))
		write, added := clientv3.OpPut(extra, ""), int64(1)
		if pages%2 == 0 {
			write, added = clientv3.OpDelete(extra), -1
		}
		_, err = client.Do(ctx, write)
		must(err)
		if !isPinned {
			left += added
		} else if revision == 0 {
			revision = got.Header.Revision
		}
	}
}

// benchWatchers puts a key at the leader, and waits until 64 watchers have the event. They are spread
// over all members, with one connection to each. It pauses 10 ms between puts, and prints the median
// latency in microseconds.
//
//	go-bench watchers LEADER ADDRESS,ADDRESS,ADDRESS SECONDS
func benchWatchers(arguments []string) {
	const watchers, key = 64, "watched"
	ctx, leader := context.Background(), dial(arguments[0])
	seconds, err := strconv.Atoi(arguments[2])
	must(err)
	var members []*clientv3.Client
	for address := range strings.SplitSeq(arguments[1], ",") {
		members = append(members, dial(address))
	}
	var streams []clientv3.WatchChan
	for at := range watchers {
		stream := members[at%len(members)].Watch(ctx, key, clientv3.WithCreatedNotify())
		<-stream
		streams = append(streams, stream)
	}
	var latencies []int64
	for start := time.Now(); time.Since(start) < time.Duration(seconds)*time.Second; time.Sleep(10 * time.Millisecond) {
		began := time.Now()
		_, err := leader.Put(ctx, key, "value")
		must(err)
		for _, stream := range streams {
			if got := <-stream; len(got.Events) != 1 {
				panic(fmt.Sprintf("expected one event: %v", got))
			}
		}
		latencies = append(latencies, time.Since(began).Microseconds())
	}
	slices.Sort(latencies)
	fmt.Println(latencies[len(latencies)/2])
}
