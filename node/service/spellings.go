package service

import (
	"context"
	"fmt"

	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/raftfsm"
)

// This file decides what a request for a deletion or an erasure covers: its own filter, and the other Unicode spellings
// of that filter (see topic.View.Spellings). Each of them becomes a deletion of its own.

// deletions returns the commands for a filter. The one for the filter itself comes last.
//
// Rights are compared byte by byte, so another spelling can belong to another tenant. If such a spelling has topics,
// the request fails as a whole, because it may neither delete them nor succeed while they stay readable.
func (s *Caller) deletions(ctx context.Context, filter string, erase bool) ([]raftfsm.Delete, error) {
	own, err := s.deletion(filter)
	if err != nil {
		return nil, err
	}
	if err := s.replica.Raft().ConfirmRead(ctx); err != nil {
		return nil, err
	}

	var all []raftfsm.Delete
	for _, spelling := range s.replica.State().Topics().Spellings(filter) {
		c, denied := s.deletion(spelling)
		hasTopics := s.asNode().inUse(spelling)
		switch {
		case hasTopics && denied != nil:
			return nil, fmt.Errorf("%w: %+q looks like this filter and has topics too, but your token doesn't administer it: "+
				"use a token that administers both", access.ErrDenied, spelling)
		case denied == nil && (hasTopics || erase): // files can have the messages of forgotten topics
			all = append(all, c)
		}
	}
	return append(all, own), nil
}

// erasureRefusal says why an erasure is refused. It returns nil if the cluster remembers a topic that the erasure
// covers, or has a dead letter of one. A mistyped erasure would otherwise be reported as done, while the messages stay
// readable.
func (s *Caller) erasureRefusal(ctx context.Context, filter string) (*string, error) {
	commands, err := s.deletions(ctx, filter, true)
	if err != nil {
		return nil, err
	}
	for _, c := range commands {
		if s.remembers(c.Filter) {
			return nil, nil
		}
		if v, err := s.victims(ctx, c); err != nil || v.Topics > 0 {
			return nil, err
		}
	}

	why := fmt.Sprintf("no topic matches %q", filter)
	if warning := s.deletionWarning(filter, 0); warning != nil {
		why = *warning
	}
	return new("nothing was erased, because " + why + ". If the topics were deleted or expired " +
		"long ago, the cluster may have forgotten their names: erase them with the option forgotten (--forgotten)"), nil
}

// remembers reports whether a valid filter matches a topic that exists, or that has left a tombstone with its name.
func (s *core) remembers(filter string) bool {
	wanted, _ := topic.ParseFilters(filter)
	for range s.replica.State().Topics().Matching(wanted) {
		return true
	}

	gone := s.replica.State().TrimPoints().Deletions()
	for _, n := range gone.Since(0) {
		if n.Last > 0 && (n.Has(filter) || (n.Exact() && topic.Covers(filter, n.Filter))) {
			return true
		}
	}
	for range gone.ExpiredWithin(filter) {
		return true
	}
	return false
}
