package groups

import (
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/replica/registers"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// A member commits to say how far it has handled a slot. The commit can carry outputs: messages that the member has
// derived from its inputs. The position and the outputs are stored together, and only under the slot's newest lease.
// So each output is stored exactly once, even if the member retries, or another member has taken over.

// Refusals of a commit. Nothing was stored.
var (
	// ErrLeaseLost means that the lease has ended.
	ErrLeaseLost = errors.New("the lease has ended")
	// ErrPositionDiffers means that the slot isn't where Commit.After says.
	ErrPositionDiffers = errors.New("the slot's committed position (offset) isn't the one that the commit expects")
)

// Commit moves the position of a slot, and stores messages. See api.CommitRequest.
type Commit struct {
	Group    string
	Slot     int
	Lease    uint64
	Position *verify.Position // nil only keeps or releases the lease
	After    *uint64          // if not nil, the position moves only if the previous commit was at this seq
	Messages []message.Entry
	// Request has the messages as the member has sent them, which can name their inputs. It may be nil.
	Request *api.CommitRequest
	Release bool
	Failure *Failure // nil changes nothing, and a Seq of 0 withdraws the failure
	Letter  uint64   // the dead letter from which the messages were derived; there is then no position

	// Sift, if not nil, returns the messages that no deletion has overtaken, and how many of them are dead letters. It
	// gets the seq of the last deletion before the lease, and is called again if another one comes first.
	Sift func(g Group, deletion uint64) (kept []message.Entry, letters int, err error)
}

// Committed is the result of a commit.
type Committed struct {
	Seq       uint64 // of the slot's position
	Duplicate bool   // the slot had already reached the position
	// Outcome is zero if nothing had to be stored. Unless it is zero or Stored, the commit was refused for its
	// messages.
	Outcome raftfsm.Outcome
}

// Commit stores the position and the messages in one atomic batch, on the condition that the slot and the group are as
// they were when it checked the lease.
func (gs *Groups) Commit(ctx context.Context, write Write, allowed Allowed, c Commit) (result Committed, err error) {
	if c.Letter != 0 {
		return gs.commitRetry(ctx, write, allowed, c)
	}
	if err := c.check(); err != nil {
		return result, err
	}

	outcome, err := gs.update(ctx, write, func(s State) (registers.Change, error) {
		g, slot, err := c.find(s, allowed)
		if err != nil {
			return registers.Change{}, err
		}

		// Use the last commit, not slot.Position: the leader advances idle slots without telling their owners.
		at := slot.committed
		moves := c.Position != nil && c.Position.Seq > at
		result = Committed{Seq: at, Duplicate: c.Position != nil && !moves}
		if !g.honors(slot, c.Lease) {
			if c.Release && !moves && slot.Lease == c.Lease && slot.owner == "" { // an earlier attempt has released it
				return registers.Change{}, nil
			}
			return registers.Change{}, fmt.Errorf("%w: slot %d of %s was released or leased again, or the group was moved: "+
				"this member no longer owns the slot, so discard its uncommitted work", ErrLeaseLost, c.Slot, c.Group)
		}

		if !moves && c.Failure == nil && !c.Release {
			return slot.renewal(g), nil
		}

		if moves {
			if err := c.checkMove(g, at); err != nil {
				return registers.Change{}, err
			}
			slot.moveTo(*c.Position, gs.o.Now())
			result.Seq = c.Position.Seq
		}
		if c.Failure != nil {
			slot.fail(*c.Failure, gs.o.Now())
		}
		if c.Release {
			slot.owner = ""
		}
		return gs.atomicBatch(s, c, g, slot, moves)
	})

	result.Outcome = outcome
	return result, err
}

// atomicBatch returns the change that stores a slot, with or without the commit's messages.
func (gs *Groups) atomicBatch(
	s State, c Commit, g Group, slot Slot, withMessages bool,
) (next registers.Change, err error) {
	if withMessages {
		next.Messages = c.Messages
	}

	// Messages and a failure can contain deleted data. They are checked against the deletions that this node knows, so
	// the batch must fail if a newer one comes first. The commit is then decided again.
	unchanged, letters := g.unchanged(), 0
	if len(next.Messages) > 0 || slot.Failure.Topic != "" {
		unchanged = unchanged.UnlessDeleted(gs.lastDeletion())
		slot.forgetDeleted(gs.o.Deletions)
	}
	if len(next.Messages) > 0 && c.Sift != nil {
		next.Messages, letters, err = c.Sift(g, slot.deletion)
		if err != nil {
			return registers.Change{}, err
		}
	}

	// Even a write that changes nothing gives the register a new version. So each commit renews the lease.
	next.Writes = []message.Write{slot.write(g.Name), unchanged}
	if letters == 0 && c.Letter == 0 {
		return next, nil
	}

	// The group's record of dead letters closes the retried letter, and counts the new ones.
	l, err := s.Letters(g.Name)
	l.commit(c.Letter, letters)
	next.Writes = append(next.Writes, l.write(g.Name))
	return next, err
}

// check applies the rules that don't depend on the state.
func (c Commit) check() error {
	switch {
	case len(c.Messages) == 0:
		return nil
	case c.Position == nil || c.After == nil:
		return fmt.Errorf("%w: a commit with messages needs a position and after_seq, so that a retry can be detected: "+
			"set both fields (over HTTP, the second is called after)", failure.ErrInvalid)
	case c.Position.Seq <= *c.After:
		return fmt.Errorf("%w: a commit with messages must move the position, but seq %d isn't after %d: "+
			"commit the position after the last handled message",
			failure.ErrInvalid, c.Position.Seq, *c.After)
	}
	return nil
}

// find returns the commit's group and slot. A slot that no longer exists is zero, so that its lease counts as lost.
func (c Commit) find(s State, allowed Allowed) (Group, Slot, error) {
	g, err := s.Group(c.Group)
	if err != nil {
		return Group{}, Slot{}, err
	}
	if c.Slot >= g.Slots() && g.Generation > 0 { // a former layout may have had the slot
		return g, Slot{}, nil
	}

	if err := g.Topics(c.Slot).Check(); err != nil {
		return Group{}, Slot{}, fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	slot, err := s.Slot(c.Group, c.Slot)
	if err == nil && slot.generation == g.Generation { // an older lease is lost, even if the filters are now forbidden
		err = allowed(g)
	}
	return g, slot, err
}

// checkMove returns an error unless the commit continues where the slot is.
func (c Commit) checkMove(g Group, at uint64) error {
	if err := c.Position.CheckFilters(g.Filters); err != nil {
		return fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	if c.After != nil && *c.After != at {
		return fmt.Errorf("%w: slot %d of %s is at seq %d, not %d: continue with the messages after seq %d",
			ErrPositionDiffers, c.Slot, c.Group, at, *c.After, at)
	}
	return c.checkInputs(g, at)
}

// checkInputs refuses an output unless its input is among the messages that this commit passes for the first time.
// Otherwise that input would get its outputs twice: from an earlier commit, or from the slot's next owner.
//
// For example, a commit that moves the slot from 100 to 120 can have outputs for the inputs 101 to 120. A repeat of a
// stored commit moves nothing, and a retried dead letter has no position, so neither of them gets here.
func (c Commit) checkInputs(g Group, at uint64) error {
	former := g.formerWatermarks(at)
	for i, m := range c.Request.GetMessages() {
		if m.InputSeq == 0 {
			continue
		}
		if m.InputSeq > c.Position.Seq {
			return fmt.Errorf("%w: message %d could be stored twice, because its input (seq %d) is after the position "+
				"(seq %d): commit the position of the last input", failure.ErrInvalid, i, m.InputSeq, c.Position.Seq)
		}

		covered := at
		if name := inputTopic(m); m.InputSeq <= former.Highest() && topic.Validate(name) == nil {
			covered = max(covered, former.Handled(name))
		}
		if m.InputSeq <= covered {
			return fmt.Errorf("%w: message %d could be stored twice, because an earlier commit (up to seq %d) has covered "+
				"its input (seq %d): discard the uncommitted outputs, and read the slot again from its last commit",
				failure.ErrInvalid, i, covered, m.InputSeq)
		}
	}
	return nil
}
