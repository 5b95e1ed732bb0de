package conclave

// A bare number is a valid time.Duration, in nanoseconds, so AtLeast(300) compiles and would hold nothing. A positive
// duration below a millisecond is therefore rejected. The exception is a delay, which is often the rest of a wait, as
// from time.Until, and may then be that short. It applies, and is logged once per process and option.

import (
	"fmt"
	"sync"
	"time"
)

// delayMax is the cluster's limit for the delay of a put, 20 years. It does not check those in a job's report.
const delayMax = 20 * 366 * 24 * time.Hour

var warnedOptions sync.Map

func lacksUnit(d time.Duration) bool { return 0 < d && d < time.Millisecond }

func unitHint(option string, d time.Duration) string {
	return fmt.Sprintf("%s is %v, since a bare number counts nanoseconds; multiply it by a unit such as time.Second", option, d)
}

func checkUnit(option string, d time.Duration) error {
	if lacksUnit(d) {
		return newError(ErrInvalid, "%s", unitHint(option, d))
	}
	return nil
}

// noteDelay logs a delay that may lack its unit.
func (c *Client) noteDelay(option string, d time.Duration) {
	if !lacksUnit(d) {
		return
	}
	if _, hasWarned := warnedOptions.LoadOrStore(option, true); !hasWarned {
		c.config.Logger.Warn("conclave: " + unitHint(option, d))
	}
}

func checkDelay(option string, d time.Duration) error {
	if d > delayMax {
		return newError(ErrInvalid, "the delay of %s is over 20 years; for a point in time, use time.Until", option)
	}
	return nil
}
