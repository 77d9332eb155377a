package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/node/monitor"
	"chorale/node/replica"
	"chorale/node/replica/leader/expiry"
	"chorale/node/service/preview"
	"chorale/raftfsm"
	"chorale/segments"
)

// This file deletes the topics that match a filter, and previews such a deletion. Both run on the leader. Dead letters
// are copies of messages in other topics, so the command lists them as Copies, and deletes them too.

// deletion returns the command that deletes a filter for the caller, if the caller may do that.
func (s *Caller) deletion(filter string) (raftfsm.Delete, error) {
	c := raftfsm.Delete{By: s.token.Credential(), Filter: filter}
	if _, err := c.Targets(); err != nil {
		return c, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return c, s.token.CheckAdmin(filter)
}

// victims returns what a command would delete now.
func (s *Caller) victims(ctx context.Context, c raftfsm.Delete) (expiry.Victims, error) {
	copies, err := s.groups.State().LettersOf(c.Filter)
	if err != nil {
		return expiry.Victims{}, err
	}
	c.Copies = copies

	// Dead letters can outlive their topics, and are then the examples.
	v, err := s.replica.AsLeader().PreviewDeletion(ctx, c)
	v.Examples = slices.DeleteFunc(v.Examples, func(name string) bool { return s.token.CheckSubscribe(name) != nil })
	return v, err
}

func (s *Caller) previewDeletion(
	ctx context.Context, q *api.PreviewDeletionRequest,
) (*api.PreviewDeletionResponse, error) {
	commands, err := s.deletions(ctx, q.Filter, false)
	if err != nil {
		return nil, err
	}

	out := new(api.PreviewDeletionResponse)
	var messages, bytes segments.Amount
	for _, c := range commands {
		v, err := s.victims(ctx, c)
		if err != nil {
			return nil, err
		}
		out.Seq = v.End
		out.Topics += v.Topics
		out.DeadLetterTopics += v.Copies
		out.Examples = append(out.Examples, v.Examples...)
		messages, bytes = messages.Plus(v.Messages), bytes.Plus(v.Bytes)

		switch {
		case q.Impacts && v.Topics == 0 && !q.Erase:
			out.Impacts = append(out.Impacts, s.impactsOfEvent(c.Filter)...)
		case q.Impacts:
			removal := preview.Removal{Filter: c.Filter, Through: v.Last, Deletes: true, Erases: q.Erase}
			impacts, err := s.impactsOf(ctx, removal)
			if err != nil {
				return nil, err
			}
			out.Impacts = append(out.Impacts, impacts...)
		}
	}

	if q.Erase {
		out.Refusal, err = s.erasureRefusal(ctx, q.Filter)
		if err != nil {
			return nil, err
		}
	}

	out.Impacts = distinct(out.Impacts) // several spellings can have the same impact
	out.Messages, out.Bytes = monitor.Amount(messages), monitor.Amount(bytes)
	out.Warning = s.deletionWarning(q.Filter, out.Topics)
	return out, nil
}

// distinct leaves out each impact without a count of messages that repeats an earlier one.
func distinct(impacts []*api.Impact) (out []*api.Impact) {
	seen := map[string]bool{}
	for _, impact := range impacts {
		if !seen[impact.Text] || impact.Messages != nil {
			out = append(out, impact)
		}
		seen[impact.Text] = true
	}
	return out
}

// delete answers with the seq of its last command, and with its highest erasure first. The nodes finish erasures in the
// order of their numbers, so waiting for that one covers the bytes of all.
func (s *Caller) delete(ctx context.Context, q *api.DeleteRequest) (*api.DeleteResponse, error) {
	commands, err := s.deletions(ctx, q.Filter, q.Erase)
	if err != nil {
		return nil, err
	}
	if q.Erase && !q.Forgotten {
		if refusal, err := s.erasureRefusal(ctx, q.Filter); err != nil {
			return nil, err
		} else if refusal != nil {
			return nil, newError(NotFound, "NOT_FOUND", *refusal, nil)
		}
	}

	out := new(api.DeleteResponse)
	for _, c := range commands {
		c.Erase = q.Erase
		done, err := s.commitDeletion(ctx, c, q.UnlessDeletedSince)
		if err != nil {
			return nil, err
		}
		if other := min(out.Erasure, done.Erasure); other != 0 {
			out.OtherErasures = append(out.OtherErasures, other)
		}
		out.Seq, out.Erasure = done.Seq, max(out.Erasure, done.Erasure)
		out.Topics += done.Topics
	}

	out.Warning = s.deletionWarning(q.Filter, out.Topics)
	if out.Topics == 0 && q.UnlessDeletedSince != nil {
		out.Warning = also(s.asOfWarning(q.Filter, *q.UnlessDeletedSince), out.Warning)
	}
	return out, nil
}

// commitDeletion deletes as of a seq, which is the current end if it is nil.
// The seq makes a retry safe: the command does nothing if the topics that existed then are already deleted.
//
// If no topic matches, groups may still have copies of expired messages. Announce then gives them an event anyway.
func (s *Caller) commitDeletion(ctx context.Context, c raftfsm.Delete, asOf *uint64) (*api.DeleteResponse, error) {
	v, err := s.replica.AsLeader().PreviewDeletion(ctx, c)
	if err != nil {
		return nil, err
	}

	c.AsOf = *cmp.Or(asOf, &v.End)
	if c.AsOf > v.End {
		return nil, fmt.Errorf("%w: unless_deleted_since is %d, but the stream ends at %d: "+
			"pass the seq of a preview, or leave it out", replica.ErrInvalid, c.AsOf, v.End)
	}

	// A costly deletion makes the state machine check many topics. Only one runs at a time, so that a publish never waits
	// behind many of them.
	if v.Costly && !s.token.Operator() {
		if err := s.deleting.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer s.deleting.Release(1)
	}

	isRetry := s.repeats(c)
	if v.Topics == 0 && !c.Erase && !isRetry {
		c.Announce = len(s.groups.State().HandlersOf(c.Filter)) > 0
	}

	before := s.groups.State()
	removed, err := s.deleteWithLetters(ctx, c)
	if err != nil {
		return nil, err
	}

	s.asNode().recountLetters(ctx, removed.End)
	if c.Erase && !isRetry { // a retry spares the letters that came after the first attempt
		_ = s.groups.ForgetRoots(ctx, before, c.Filter) // this only frees capacity, so the erasure doesn't depend on it
	}
	return &api.DeleteResponse{Seq: removed.End, Topics: removed.Topics, Erasure: removed.Erasure}, nil
}

// deleteWithLetters deletes topics together with their dead letters. It begins again if a group has meanwhile started
// to use a dead-letter topic for more filters, which is rare.
func (s *core) deleteWithLetters(ctx context.Context, c raftfsm.Delete) (removed raftfsm.Removed, err error) {
	for {
		state := s.groups.State()
		c.CopiesFrom = state.RootsAsOf()
		c.Copies, err = state.LettersOf(c.Filter)
		if err != nil {
			return removed, err
		}

		removed, err = s.replica.AsLeader().Delete(ctx, c)
		if !errors.Is(err, raftfsm.ErrOutdatedCopies) {
			return removed, err
		}
	}
}

// repeats reports whether the filter of a deletion has been deleted after its AsOf.
func (s *core) repeats(c raftfsm.Delete) bool {
	for _, n := range s.replica.State().TrimPoints().Deletions().Since(c.AsOf) {
		if n.Has(c.Filter) {
			return true
		}
	}
	return false
}
