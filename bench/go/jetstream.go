package main

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The name of the stream, its subject and its consumer.
const workQueue = "bench"

// benchJetStream returns the jobs per second of a NATS JetStream work queue with three replicas on
// disk. The servers confirm every publish and every acknowledgement. The addresses must be those
// of all servers.
func benchJetStream(addresses []string, clients, seconds string, options []string) float64 {
	flags := flag.NewFlagSet("jetstream", flag.ExitOnError)
	connections := flags.Int("connections", 1, "the number of connections that the clients share")
	next := flags.Bool("next", false, "request each job with Next, instead of prefetching with Consume")
	spread := flags.Bool("spread", false, "connect to all servers, instead of the stream's leader")
	must(flags.Parse(options))

	ctx := context.Background()
	stream, leader := createWorkQueue(addresses)
	if !*spread {
		addresses = []string{leader}
	}
	delivered := make(chan jetstream.Msg, 1<<16)
	var taken sync.Map
	var acknowledged atomic.Uint64
	cycles := make([]func() bool, *connections)
	for at := range cycles {
		js := connectJetStream(addresses[at%len(addresses)])
		consumer, err := js.Consumer(ctx, workQueue, workQueue)
		must(err)
		take := func() (jetstream.Msg, error) { return consumer.Next() }
		if !*next {
			_, err = consumer.Consume(func(job jetstream.Msg) { delivered <- job })
			must(err)
			take = func() (jetstream.Msg, error) { return <-delivered, nil }
		}
		cycles[at] = func() bool {
			_, err := js.Publish(ctx, workQueue, jobBody)
			must(err)
			job, err := take()
			must(err)
			metadata, err := job.Metadata()
			must(err)
			if _, isRepeated := taken.LoadOrStore(metadata.Sequence.Stream, true); isRepeated {
				panic("a job was delivered twice")
			}
			must(job.DoubleAck(ctx))
			acknowledged.Add(1)
			return true
		}
	}
	jobs := rate(clients, seconds, func(at int) func() bool { return cycles[at%len(cycles)] })

	// A work queue removes a job once it is acknowledged.
	eventually(func() error {
		info, err := stream.Info(ctx)
		if err == nil && (info.State.Msgs != 0 || info.State.LastSeq != acknowledged.Load()) {
			return fmt.Errorf("%d jobs were acknowledged, but the stream has %+v", acknowledged.Load(), info.State)
		}
		return err
	})
	return jobs
}

// prefetchedStream is that work queue, used through one connection to its leader.
type prefetchedStream struct {
	js        jetstream.JetStream
	delivered chan jetstream.Msg
}

func newPrefetchedStream(addresses []string) prefetchedStream {
	_, leader := createWorkQueue(addresses)
	s := prefetchedStream{connectJetStream(leader), make(chan jetstream.Msg)}
	consumer, err := s.js.Consumer(context.Background(), workQueue, workQueue)
	must(err)
	_, err = consumer.Consume(func(job jetstream.Msg) { s.delivered <- job })
	must(err)
	return s
}

func (s prefetchedStream) put() {
	_, err := s.js.Publish(context.Background(), workQueue, jobBody)
	must(err)
}

func (s prefetchedStream) work(done func()) {
	for job := range s.delivered {
		must(job.DoubleAck(context.Background()))
		done()
	}
}

// createWorkQueue creates the stream and its consumer, and lets one server lead both. It returns
// the stream and the address of that server.
func createWorkQueue(addresses []string) (stream jetstream.Stream, leader string) {
	ctx := context.Background()
	servers := map[string]string{}
	var js jetstream.JetStream
	for _, address := range addresses {
		js = connectJetStream(address)
		servers[js.Conn().ConnectedServerName()] = address
	}
	eventually(func() (err error) {
		stream, err = js.CreateStream(ctx, jetstream.StreamConfig{
			Name:      workQueue,
			Retention: jetstream.WorkQueuePolicy,
			Storage:   jetstream.FileStorage,
			Replicas:  3,
		})
		return err
	})
	name := stream.CachedInfo().Cluster.Leader
	// In a new cluster, this request sometimes times out.
	var consumer jetstream.Consumer
	eventually(func() (err error) {
		consumer, err = stream.CreateConsumer(ctx, jetstream.ConsumerConfig{
			Durable:       workQueue,
			AckPolicy:     jetstream.AckExplicitPolicy,
			MaxAckPending: -1,
		})
		return err
	})
	eventually(func() error {
		info, err := consumer.Info(ctx)
		if err != nil || info.Cluster.Leader == name {
			return err
		}
		subject := "$JS.API.CONSUMER.LEADER.STEPDOWN." + workQueue + "." + workQueue
		placement := fmt.Appendf(nil, `{"placement": {"preferred": %q}}`, name)
		_, err = js.Conn().Request(subject, placement, time.Second)
		return fmt.Errorf("%s leads the consumer instead of %s; stepping down: %v", info.Cluster.Leader, name, err)
	})
	if servers[name] == "" {
		panic("the stream's leader is not among the addresses")
	}
	return stream, servers[name]
}

func connectJetStream(address string) jetstream.JetStream {
	connection, err := nats.Connect(address, nats.NoReconnect())
	must(err)
	js, err := jetstream.New(connection)
	must(err)
	return js
}

// eventually repeats an attempt until it succeeds, and panics if that takes too long.
func eventually(attempt func() error) {
	began := time.Now()
	for err := attempt(); err != nil; err = attempt() {
		if time.Since(began) > putTimeout {
			panic(err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}
