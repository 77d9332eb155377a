package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"chorale/api"
	"chorale/internal/wait"
)

// progress makes the commits of a lease, and knows where they have left the slot.
//
// The problem: a commit's position says where its inputs end, but not where they begin. Suppose that a program has
// committed outputs for the inputs 1 to 5. It then reads 1 to 8 from another subscription, and commits outputs for all
// of them. The position moves forward, so the commit looks valid, but it stores five outputs a second time.
//
// Three rules prevent that:
//
//   - A new subscription of the lease starts at the last commit. If the outcome of a commit is unknown, it is repeated
//     first, because only the node knows whether it counts.
//   - The node refuses an output that names an input which an earlier commit has covered.
//   - The client refuses the outputs of a subscription that another one has overtaken. The node can't always tell: the
//     sum of the inputs 1 to 8 names only input 8, or none.
type progress struct {
	send func(context.Context, *api.CommitRequest) error

	idle       wait.Signal // the lock for the fields below; unlike a mutex, a context can end the wait for it
	position   Position    // of the last commit, or of the lease
	outputsEnd uint64      // the seq of the last commit with outputs, or of the lease
	uncertain  *commit     // it was sent, and its outcome is unknown
	unreported *commit     // it was uncertain, and resume has stored it, so the program may still repeat it
}

type commit struct {
	position Position
	outputs  []*api.Message
}

// leaseReader stands for one subscription of a lease. The subscription's positions point to it.
type leaseReader struct {
	// committed is the seq of the subscription's start, or of its last position that the program has committed.
	committed atomic.Uint64
}

func newProgress(start Position, send func(context.Context, *api.CommitRequest) error) *progress {
	p := &progress{send: send, idle: wait.NewSignal(), position: start, outputsEnd: start.Seq()}
	p.idle.Notify()
	return p
}

// resume returns where a new subscription must start. It waits for a commit that is under way.
func (p *progress) resume(ctx context.Context) (Position, *leaseReader, error) {
	if !wait.For(ctx, p.idle) {
		return Position{}, nil, ctx.Err()
	}
	defer p.idle.Notify()

	if c := p.uncertain; c != nil {
		// A refusal is no error here, because the subscription then delivers the commit's inputs again.
		switch err := p.try(ctx, c); {
		case p.uncertain != nil:
			return Position{}, nil, err
		case err == nil:
			p.unreported = c
		}
	}

	reader := new(leaseReader)
	reader.committed.Store(p.position.Seq())
	return p.position, reader, nil
}

// commit stores a position with outputs; see Lease.Commit.
func (p *progress) commit(ctx context.Context, c *commit) error {
	if ctx.Err() != nil || !wait.For(ctx, p.idle) {
		return ctx.Err()
	}
	defer p.idle.Notify()

	err := p.store(ctx, c)
	if reader := c.position.reader; err == nil && reader != nil {
		reader.committed.Store(max(reader.committed.Load(), c.position.Seq()))
	}
	return err
}

// store sends a commit, unless it repeats or overlaps an earlier one. The caller holds the lock.
func (p *progress) store(ctx context.Context, c *commit) error {
	seq, reader := c.position.Seq(), c.position.reader
	if u := p.unreported; u != nil && len(u.outputs) > 0 && u.position.Seq() == seq && u.position.reader == reader {
		p.unreported = nil
		return nil
	}

	overtaken := reader != nil && reader.committed.Load() < p.outputsEnd
	if overtaken && len(c.outputs) > 0 {
		return fmt.Errorf("%w: the outputs could be stored twice, because their subscription has delivered inputs up to "+
			"seq %d, which another commit has covered: discard them, and call Lease.Subscribe again",
			ErrInvalid, p.outputsEnd)
	}

	switch u := p.uncertain; {
	case u == nil:
	case len(u.outputs) == 0:
		if err := p.try(ctx, u); err != nil {
			return err
		}
	case u.position.Seq() == seq:
		return p.try(ctx, u)
	default: // this commit may or may not have that one's outputs too, so they could be doubled or lost
		return fmt.Errorf("%w: the outcome of the commit at seq %d is unknown: repeat that commit first, or discard the "+
			"uncommitted outputs and call Lease.Subscribe again", ErrInvalid, u.position.Seq())
	}
	return p.try(ctx, c)
}

// try sends a commit, and notes its outcome. The caller holds the lock.
//
// The seq of the previous commit is a condition, so that a repeat can't store the outputs twice.
func (p *progress) try(ctx context.Context, c *commit) error {
	after := p.position.Seq()
	err := p.send(ctx, &api.CommitRequest{Position: c.position.short(), AfterSeq: &after, Messages: c.outputs})

	p.uncertain = nil
	switch {
	case err == nil && c.position.Seq() > after:
		p.position = c.position
		if len(c.outputs) > 0 {
			p.outputsEnd = c.position.Seq()
		}
	case ctx.Err() != nil && errors.Is(err, ctx.Err()):
		p.uncertain = c
	}
	return err
}
