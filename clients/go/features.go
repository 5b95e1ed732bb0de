package conclave

// feature is what a queue request needs of a member. An older one would silently drop the fields
// that it does not know, so the request is sent under a name that it rejects.
type feature int

const (
	featureBasic feature = iota
	// featureResults: attempt timeouts, results and snoozes.
	featureResults
)
