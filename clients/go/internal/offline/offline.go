// Package offline lets conclavetest build jobs and grants that have no cluster, without exporting
// their constructors from package conclave.
package offline

import (
	"context"
	"sync/atomic"
	"time"
)

// Package conclave sets these to its functions of the same names with the prefix "offline". Their
// types mention that package, which this one cannot import.
var Job, Run, Grant, Slot any

// Claim stands in for the cluster's record of a claimed job.
type Claim struct {
	// Life ends with the handler's context.
	Life       context.Context
	Heartbeats atomic.Int64
}

// Holder stands in for the cluster's record of a lock or leadership.
type Holder struct {
	Life                     context.Context
	End                      context.CancelCauseFunc
	StepDown                 func()
	IsReleased, IsDowngraded atomic.Bool
	Value                    atomic.Pointer[[]byte]
}

// Report is what a worker would tell the cluster about an attempt.
type Report[NewJob any] struct {
	// Err is nil if the handler succeeded.
	Err                                   error
	IsLost, IsRequeued, IsDead, IsSnoozed bool
	IsForGroup                            bool
	Delay                                 time.Duration
	Result                                []byte
	IsResultDropped                       bool
	Next                                  []NewJob
}
