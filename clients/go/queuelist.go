package conclave

// A take claims what it can from the first queue that it names, and then from the next, so a backlog in the first
// would starve the others. To take turns, a worker reorders its list: if the last job of a take from a, b, c and d
// came from b, the next take names c, d, a and b. Rotating by one place instead would favour a busy queue that
// follows many empty ones.

import "slices"

// queuesMax is the cluster's limit for the queues of one take.
const queuesMax = 100

// queueList has the distinct names of a worker's queues, in the order of its next take.
type queueList []string

// newQueueList drops repeated names.
func newQueueList(names []string) (list queueList, _ error) {
	for _, name := range names {
		if name == "" {
			return nil, newError("INVALID_NAME", "a queue's name is empty")
		} else if !slices.Contains(list, name) {
			list = append(list, name)
		}
		if len(list) > queuesMax {
			return nil, newError(ErrInvalid, "a worker can serve at most %d queues", queuesMax)
		}
	}
	if len(list) == 0 {
		return nil, newError(ErrInvalid, "a worker needs at least one queue")
	}
	return list, nil
}

// after returns the list in which the queue that was served, and all before it, have moved to the end.
func (list queueList) after(served string) queueList {
	next := slices.Index(list, served) + 1
	return slices.Concat(list[next:], list[:next])
}
