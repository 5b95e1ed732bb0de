package conclave

// feature is what a queue request needs of a member. An older one would silently drop the fields
// that it does not know, so the request is sent under a name that it rejects.
type feature int

const (
	featureBasic feature = iota
	// featureResults: attempt timeouts, results and snoozes.
	featureResults
	// featureOrdering: batches, dependencies, replacing, attempts per job and a queue's ordering.
	featureOrdering
)

// withOrdering returns a connection that sends a method of the queue service only on a channel, under
// a name that members without featureOrdering reject.
func (c caller) withOrdering(method string) caller {
	c.isMultiplexed, c.alias = true, "Queue/"+method+"@6"
	return c
}
