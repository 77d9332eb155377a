package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"

	"chorale/internal/message"
	"chorale/jepsen/history"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file draws the random messages of all simulated publishers, and converts the nodes' answers for the history.
// Each message has a unique tag, by which the checkers find it in the stream.
//
// c.plan has the run's random parameters, and c.rec records the test history. c.known has the newest seq of each topic
// that a publisher was told, so that conditions have a good chance to hold.

// outgoing is an atomic batch that waits to be sent.
type outgoing struct {
	index       int // index into History.AtomicBatches
	atomicBatch history.AtomicBatch
	drafts      []message.Draft
}

// topics lists the simulation's topics. It includes large and small partitions, topics with subtopics, and rare topics.
var topics = []string{
	"app/orders/created", "app/orders/created/eu", "app/orders/filled", "app/orders",
	"app/prices/a", "app/prices/b", "app/prices/c/bid", "app/prices/c/ask", "sys", "sys/log", "sys/log/n1/warn",
	"app/users/data/1", "app/users/state/0", "x/y/z/deep/er",
}

var filterSets = [][]string{
	{"**"}, {"app/**"}, {"app/orders"}, {"app/orders/**"}, {"app/*/created"}, {"sys", "sys/log/**"},
	{"app/prices/c/**", "app/prices/a"}, {"x/**"}, {"*/log"}, {"none/of/this"}, {"app/**", "app/orders/**", "sys/**"},
	{"app/users/**"},
}

// topic picks a random topic. It favors the start of the list, and occasionally generates a name that isn't listed.
func topic(rng *rand.Rand) string {
	switch rng.IntN(40) {
	case 0:
		return fmt.Sprintf("app/rare/t%d", rng.IntN(200))
	case 1, 2: // rarely used partitions, which retention can empty completely
		return fmt.Sprintf("%s/p%d", pick(rng, "app", "sys", "x"), rng.IntN(20))
	case 3, 4, 5, 6: // the subtree in which groups, the mirror, retention and erasures meet most often
		return fmt.Sprintf("app/users/%s/%d", pick(rng, "data", "state"), rng.IntN(3))
	}
	return topics[min(rng.IntN(len(topics)), rng.IntN(len(topics)))]
}

// draw creates an atomic batch and records it in the history.
func (c *cluster) draw(rng *rand.Rand, client int, number uint64, tag string) outgoing {
	return c.drawFor(rng, history.AtomicBatch{Client: client, Number: number}, tag)
}

// drawFor adds messages to an atomic batch and records it in the history.
func (c *cluster) drawFor(rng *rand.Rand, atomicBatch history.AtomicBatch, tag string) outgoing {
	if tenant, ok := tenantOf(atomicBatch.Client); ok {
		atomicBatch.Limited = c.plan.quotas[tenant] < noQuota
	}

	o := outgoing{atomicBatch: atomicBatch}
	for i := range 1 + rng.IntN(c.plan.maxAtomicBatchMessages) {
		d := message.Draft{Payload: fmt.Appendf(nil, "%s.%d ", tag, i)}
		name := tenantPrefix(atomicBatch.Client) + topic(rng)
		switch n := rng.IntN(12); {
		case n == 0:
			d.Headers, d.Payload = []message.Header{{Key: "id", Value: d.Payload}}, nil
		case n == 1:
			d.Payload = append(d.Payload, make([]byte, rng.IntN(20*c.plan.payload))...)
		default:
			d.Payload = append(d.Payload, make([]byte, rng.IntN(c.plan.payload))...)
		}

		m := history.Draft{Topic: name, Body: message.NewRecord(d, 0, 1, 0, 0).Body()}
		if rng.IntN(100*(i+1)) < c.plan.conditional {
			expected := c.expectation(rng, m.Topic)
			m.Expected = &expected
		}
		o.atomicBatch.Messages = append(o.atomicBatch.Messages, m)
		o.drafts = append(o.drafts, d)
	}

	if rng.IntN(200) < c.plan.conditional { // only one filter, so that each batch stays within its limit
		filter, newest := tenantPrefix(atomicBatch.Client)+pick(rng, pick(rng, filterSets...)...), c.acknowledged()
		since := newest - min(newest, pick(rng, 0, 0, 0, rng.Uint64N(100), rng.Uint64N(newest+1)))
		o.atomicBatch.Messages[rng.IntN(len(o.drafts))].Unchanged = history.Unchanged{Filter: filter, Since: since}
	}

	o.index = c.rec.AtomicBatch(o.atomicBatch)
	return o
}

// expectation returns the expected seq for a conditional publish. This is usually the topic's last known seq.
func (c *cluster) expectation(rng *rand.Rand, topic string) uint64 {
	switch rng.IntN(10) {
	case 0:
		return uint64(rng.IntN(50))
	case 1: // expecting 0 succeeds if the topic is new or forgotten
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known[topic]
}

// learn updates c.known with the seqs from an answer.
func (c *cluster) learn(o outgoing, a history.Attempt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, m := range o.atomicBatch.Messages {
		stored := a.Result == history.Stored || a.Result == history.Duplicate
		refusedHere := a.Result == history.Refused && i == int(a.Index)
		if stored || refusedHere {
			c.known[m.Topic] = max(c.known[m.Topic], a.Seq)
		}
		if stored {
			a.Seq++
		}
	}
}

// acknowledged returns the newest seq that was reported to any publisher.
func (c *cluster) acknowledged() (newest uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, seq := range c.known {
		newest = max(newest, seq)
	}
	return newest
}

func encode(atomicBatches []outgoing, producer message.ProducerID) []byte {
	var b message.Builder
	for _, o := range atomicBatches {
		entries := make([]message.Entry, len(o.drafts))
		for i, d := range o.drafts {
			entries[i] = message.Entry{
				Topic: o.atomicBatch.Messages[i].Topic, Draft: d, Expected: o.atomicBatch.Messages[i].Expected,
			}
			entries[i].Unchanged = unchangedOf(o.atomicBatch.Messages[i])
		}
		b.Add(o.atomicBatch.Number, entries...)
	}
	return b.Encode(nil, producer)
}

// unchangedOf returns a message's condition on filters, or nil.
func unchangedOf(m history.Draft) *message.Unchanged {
	if m.Unchanged.Filter == "" {
		return nil
	}
	return &message.Unchanged{Filters: []string{m.Unchanged.Filter}, Since: m.Unchanged.Since}
}

var results = map[raftfsm.OutcomeKind]history.Result{
	raftfsm.Stored:           history.Stored,
	raftfsm.Duplicate:        history.Duplicate,
	raftfsm.OutcomeForgotten: history.Forgotten,
	raftfsm.ConditionFailed:  history.Refused,
	raftfsm.Changed:          history.Changed,
	raftfsm.TooOld:           history.TooOld,
	raftfsm.NumberGap:        history.Gap,
	raftfsm.ProducerUnknown:  history.ProducerUnknown,
	raftfsm.Fenced:           history.Fenced,
	raftfsm.NumberReused:     history.Reused,
}

// errRefused means that the node is down and received nothing.
var errRefused = errors.New("connection refused")

// answers converts the outcomes of a batch to one answer per atomic batch.
// After an error, Failed means certainly not stored, and Unknown means possibly stored. One outcome can stand for
// several atomic batches in a row.
func answers(atomicBatches []outgoing, outcomes []raftfsm.Outcome, err error) ([]history.Attempt, error) {
	out := make([]history.Attempt, 0, len(atomicBatches))
	if err != nil {
		a := history.Attempt{Result: history.Unknown, Error: err.Error()}
		if errors.Is(err, replica.ErrUnavailable) || errors.Is(err, replica.ErrInvalid) || errors.Is(err, errRefused) {
			a.Result = history.Failed
		}
		for range atomicBatches {
			out = append(out, a)
		}
		return out, nil
	}

	for _, o := range outcomes {
		seq := o.Seq
		for range o.AtomicBatches {
			if len(out) == len(atomicBatches) {
				return nil, fmt.Errorf("outcomes %v for a batch of %d atomic batches", outcomes, len(atomicBatches))
			}
			out = append(out, history.Attempt{Result: results[o.Kind], Seq: seq, Index: o.Index})
			if o.Kind == raftfsm.Stored || o.Kind == raftfsm.Duplicate {
				seq += uint64(len(atomicBatches[len(out)-1].drafts))
			}
		}
	}

	if len(out) != len(atomicBatches) {
		return nil, fmt.Errorf("outcomes %v for a batch of %d atomic batches", outcomes, len(atomicBatches))
	}
	return out, nil
}
