// Package stepping lets conclavetest run a queue's jobs one by one, without exporting that from package
// conclave.
package stepping

// Package conclave sets these functions. Their types mention that package, which this one cannot import.
var WorkOnce, ConnOf any

// Attempt is one run of a handler.
type Attempt struct {
	// Number is the job's.
	Number uint64
	// Err is nil if the job was completed.
	Err error
}
