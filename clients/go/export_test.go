package conclave

import "time"

// SetAttemptTimeout sets the first wait for a response. Call it before the client is used.
func (c *Client) SetAttemptTimeout(timeout time.Duration) { c.attemptTimeout = timeout }

// MissRenewals makes the client give the session up while the cluster keeps it, as after a long outage.
func (s *Session) MissRenewals() { s.deadline.Store(int64(now() - s.ttl)) }
