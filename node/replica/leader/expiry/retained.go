package expiry

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/recovery"
	"chorale/raftfsm"
)

// This file looks after MQTT's retained messages. Each is stored as a copy, in a topic below topic.RetainedPrefix. A
// copy is a value unless it is empty, which is how a client clears it, or has expired. Such a topic keeps its last
// message for as long as that is a value, and nothing else. A value must outlive the retention of the stream, so the
// leader carries it forward: it publishes it again before it would expire. See docs/decisions/mqtt.md.

const (
	retainedFilter = topic.RetainedPrefix + "**"
	// retainedEvery is how often the leader looks at new copies.
	retainedEvery = 10 * time.Second
	// dropPause follows each deletion of a topic, which all subscriptions must look at.
	dropPause = 10 * time.Millisecond
	// dropsPerRound lets the leader look at new copies in time.
	dropsPerRound = int(retainedEvery / dropPause)
	// carryBatchBytes is how much of the copies the leader reads and publishes at a time.
	carryBatchBytes = 256 << 10
	// carryRate limits the bytes per second that the leader publishes again. It matters if the stream keeps
	// little, because the copies are then published again and again.
	carryRate = 16 << 20
)

// RunRetained deletes the copies that newer ones have replaced, and those that were cleared or have expired, until ctx
// ends.
func (e *Expirer) RunRetained(ctx context.Context) {
	var position uint64
	ending := map[string]copyEnd{} // by topic
	for tick := time.Tick(retainedEvery); wait.For(ctx, tick); {
		if !e.hasRetained() {
			continue
		}

		// An ordinary retention rule deletes the replaced copies.
		hasRule := func(r raftfsm.OwnedRule) bool { return r.Filter == retainedFilter }
		if !slices.ContainsFunc(e.State.Subtrees().Rules, hasRule) {
			rule := retention.Rule{Filter: retainedFilter, KeepLast: 1}
			e.put(ctx, raftfsm.SetRules{By: access.Root.Credential(), Rules: []retention.Rule{rule}})
		}

		end := e.State.End()
		err := e.readRetained(ctx, position, end, func(copies []retainedCopy) error {
			for _, c := range copies {
				if at := c.ends(); at != math.MaxInt64 {
					ending[strings.Clone(c.topic)] = copyEnd{seq: c.Seq(), at: at}
				}
			}
			return nil
		})
		if err == nil {
			position = end
		}

		e.dropEnded(ctx, ending)
	}
}

// copyEnd is the result of retainedCopy.ends for the copy with a seq.
type copyEnd struct {
	seq uint64
	at  int64
}

// dropEnded deletes the topics whose copies have ended, unless they have got another message. It removes both kinds
// from the map.
func (e *Expirer) dropEnded(ctx context.Context, ending map[string]copyEnd) {
	var due []string
	now := e.Now().UnixMilli()
	for name, end := range ending {
		if e.State.LastSeqOf(name) != end.seq {
			delete(ending, name)
		} else if end.at <= now {
			due = append(due, name)
		}
	}

	due = inTurns(due)
	for _, name := range due[:min(len(due), dropsPerRound)] {
		end := ending[name]

		// With Unchanged, the command does nothing if a client has stored a new value after AsOf.
		drop := raftfsm.Delete{By: access.Root.Credential(), Filter: name, AsOf: end.seq, Unchanged: true}
		if e.Propose(ctx, drop) != nil {
			return
		}
		delete(ending, name)
		wait.Sleep(ctx, dropPause)
	}
}

// inTurns sorts topics so that their partitions take turns. So the copies of one tenant don't wait for those of
// another.
func inTurns(names []string) []string {
	slices.Sort(names)
	turn, counts := map[string]int{}, map[string]int{}
	for _, name := range names {
		turn[name] = counts[topic.Partition(name)]
		counts[topic.Partition(name)]++
	}
	slices.SortStableFunc(names, func(a, b string) int { return turn[a] - turn[b] })
	return names
}

// hasRetained reports whether any topic of copies exists. Subtree succeeds only for at most its limit of topics.
func (e *Expirer) hasRetained() bool {
	_, none := e.Topics.View().Subtree(nil, topic.RetainedRoot, 0)
	return !none
}

// carryRetained publishes the retained values before a seq again, so that all messages before it can expire. It
// reports whether it has finished.
func (e *Expirer) carryRetained(ctx context.Context, oldest uint64) bool {
	if !e.hasRetained() {
		return true
	}
	if time.Now().Before(e.nextCarry) {
		return false
	}

	start := time.Now()
	bytes := 0
	err := e.readRetained(ctx, 0, oldest-1, func(copies []retainedCopy) error {
		var b message.Builder
		for _, c := range copies {
			if draft, ok := c.value(e.Now()); ok { // the condition fails if a client has replaced it meanwhile
				b.Add(0, message.Entry{Topic: c.topic, Draft: draft, Expected: new(c.Seq())})
			}
		}
		if b.Count() == 0 {
			return nil
		}
		bytes += b.Bytes()

		// A full quota must not lose a message that it has admitted before.
		batch := b.Encode(nil, message.ProducerID{})
		message.SetProducer(batch, message.ProducerID{}, uint64(raftfsm.ExemptTenant))
		_, err := e.Publish(ctx, batch)
		return err
	})

	e.nextCarry = start.Add(time.Duration(bytes) * time.Second / carryRate)
	if err != nil && ctx.Err() == nil {
		e.Log.Warn("no files expire until their retained messages are stored again", "error", err)
		e.nextCarry = time.Now().Add(retainedEvery)
	}
	return err == nil
}

// retainedCopy is the last message of a topic below topic.RetainedPrefix.
type retainedCopy struct {
	message.Record
	topic string
}

// value returns the message, which shares the record's memory. ok is false if it is empty or has expired.
// The result lacks message.RetainHeader. That tells a slow subscriber that no original comes with it.
func (c retainedCopy) value(now time.Time) (d message.Draft, ok bool) {
	d.Payload = c.Payload()
	c.EachHeader(func(key string, value []byte) bool {
		if key != message.RetainHeader {
			d.Headers = append(d.Headers, message.Header{Key: key, Value: value})
		}
		return true
	})
	return d, c.ends() > now.UnixMilli()
}

// ends returns from when on the copy is no value, in ms since 1970 UTC. That is 0 if it is empty, and math.MaxInt64 if
// it doesn't expire.
func (c retainedCopy) ends() (at int64) {
	if len(c.Payload()) == 0 {
		return 0
	}
	at = math.MaxInt64
	c.EachHeader(func(key string, value []byte) bool {
		if key == message.ExpiresHeader {
			if expires, err := strconv.ParseInt(string(value), 10, 64); err == nil {
				at = min(at, expires)
			}
		}
		return true
	})
	return at
}

// readRetained passes the copies with seqs in (after, until] to the callback, except those that were replaced. They are
// valid until the callback returns.
func (e *Expirer) readRetained(ctx context.Context, after, until uint64, take func([]retainedCopy) error) error {
	filters, err := topic.ParseFilters(retainedFilter)
	if err != nil {
		return err
	}
	cursor := recovery.NewCursor(e.Source, filters, after)
	defer cursor.Close()
	cursor.EndAt(until)

	var records []byte
	for err == nil && cursor.Position() < until {
		if records, _, err = cursor.Next(ctx, records[:0], carryBatchBytes); err != nil {
			break
		}
		var copies []retainedCopy
		view := cursor.Selection().View()
		for r := range message.Records(records) {
			if name := view.Name(r.Topic()); r.Seq() <= until && e.State.LastSeqOf(name) == r.Seq() {
				copies = append(copies, retainedCopy{r, name})
			}
		}
		err = cmp.Or(take(copies), ctx.Err())
	}
	return err
}
