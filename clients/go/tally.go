package conclave

import "sync"

// tally counts unfinished work. Unlike a [sync.WaitGroup], it may grow at any time, and a wait for it
// can be abandoned.
type tally struct {
	mu     sync.Mutex
	count  int
	zeroed chan struct{} // nil while nobody waits
}

// add returns the new count.
func (t *tally) add(amount int) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.count += amount; t.count == 0 && t.zeroed != nil {
		close(t.zeroed)
		t.zeroed = nil
	}
	return t.count
}

// zero returns a channel that is closed once the count is zero.
func (t *tally) zero() <-chan struct{} {
	defer t.add(0)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.zeroed == nil {
		t.zeroed = make(chan struct{})
	}
	return t.zeroed
}
