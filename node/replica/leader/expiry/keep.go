package expiry

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/raftfsm"
)

// This file enforces rules that keep only the last N messages of each topic. The leader reads the rule's messages, and
// remembers the newest N seqs of each topic. With N = 2 and messages at 5, 9 and 12, the one at 5 is replaced, and the
// leader proposes 6 as the topic's trim point. The counts are only in memory, so a new leader reads them again.
// Each tenant has its own worker, which checks its rules once per checkEvery, so a slow count delays no other tenant.

const (
	// keepReplaced is how long a message stays after newer ones have replaced it, or have filled a limit in bytes. The
	// delay lets a live subscriber get every message, even across a failover.
	keepReplaced = 2 * time.Second
	// pointsAtOnce limits the number of topics in one command, so that applying it doesn't delay publishers.
	pointsAtOnce = 4096
	// A counter reads countBytes at a time. The counters of a tenant examine about countBudget bytes per checkEvery.
	countBytes, countBudget = 64 << 10, 256 << 20
	// The pause between two checks grows by checkEvery for every topicsPerCheck topics. Checks are expensive if there are
	// many topics: whenever a check changes the trim points, each node that has subscribers may scan all topics.
	topicsPerCheck = 100_000
)

// keepLast applies the worker's rules with KeepLast. It first reads all existing messages that a rule matches, and
// then follows the stream. One call examines about budget bytes. The rules that are up to date come first, and
// leave the rest to the others.
func (wk *worker) keepLast(ctx context.Context, rules []retention.Rule, budget int64) {
	var counted []retention.Rule
	for _, r := range rules {
		if r.KeepLast > 0 { // a change of the other limits doesn't affect the count
			counted = append(counted, keepLastOf(r))
		}
	}

	maps.DeleteFunc(wk.counters, func(r retention.Rule, _ *counter) bool { return !slices.Contains(counted, r) })
	for _, r := range counted {
		if wk.counters[r] == nil {
			wk.counters[r] = newCounter(wk.Source, r)
		}
	}

	slices.SortStableFunc(counted, func(a, b retention.Rule) int {
		return cmp.Compare(wk.counters[b].position, wk.counters[a].position)
	})
	end := wk.State.Before(wk.Uptime() - int64(keepReplaced))
	for i, r := range counted {
		c := wk.counters[r]
		wk.read(ctx, r.Filter, func() error {
			c.dropForgotten(wk.Topics.View())
			examined, err := c.count(ctx, end, max(budget/int64(len(counted)-i), countBytes))
			budget -= examined
			return err
		})
		wk.trimTopics(ctx, raftfsm.TrimTopics{Rule: r}, c.due)
		if len(c.due) == 0 {
			wk.enforced.set(r, c.position)
		}
	}
}

// trimTopics proposes the trim points in duePoints. It then empties the map, unless a proposal has failed.
func (e *Expirer) trimTopics(ctx context.Context, command raftfsm.TrimTopics, duePoints map[uint32]uint64) {
	points := e.State.AllTrimPoints()
	maps.DeleteFunc(duePoints, func(id uint32, seq uint64) bool { return seq <= points.OfID(e.Topics.View(), id) })
	for ids := range slices.Chunk(slices.Sorted(maps.Keys(duePoints)), pointsAtOnce) {
		command.Points = command.Points[:0]
		for _, id := range ids {
			command.Points = append(command.Points, retention.TopicPoint{ID: id, Seq: duePoints[id]})
		}
		if !e.put(ctx, command) {
			return
		}
	}
	clear(duePoints)
}

// counter reads the messages of a rule, and finds those that exceed its KeepLast.
type counter struct {
	source  recovery.Source
	filters *topic.Filters
	keep    int
	before  uint64 // only for previews: messages before this seq expire by the policy's age, so they count too

	view            *topic.View              // as of the last call of dropForgotten
	position        uint64                   // the last seq that was counted
	newest          map[uint32][]keptMessage // by topic, oldest first
	due             map[uint32]uint64        // by topic: the trim point that deletes the replaced messages
	messages, bytes uint64                   // of all replaced messages
}

type keptMessage struct{ seq, bytes uint64 }

// newCounter returns a counter at the start of the stream. The rule must be valid.
func newCounter(s recovery.Source, rule retention.Rule) *counter {
	filters, err := topic.ParseFilters(rule.Filter)
	if err != nil {
		panic(err)
	}
	return &counter{
		source: s, filters: filters, keep: int(rule.KeepLast), newest: map[uint32][]keptMessage{}, due: map[uint32]uint64{},
	}
}

// count reads and counts the messages after c.position, up to the seq given by end. It stops early after it has
// examined about budget bytes, and has counted the messages in them.
func (c *counter) count(ctx context.Context, end uint64, budget int64) (examined int64, err error) {
	c.position, examined, err = scan(ctx, c.source, c.filters, c.position, end, budget, c.add)
	return examined, err
}

// dropForgotten frees the counter's state for topics that the cluster has forgotten. IDs are reused, so a list that
// begins before the first seq of the ID's current topic belongs to an earlier one.
func (c *counter) dropForgotten(view *topic.View) {
	if view == c.view {
		return
	}

	kept := map[uint32][]keptMessage{} // build a new map, because deleting entries wouldn't free the old map's memory
	for id, list := range c.newest {
		if len(list) > 0 && list[0].seq >= view.First(id) {
			kept[id] = list
		}
	}
	c.view, c.newest = view, kept
}

// add counts the next message of a topic, which may replace the oldest one that is kept.
func (c *counter) add(r message.Record) {
	id := r.Topic()
	list := c.newest[id]
	// If the record doesn't follow the list, the earlier messages are deleted, or belong to a forgotten topic.
	if len(list) > 0 && list[len(list)-1].seq != r.Prev() {
		list = nil
	}

	list = append(list, keptMessage{r.Seq(), uint64(message.Stride(len(r)))})
	if first := list[0]; len(list) > c.keep || first.seq < c.before {
		c.due[id] = first.seq + 1
		c.messages++
		c.bytes += first.bytes
		list = list[1:]
	}
	c.newest[id] = list
}

// limitBytes counts the kept messages that exceed a limit in bytes as removed too. Only previews need that.
func (c *counter) limitBytes(limit uint64) {
	type ofTopic struct {
		id uint32
		keptMessage
	}
	var kept []ofTopic
	for id, list := range c.newest {
		for _, m := range list {
			kept = append(kept, ofTopic{id, m})
		}
	}
	slices.SortFunc(kept, func(a, b ofTopic) int { return cmp.Compare(b.seq, a.seq) })

	var newer uint64
	for _, m := range kept {
		if newer >= limit {
			c.due[m.id] = max(c.due[m.id], m.seq+1)
			c.messages++
			c.bytes += m.bytes
		}
		newer += m.bytes
	}
}
