package main

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// rabbitBacklog is a RabbitMQ quorum queue with a replica on each node, used through its leader.
type rabbitBacklog struct{ address, name string }

func newRabbitBacklog(addresses []string, name string) rabbitBacklog {
	declareQuorumQueue(connectRabbitMQ(addresses[0]), name, len(addresses))
	return rabbitBacklog{addresses[0], name}
}

func (q rabbitBacklog) producer() func([][]byte) {
	channel := connectRabbitMQ(q.address)
	must(channel.Confirm(false))
	return func(bodies [][]byte) {
		var confirmations []*amqp.DeferredConfirmation
		for _, body := range bodies {
			job := amqp.Publishing{Body: body, DeliveryMode: amqp.Persistent}
			confirmation, err := channel.PublishWithDeferredConfirm("", q.name, false, false, job)
			must(err)
			confirmations = append(confirmations, confirmation)
		}
		for _, confirmation := range confirmations {
			if !confirmation.Wait() {
				panic("a job was rejected")
			}
		}
	}
}

// work sends one ack for a batch, like Conclave's worker, or for fewer jobs if no more arrive. It
// counts them at once, since AMQP does not confirm acks.
func (q rabbitBacklog) work(prefetch int, handle func([]byte) bool, finished func(int)) {
	const pause = 5 * time.Millisecond
	channel := connectRabbitMQ(q.address)
	must(channel.Qos(prefetch, 0, false))
	delivered, err := channel.Consume(q.name, "", false, false, false, false, nil)
	must(err)
	var last, acknowledged uint64
	for {
		select {
		case job, isOpen := <-delivered:
			if !isOpen {
				panic("the consumer was closed")
			}
			if !handle(job.Body) {
				panic("this queue keeps no dead jobs")
			}
			if last = job.DeliveryTag; last-acknowledged < batchJobs {
				continue
			}
		case <-time.After(pause):
		}
		if last > acknowledged {
			must(channel.Ack(last, true))
			finished(int(last - acknowledged))
			acknowledged = last
		}
	}
}
