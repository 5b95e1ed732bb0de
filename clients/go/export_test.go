package conclave

import "time"

// IsMergeable reports whether a put may wait for others.
var IsMergeable = isMergeable

// SetAttemptTimeout sets the first wait for a response. Call it before the client is used.
func (c *Client) SetAttemptTimeout(timeout time.Duration) { c.attemptTimeout = timeout }

// SetPinInterval sets the pause between the moves of a pin. Call it before the client is used.
func (c *Client) SetPinInterval(interval time.Duration) { c.pinInterval = interval }

// MissRenewals makes the client give the session up while the cluster keeps it, as after a long outage.
func (s *Session) MissRenewals() { s.deadline.Store(int64(now() - s.ttl)) }

// GiveUp ends the session in the client only, long before it could expire.
func (s *Session) GiveUp() { s.end(newError(ErrSessionExpired, "the test gave it up")) }

// TrackedClaims counts the claims whose end the session listens for.
func (s *Session) TrackedClaims() int {
	s.claims.mu.Lock()
	defer s.claims.mu.Unlock()
	return len(s.claims.held)
}

// ForgetWarnedOptions lets each implausible duration be logged again.
func ForgetWarnedOptions() { warnedOptions.Clear() }

// SetObstacleTimes sets when a wait first asks for a key that blocks it, and how often. Call it before the client is used.
func (c *Client) SetObstacleTimes(delay, interval time.Duration) {
	c.obstacles.delay, c.obstacles.interval = delay, interval
}

// WatchedNames counts the names for which the client asks.
func (c *Client) WatchedNames() int {
	c.obstacles.mu.Lock()
	defer c.obstacles.mu.Unlock()
	return len(c.obstacles.waits)
}
