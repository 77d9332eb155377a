package budget

import (
	"context"
	"sync"
	"time"
)

const (
	// startsPerProcessor limits how many calls of a team can be starting at once. Without a limit, thousands of tiny calls
	// would queue for the processors, and Raft's heartbeats would wait behind them.
	startsPerProcessor = 16
	// A call that hasn't answered after maxStart probably waits for something else, so it makes room for the next one.
	maxStart = 100 * time.Millisecond
)

// Start waits until few enough calls of the team are starting. A call is starting until its first response or its end,
// but only for a limited time. Start fails only if ctx ends.
func (k *Call) Start(ctx context.Context) error {
	if k == nil {
		return nil
	}
	c := k.conn
	c.mu.Lock()
	starting, again := c.account.starting, k.started != nil
	c.mu.Unlock()
	if starting == nil || again {
		return nil
	}
	select {
	case starting <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	release := sync.OnceFunc(func() { <-starting })
	late := time.AfterFunc(maxStart, release)
	c.mu.Lock()
	defer c.mu.Unlock()
	k.started = func() { late.Stop(); release() }
	return nil
}

// endStart lets the team start another call. The caller holds conn.mu.
func (k *Call) endStart() {
	if k.started != nil {
		k.started()
		k.started = func() {}
	}
}
