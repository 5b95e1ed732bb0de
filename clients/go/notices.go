package conclave

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// reportLongWait logs what a call waits for, unless done is called within half of [Config.Timeout].
// Concurrent waits for the same subject are logged once.
func (c *Client) reportLongWait(wanted subject) (done func()) {
	var isDecided atomic.Bool // whichever side is second withdraws the notice
	timer := time.AfterFunc(c.config.Timeout/2, func() {
		if _, isKnown := c.notices.LoadOrStore(wanted, true); isKnown {
			return
		}
		c.config.Logger.Info("conclave: still waiting", c.describe(wanted)...)
		if isDecided.Swap(true) {
			c.notices.Delete(wanted)
		}
	})
	return func() {
		if !timer.Stop() && isDecided.Swap(true) {
			c.notices.Delete(wanted)
		}
	}
}

// describe returns log attributes. They name a lock's holder if the cluster tells it in time.
func (c *Client) describe(wanted subject) []any {
	attributes := []any{wanted.kind, wanted.name}
	if failure := c.trouble.Load(); failure != nil {
		return append(attributes, "error", failure)
	} else if wanted.kind == kindCounter {
		return append(attributes, "at_least", wanted.atLeast)
	} else if wanted.kind != kindLock {
		return attributes
	}
	listed := &pb.ListLocksResponse{}
	if !c.askOnce(pb.Lock_List_FullMethodName, &pb.ListLocksRequest{Name: wanted.name}, listed) {
		return attributes
	}
	for _, lock := range listed.Locks {
		holder := lock.GetHolder()
		attributes = append(attributes, "holder_key", string(holder.GetKey()))
		if holder.GetSessionId() != 0 {
			attributes = append(attributes, "holder_session", fmt.Sprintf("%x", holder.SessionId), "holder_name", holder.SessionName)
		}
	}
	return attributes
}

// askOnce reads something for the log, and reports whether it has succeeded. A failure has no effect on other calls.
func (c *Client) askOnce(method string, request, response any) bool {
	ctx, cancel := context.WithTimeout(c.life, c.config.Timeout/2)
	defer cancel()
	l, _ := c.members.pick()
	defer l.release()
	return c.reading().send(ctx, l, method, request, response) == nil
}

// reportLoss logs the end of a session, unless the program has closed it. Call it after [Session.Close].
func (s *Session) reportLoss() {
	if s.wasLost {
		s.client.hasLostSession.Store(true)
		s.client.config.Logger.Warn("conclave: the session was lost, with its locks and jobs",
			"session", fmt.Sprintf("%x", s.id), "error", context.Cause(s.life))
	}
}

// reportRecovery logs the first session after a loss, at the level of the loss. Calls wait for the
// opening, and a log handler may make one, so it logs in the background.
func (s *Session) reportRecovery() {
	if s.client.hasLostSession.Swap(false) {
		go s.client.config.Logger.Warn("conclave: the cluster is available; a new session is open", "session", fmt.Sprintf("%x", s.id))
	}
}
