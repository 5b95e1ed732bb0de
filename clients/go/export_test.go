package conclave

import "time"

// SetAttemptTimeout sets the first wait for a response. Call it before the client is used.
func (c *Client) SetAttemptTimeout(timeout time.Duration) { c.attemptTimeout = timeout }
