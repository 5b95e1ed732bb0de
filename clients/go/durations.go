package conclave

// A bare number is a valid time.Duration, in nanoseconds, so AtLeast(300) compiles and holds nothing. A
// positive duration below a millisecond is therefore logged, once per process and option. It still applies.

import (
	"fmt"
	"sync"
	"time"
)

var warnedOptions sync.Map

func isImplausible(d time.Duration) bool { return 0 < d && d < time.Millisecond }

func unitHint(option string, d time.Duration) string {
	return fmt.Sprintf("%s is %v, since a bare number counts nanoseconds; multiply it by a unit such as time.Second", option, d)
}

func (c *Client) checkDuration(option string, d time.Duration) {
	if !isImplausible(d) {
		return
	}
	if _, hasWarned := warnedOptions.LoadOrStore(option, true); !hasWarned {
		c.config.Logger.Warn("conclave: " + unitHint(option, d))
	}
}

// withUnitHint explains the rejection of a request with a duration for which the cluster has a minimum.
func withUnitHint(err error, option string, d time.Duration) error {
	if failure, ok := copyOf(err).(*Error); ok && failure.Is(ErrInvalid) && isImplausible(d) {
		failure.Message += "; " + unitHint(option, d)
		return failure
	}
	return err
}
