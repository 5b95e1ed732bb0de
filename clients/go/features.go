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
	// featureOutcomes: EvenIfFailed and unordered groups.
	featureOutcomes
	// featureTenants: group rates, snoozes of groups, and takes from several queues.
	featureTenants
)

// applyVersions has the features that a member can reject only by a version in the name of a call.
var applyVersions = map[feature]string{featureOrdering: "6", featureOutcomes: "7", featureTenants: "10"}

// needing returns a connection that sends a method of the queue service only on a channel, under a name
// that members without the feature reject. The feature must be in applyVersions.
func (c caller) needing(needs feature, method string) caller {
	return c.onlyAs("Queue/" + method + "@" + applyVersions[needs])
}

// onlyAs returns a connection that sends its request only on a channel, under this name.
func (c caller) onlyAs(alias string) caller {
	c.isMultiplexed, c.alias = true, alias
	return c
}

// orTooOld converts the error of a method that a member lacks.
func orTooOld(err error) error {
	if failure, ok := err.(*Error); ok && failure.Reason == errUnimplemented && !failure.isUnrouted && failure.wrongEndpoint == nil {
		tooOld := memberTooOld()
		tooOld.MayHaveApplied = failure.MayHaveApplied
		return tooOld
	}
	return err
}
