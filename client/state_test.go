package client

import (
	"testing"

	"chorale/internal/must"
)

// TestFirstStateAfterACall: a service's first readiness probe must not fail because no check has ended yet.
func TestFirstStateAfterACall(t *testing.T) {
	withLoadNode(t, func(t *testing.T, _ *loadNode, c *Client) {
		c.state.start.Do(func() {}) // no check ever ends
		if got := c.State(); got != StateConnecting {
			t.Errorf("got %s before any call", got)
		}

		must.Get(loadTaking(t.Context(), c, 0, 1))
		if got := c.State(); got != StateConnected {
			t.Errorf("got %s after a call", got)
		}
	})
}
