package delivery

import (
	"context"
	"time"

	"chorale/node/budget"
	"chorale/node/quota"
)

const (
	// turnTime is how long a computation keeps its processor while other teams wait.
	turnTime = 10 * time.Millisecond
	// turnBytes is the least that turnTime costs of the read quota. Most work counts more bytes than that by itself.
	turnBytes = 1 << 20
	// If a step took longer than maxStep, the processor was probably busy with something else. The excess is free.
	maxStep = turnTime / 2
)

// Computation is the work of a read that needs only a processor, and can take long: testing a predicate, or going
// through all topics. It takes turns with other teams, stops when its caller leaves, and pays for the time that it
// takes. Only one goroutine may use it.
type Computation struct {
	ctx     context.Context
	allowed *Allowance
	turn    *quota.Turn // nil outside of begin and End
	stepped time.Time   // when the current step began

	held, spent   time.Duration // since it got its processor, and in total
	counted, paid int64         // bytes
}

// Compute returns a computation that the allowance pays for, and that stops when ctx ends. Call End afterwards.
func (a *Allowance) Compute(ctx context.Context) *Computation {
	return &Computation{ctx: ctx, allowed: a}
}

// begin waits for a turn, until the context wait ends. Call End afterwards.
func (c *Computation) begin(wait context.Context) (err error) {
	c.turn, err = c.allowed.node.Computing.Take(wait, c.allowed.Team(), 1)
	c.stepped, c.held = time.Now(), 0
	return err
}

// BeginSoon waits for a turn, for a call that can't send keep-alives. It refuses the call if that takes long.
func (c *Computation) BeginSoon() error { return budget.Await(c.ctx, c.begin) }

// Step must be called about once per millisecond, or more often. After an error, the computation must stop.
func (c *Computation) Step() error {
	if c.turn != nil {
		c.measure()
		if c.held >= turnTime {
			c.pay()
			_ = c.turn.Yield(c.ctx) // it fails only if c.ctx has ended
			c.stepped, c.held = time.Now(), 0
		}
	}
	return c.ctx.Err()
}

// End ends the turn, if there is one.
func (c *Computation) End() {
	if c.turn != nil {
		c.measure()
		c.pay()
		c.turn.End()
		c.turn = nil
	}
}

func (c *Computation) measure() {
	now := time.Now()
	took := min(now.Sub(c.stepped), maxStep)
	c.stepped = now
	c.held += took
	c.spent += took
}

// pay charges the bytes that were counted, or more if the work has taken much longer than they suggest.
func (c *Computation) pay() {
	due := max(c.counted, int64(c.spent/turnTime)*turnBytes)
	c.allowed.Charge(due - c.paid)
	c.paid = due
}
