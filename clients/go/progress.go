package conclave

import (
	"encoding/json"
	"sync"

	pb "conclave.example/conclave/conclavepb"
)

// progressBytesMax is the size of the largest value that the cluster stores.
const progressBytesMax = 1024

// SetProgress records how far the job has got, as JSON in the format of a task's arguments. [JobRef.Status]
// shows the value, and the next attempt receives it. It never waits, and does not extend the claim. It fails
// with [ErrInvalid], and keeps the previous value, unless the new one encodes in at most 1,024 bytes.
//
// The latest value is saved about once a second, and with a failure, snooze or requeue. So after a crash, a
// job repeats its last steps. If the cluster has no space for it, the value is not saved,
// which the client logs once.
func (j *Job) SetProgress(value any) error {
	encoded, err := encodeJSON(value)
	if err != nil {
		return newError(ErrInvalid, "cannot encode the progress: %v", err)
	} else if len(encoded) > progressBytesMax {
		return newError(ErrInvalid, "the progress has %d bytes, but at most %d are allowed", len(encoded), progressBytesMax)
	}
	if j.progress == nil { // A test has built the job with a literal.
		j.progress = &progress{}
	}
	isChanged := j.progress.set(string(encoded))
	if s := j.queue.scope.fixed; s != nil && isChanged {
		s.progress.schedule(j.progress)
	}
	return nil
}

// Progress returns the last value of [Job.SetProgress], which at first is the one that an earlier attempt
// has saved. It is nil if there is none.
func (j *Job) Progress() json.RawMessage {
	if j.progress == nil {
		return nil
	}
	return rawJSON(j.progress.get())
}

// DecodeProgress decodes [Job.Progress] into what value points to, and leaves that as it is if there is no
// progress. A number in an interface becomes a [json.Number].
func (j *Job) DecodeProgress(value any) error {
	encoded := j.Progress()
	if encoded == nil {
		return nil
	} else if err := newDecoder(encoded).Decode(value); err != nil {
		return newError(ErrInvalid, "the progress of job %d does not fit %T: %v", j.Number, value, err)
	}
	return nil
}

// rawJSON returns nil for an empty text, which is how the cluster says that there is no value.
func rawJSON(text string) json.RawMessage {
	if text == "" {
		return nil
	}
	return json.RawMessage(text)
}

// progress is the latest value of one attempt.
type progress struct {
	claim *pb.JobClaim
	// wasAbsent: the job came without the field.
	wasAbsent bool
	// isScheduled: it is in a list of the sender, whose mutex guards this.
	isScheduled bool

	mu    sync.Mutex
	value string
	// isChanged: this attempt has changed the value.
	isChanged bool
}

// set reports whether the value differs from the previous one.
func (p *progress) set(value string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if value == p.value {
		return false
	}
	p.value, p.isChanged = value, true
	return true
}

func (p *progress) get() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.value
}

// forReport returns what the report that ends the claim must carry: the latest value, or nothing.
func (p *progress) forReport() []*pb.JobProgress {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isChanged {
		return nil
	}
	return []*pb.JobProgress{{Claim: p.claim, Value: p.value}}
}
