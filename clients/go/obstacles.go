package conclave

// An ordinary key under the name of a lock or election blocks it, and a wait gets no error that could
// say so. While a name has a wait that has lasted 5 s, the client asks for such a key once a minute, and
// logs each new answer.

import (
	"sync"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

type obstacles struct {
	client *Client
	// Only tests change them.
	delay, interval time.Duration

	mu sync.Mutex
	// waits counts the long waits by name. Each entry has a goroutine, which deletes it once it finds 0.
	waits map[string]int
}

func newObstacles(c *Client) *obstacles {
	return &obstacles{client: c, delay: 5 * time.Second, interval: time.Minute, waits: map[string]int{}}
}

// watch covers one wait for a name, until done is called.
func (o *obstacles) watch(name string) (done func()) {
	var joining sync.Once
	join := func() { joining.Do(func() { o.add(name, 1) }) }
	timer := time.AfterFunc(o.delay, join)
	return func() {
		if !timer.Stop() {
			join() // The timer's goroutine may not have run yet.
			o.add(name, -1)
		}
	}
}

func (o *obstacles) add(name string, waits int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, isKnown := o.waits[name]; !isKnown {
		go o.report(name)
	}
	o.waits[name] += waits
}

func (o *obstacles) report(name string) {
	for logged := ""; ; {
		checked := &pb.CheckResponse{}
		if o.client.askOnce(pb.Lock_Check_FullMethodName, &pb.CheckRequest{Name: name}, checked) && checked.Obstacle != logged {
			if logged = checked.Obstacle; logged != "" {
				o.client.config.Logger.Warn("conclave: "+logged, "name", name)
			}
		}
		if !sleep(o.client.life, o.interval) || o.forgetIfIdle(name) {
			return
		}
	}
}

func (o *obstacles) forgetIfIdle(name string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.waits[name] > 0 {
		return false
	}
	delete(o.waits, name)
	return true
}
