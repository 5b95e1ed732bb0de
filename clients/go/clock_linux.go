package conclave

import (
	"time"

	"golang.org/x/sys/unix"
)

// now reads a monotonic clock that, unlike Go's, keeps running while the machine is suspended.
func now() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		panic("conclave: cannot read CLOCK_BOOTTIME: " + err.Error())
	}
	return time.Duration(t.Nano())
}
