package expiry

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/recovery"
	"chorale/raftfsm"
)

// This file looks after the copies of MQTT's retained messages; see docs/decisions/mqtt.md. A topic below
// topic.RetainedPrefix keeps its last message for as long as that is a value, and nothing else.

const (
	retainedFilter = topic.RetainedPrefix + "**"
	// retainedEvery is how often the leader looks at new copies.
	retainedEvery = 10 * time.Second
	// dropPause follows each deletion of a topic, which all subscriptions must look at.
	dropPause = 10 * time.Millisecond
	// carryBatchBytes is how much of the copies the leader reads and publishes at a time.
	carryBatchBytes = 256 << 10
	// carryRate limits the bytes per second that the leader publishes again. It matters if the limit of the stream is too
	// small for the copies, because they would then be published again without end.
	carryRate = 16 << 20
)

// RunRetained deletes the copies that newer ones have replaced, and the topics that were cleared, until ctx ends.
func (e *Expirer) RunRetained(ctx context.Context) {
	var position uint64
	for tick := time.Tick(retainedEvery); wait.For(ctx, tick); {
		if !e.hasRetained() {
			continue
		}
		hasRule := func(r raftfsm.OwnedRule) bool { return r.Filter == retainedFilter }
		if !slices.ContainsFunc(e.State.Subtrees().Rules, hasRule) {
			rule := retention.Rule{Filter: retainedFilter, KeepLast: 1}
			e.put(ctx, raftfsm.SetRules{By: access.Root.Credential(), Rules: []retention.Rule{rule}})
		}
		end := e.State.End()
		drop := func(copies []retainedCopy) error { return e.dropCleared(ctx, copies) }
		if e.readRetained(ctx, position, end, drop) == nil {
			position = end
		}
	}
}

// dropCleared deletes the topics of empty copies, unless they have got another message.
func (e *Expirer) dropCleared(ctx context.Context, copies []retainedCopy) error {
	for _, c := range copies {
		if len(c.Payload()) > 0 {
			continue
		}
		drop := raftfsm.Delete{By: access.Root.Credential(), Filter: c.topic, AsOf: c.Seq(), Unchanged: true}
		if err := e.Propose(ctx, drop); err != nil {
			return err
		}
		wait.Sleep(ctx, dropPause)
	}
	return nil
}

func (e *Expirer) hasRetained() bool {
	_, _, none := e.Topics.View().Subtree(nil, topic.RetainedRoot, 0)
	return !none
}

// carryRetained publishes the retained values before a seq again, so that the files with them can be deleted. It
// reports whether it has finished.
func (e *Expirer) carryRetained(ctx context.Context, oldest uint64) bool {
	if !e.hasRetained() {
		return true
	}
	if time.Now().Before(e.nextCarry) {
		return false
	}
	start, bytes := time.Now(), 0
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
		_, err := e.Publish(ctx, b.Encode(nil, message.ProducerID{}))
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
	ok = len(d.Payload) > 0
	c.EachHeader(func(key string, value []byte) bool {
		if key != message.RetainHeader {
			d.Headers = append(d.Headers, message.Header{Key: key, Value: value})
		}
		if key == message.ExpiresHeader {
			expires, err := strconv.ParseInt(string(value), 10, 64)
			ok = ok && (err != nil || expires > now.UnixMilli())
		}
		return true
	})
	return d, ok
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
