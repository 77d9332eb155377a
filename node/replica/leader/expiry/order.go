package expiry

import (
	"maps"
	"sync"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
)

// This file lets a limit in bytes wait for the other limits in its subtree.
//
// The problem: a limit in bytes must count only the messages that the others keep. Suppose that an operator sets
// --keep-last 1 --bytes 1MiB on 50 dormant balances of 2 KiB each, and one busy balance with 2 MiB of history. If the
// size were checked first, the busy balance would push out all dormant ones, although its history is about to go.
//
// The rule: a count of bytes ends at the seq up to which the other limits have been enforced. These are KeepLast in any
// overlapping rule, and the age and the size in narrower rules. The remaining limits remove the subtree's oldest
// messages, like the limit itself, so the order doesn't matter for them.

// enforced says up to which seq each limit has been enforced. Its keys are rules with either KeepLast or Bytes. It is
// safe for concurrent use, because limits that depend on each other can have different workers.
type enforced struct {
	mu      sync.Mutex
	through map[retention.Rule]uint64
}

func keepLastOf(r retention.Rule) retention.Rule {
	return retention.Rule{Filter: r.Filter, KeepLast: r.KeepLast}
}

func bytesOf(r retention.Rule) retention.Rule {
	return retention.Rule{Filter: r.Filter, Bytes: r.Bytes}
}

func newEnforced() *enforced { return &enforced{through: map[retention.Rule]uint64{}} }

func (e *enforced) set(limit retention.Rule, seq uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.through[limit] = seq
}

func (e *enforced) get(limit retention.Rule) uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.through[limit]
}

// keepOnly forgets the limits that none of the rules has.
func (e *enforced) keepOnly(rules []raftfsm.OwnedRule) {
	inForce := map[retention.Rule]bool{}
	for _, r := range rules {
		inForce[keepLastOf(r.Rule)], inForce[bytesOf(r.Rule)] = true, true
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.through, func(limit retention.Rule, _ uint64) bool { return !inForce[limit] })
}

// countableThrough returns the last seq that a subtree's limit in bytes may count now.
func (wk *worker) countableThrough(filter string) uint64 {
	// Messages that aren't in a file yet may still be on their way to live subscribers.
	now := wk.Uptime()
	end := max(wk.History.Manifest().End(), wk.State.Before(now-int64(keepReplaced)))
	end = min(end, wk.History.End())

	for _, other := range wk.State.Subtrees().Rules {
		isNarrower := other.Filter != filter && topic.Covers(filter, other.Filter)
		if other.KeepLast > 0 && (isNarrower || topic.Covers(other.Filter, filter)) {
			end = min(end, wk.enforced.get(keepLastOf(other.Rule)))
		}
		if other.Bytes > 0 && isNarrower {
			end = min(end, wk.enforced.get(bytesOf(other.Rule)))
		}

		// An age needs no reading, so it is overdue only until Run has seen a new rule.
		if other.Age > 0 && isNarrower {
			lastOverdue := wk.State.Before(now - other.Age - 2*int64(checkEvery))
			if !wk.hasExpired(other.Filter, lastOverdue+1) {
				return 0
			}
		}
	}
	return end
}

// hasExpired reports whether all messages of a filter before a seq have expired.
func (e *Expirer) hasExpired(filter string, seq uint64) bool {
	return seq <= max(e.State.TrimPoints().Of(filter), e.History.Oldest(), 1)
}
