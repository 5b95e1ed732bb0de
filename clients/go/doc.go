// Package conclave is the client of Conclave's locks, elections, slots, job queues, counters,
// barriers, sequences and timestamps. For keys, watches and the service registry, use etcd's client.
//
// A [Client] renews its session, retries requests so that they apply once, and fails over between
// members. A grant, such as a [Lock], offers a context that ends when the grant is lost, and a
// fencing token for work that does not notice in time.
//
// A [Task] is a job with typed arguments and a typed result, and a [Router] serves tasks by name.
//
// Clients, sessions, grants and the handles of primitives are safe for concurrent use.
package conclave

//go:generate ./generate.sh
