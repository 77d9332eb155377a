package leader

import (
	"context"
	"errors"
	"fmt"

	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/node/replica/leader/expiry"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// PreviewDeletion returns what a command would delete now. It ignores the command's AsOf.
func (c *Calls) PreviewDeletion(ctx context.Context, command raftfsm.Delete) (expiry.Victims, error) {
	if err := c.raft.ConfirmLeader(ctx); err != nil {
		return expiry.Victims{}, err
	}
	return c.duties.expirer().PreviewDeletion(ctx, command)
}

// Delete deletes topics. It works even if the disks are nearly full. A refusal wraps failure.ErrInvalid,
// access.ErrDenied or raftfsm.ErrErasuresFull.
func (c *Calls) Delete(ctx context.Context, command raftfsm.Delete) (raftfsm.Removed, error) {
	if err := c.raft.CheckLeader(); err != nil {
		return raftfsm.Removed{}, err
	}
	command.Clock = c.duties.Clock.Now()
	result, err := c.raft.Commit(ctx, raftfsm.Encode(command))
	switch {
	case err != nil:
		return raftfsm.Removed{}, err
	case errors.Is(result.Err, topic.ErrFilter):
		return raftfsm.Removed{}, fmt.Errorf("%w: %w", failure.ErrInvalid, result.Err)
	case result.Err != nil && !errors.Is(result.Err, access.ErrDenied) && !errors.Is(result.Err, raftfsm.ErrErasuresFull):
		return raftfsm.Removed{}, fmt.Errorf("%w: %w", failure.ErrUnavailable, result.Err)
	}
	return result.Removed, result.Err
}

// proposeNow is like Propose, but gives a deletion its time.
func (d *Duties) proposeNow(ctx context.Context, command any) error {
	if deletion, ok := command.(raftfsm.Delete); ok {
		deletion.Clock = d.Clock.Now()
		command = deletion
	}
	return d.Propose(ctx, command)
}
