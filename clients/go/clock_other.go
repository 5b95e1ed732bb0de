//go:build !linux

package conclave

import "time"

var epoch = time.Now()

// now reads Go's monotonic clock, which may stop while the machine is suspended.
func now() time.Duration { return time.Since(epoch) }
