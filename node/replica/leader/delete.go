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

// This file deletes topics. The state machine applies one entry at a time, so an entry that examines millions of
// topics would stall all publishers. The leader therefore prepares a large deletion with surveys: entries that each
// examine a part of the topics, and delete nothing. The last entry then deletes all of them at once.

// PreviewDeletion returns what a command would delete now. It ignores the command's AsOf, the seq that keeps a retry
// from deleting again.
func (c *Calls) PreviewDeletion(ctx context.Context, command raftfsm.Delete) (expiry.Victims, error) {
	if err := c.raft.ConfirmRead(ctx); err != nil {
		return expiry.Victims{}, err
	}
	return c.duties.expirer().PreviewDeletion(ctx, command)
}

// Delete deletes topics. It works even if the disks are nearly full. A refusal wraps failure.ErrInvalid,
// access.ErrDenied, raftfsm.ErrOutdatedCopies, raftfsm.ErrDeletionsFull or raftfsm.ErrErasuresFull.
func (c *Calls) Delete(ctx context.Context, command raftfsm.Delete) (raftfsm.Removed, error) {
	if err := c.raft.CheckLeader(); err != nil {
		return raftfsm.Removed{}, err
	}

	if surveys := command.Surveys(c.state.Topics(), c.duties.TopicsPerEntry); len(surveys) > 0 {
		if err := c.surveying.Acquire(ctx, 1); err != nil {
			return raftfsm.Removed{}, err
		}
		defer c.surveying.Release(1)
		if err := c.survey(ctx, surveys); err != nil {
			return raftfsm.Removed{}, err
		}
	}

	command.Clock = c.duties.Clock.Now()
	result, err := c.raft.Commit(ctx, raftfsm.Encode(command))
	switch {
	case err != nil:
		return raftfsm.Removed{}, err
	case errors.Is(result.Err, topic.ErrFilter):
		return raftfsm.Removed{}, fmt.Errorf("%w: %w", failure.ErrInvalid, result.Err)
	case errors.Is(result.Err, raftfsm.ErrDeletionsFull), errors.Is(result.Err, raftfsm.ErrErasuresFull),
		errors.Is(result.Err, raftfsm.ErrOutdatedCopies):
		return raftfsm.Removed{}, result.Err
	case result.Err != nil && !errors.Is(result.Err, access.ErrDenied):
		return raftfsm.Removed{}, fmt.Errorf("%w: %w", failure.ErrUnavailable, result.Err)
	}
	return result.Removed, result.Err
}

// survey commits the surveys one at a time, so that the batches of publishers are applied in between.
func (c *Calls) survey(ctx context.Context, surveys []raftfsm.Survey) error {
	for _, s := range surveys {
		_, err := c.raft.Commit(ctx, raftfsm.Encode(s))
		if errors.Is(err, failure.ErrUnknown) { // a survey deletes nothing, whatever its outcome
			return fmt.Errorf("%w: the leader was interrupted before it deleted anything: try again", failure.ErrUnavailable)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
