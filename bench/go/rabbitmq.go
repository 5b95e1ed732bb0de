package main

import (
	"context"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"
)

// prefetchMin keeps the workers from waiting for deliveries.
const prefetchMin = 256

// quorumQueue is a RabbitMQ quorum queue with a replica on each node, used through its leader.
type quorumQueue struct {
	publisher *amqp.Channel
	delivered <-chan amqp.Delivery
}

func newQuorumQueue(addresses []string, workers int) quorumQueue {
	// RabbitMQ throttles a connection that publishes, and so advises another one for consuming.
	publisher, consumer := connectRabbitMQ(addresses[0]), connectRabbitMQ(addresses[0])
	declareQuorumQueue(publisher, workQueue, len(addresses))
	must(publisher.Confirm(false))
	must(consumer.Qos(max(workers, prefetchMin), 0, false))
	delivered, err := consumer.Consume(workQueue, "", false, false, false, false, nil)
	must(err)
	return quorumQueue{publisher, delivered}
}

func declareQuorumQueue(channel *amqp.Channel, name string, replicas int) {
	_, err := channel.QueueDeclare(name, true, false, false, false, amqp.Table{
		"x-queue-type":                "quorum",
		"x-quorum-initial-group-size": replicas,
		"x-queue-leader-locator":      "client-local",
	})
	must(err)
}

func connectRabbitMQ(address string) *amqp.Channel {
	connection, err := amqp.Dial("amqp://" + address)
	must(err)
	channel, err := connection.Channel()
	must(err)
	return channel
}

func (q quorumQueue) put() {
	job := amqp.Publishing{Body: jobBody, DeliveryMode: amqp.Persistent}
	confirmation, err := q.publisher.PublishWithDeferredConfirmWithContext(context.Background(), "", workQueue, false, false, job)
	must(err)
	if !confirmation.Wait() {
		panic("job " + strconv.FormatUint(confirmation.DeliveryTag, 10) + " was rejected")
	}
}

// work counts a job once its ack is sent, since AMQP does not confirm acks.
func (q quorumQueue) work(done func()) {
	for job := range q.delivered {
		if job.Redelivered {
			panic("a job was delivered twice")
		}
		must(job.Ack(false))
		done()
	}
	panic("the consumer was closed")
}
