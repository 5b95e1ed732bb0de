// Package stepping lets conclavetest run a queue's jobs one by one, and mark a Config as that of a test's cluster,
// without exporting that from package conclave.
package stepping

// Package conclave sets these functions. Their types mention that package, which this one cannot import.
var WorkOnce, ConnOf, NameOf, MarkAsTest any

// Attempt is one run of a handler.
type Attempt struct {
	// Number and Group are the job's.
	Number uint64
	Group  string
	// Err is nil if the job was completed.
	Err error
	// Dropped is set if the job was completed without the result that it should keep.
	Dropped error
}
