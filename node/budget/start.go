package budget

import (
	"context"
	"time"

	"chorale/internal/access"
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
	owner := k.owner
	exempt := owner == nil || owner.Operator || c.account == c.budget.peers || k.started != nil
	c.mu.Unlock()
	if exempt {
		return nil
	}
	turn, err := c.budget.Starts.Take(ctx, access.ID(owner.Team), 1)
	c.mu.Lock()
	defer c.mu.Unlock()
	k.started = turn
	return err
}
