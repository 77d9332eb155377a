package ledger

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/jepsen/check"
	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// Truth is the expected state, derived from the committed log.
type Truth struct {
	// Stream has every message, including expired ones.
	Stream []history.Message
	// Oldest is the trim point of the stream: the first seq that must still exist.
	Oldest uint64

	// TrimPoints maps the filter of each subtree to its trim point.
	TrimPoints map[string]uint64

	// Clocks compares the leaders' clocks with the simulation's true time.
	Clocks Clocks

	// Replaced counts the trim points of topics that keep only their last messages.
	Replaced int
	// Drops counts the commands that deleted fully expired files.
	Drops int
	// Rewrites counts the compactions that rewrote the files of one seq range without merging it with other ranges.
	Rewrites int
	// Reliefs counts the recounts of quotas that had refused a unit.
	Reliefs int

	topics    map[uint64]int             // number of topics after each command, by Raft index
	ranges    map[[2]uint64]bool         // first and last seq of every range that was ever added to the manifest
	rules     map[string]retention.Rule  // by filter
	tenants   map[access.ID]string       // the subtree of each token
	quotas    map[string]*quota          // by tenant
	outcomes  map[string][]model.Outcome // outcomes of each unit, keyed by the body of its first message
	retention raftfsm.Retention
}

// Replay applies the log to the model, up to the given index. It reports entries that lack a majority or can't be
// decoded. See model.State.Window for the last argument.
func (l *Ledger) Replay(applied, window uint64) (Truth, []check.Finding) {
	t := Truth{
		Oldest:     1,
		topics:     map[uint64]int{},
		TrimPoints: map[string]uint64{},
		outcomes:   map[string][]model.Outcome{},
		ranges:     map[[2]uint64]bool{},
	}
	t.rules, t.tenants = map[string]retention.Rule{}, map[access.ID]string{}
	t.quotas = map[string]*quota{}
	s := model.State{Window: window, Reserve: t.reserve}
	for index := uint64(1); index <= applied; index++ {
		e, ok := l.committed(index)
		if !ok {
			return t, []check.Finding{
				{Check: "no-majority", Text: fmt.Sprintf("applied up to %d, no majority holds index %d", applied, index)},
			}
		}
		if e.Type != raft.LogCommand {
			continue
		}
		if err := t.step(&s, e); err != nil {
			return t, []check.Finding{{Check: "bad-entry", Text: fmt.Sprintf("index %d: %v", index, err)}}
		}
		t.topics[index] = s.Topics()
	}
	t.Stream = s.Stream
	return t, nil
}

func (t *Truth) step(s *model.State, entry raft.Log) error {
	e, err := raftfsm.DecodeEntry(entry.Data)
	if err != nil {
		return err
	}
	switch c := e.Command.(type) {
	case nil:
		t.Clocks.note(entry, e.Clock.Uptime)
	case raftfsm.SetRetention:
		t.retention = c.Retention
	case raftfsm.Expire:
		t.Clocks.note(entry, c.Uptime)
		s.Advance(c.Uptime)
		t.expire(s, c)
	case raftfsm.OpenProducer:
		t.Clocks.note(entry, c.Uptime)
		s.Advance(c.Uptime)
		s.Open(clientOf(c.Producer), c.Instance)
	case raftfsm.SetRules:
		t.setRules(c)
	case access.Change:
		if c.Create != nil && len(c.Create.Admin) > 0 {
			t.tenants[access.ID(entry.Index)] = c.Create.Admin[0]
		}
		if c.Limit != nil && t.quotas[c.Limit.Token] == nil { // a repeated change sets the same limit
			t.quotas[c.Limit.Token] = &quota{limit: c.Limit.StoredBytes}
		}
	case raftfsm.Recount:
		return t.recount(s, c)
	case raftfsm.Trim:
		t.Clocks.note(entry, c.Uptime)
		s.Advance(c.Uptime)
		t.rise(s, c)
	case raftfsm.Forget:
		points := t.Deleted()
		for _, id := range c.Topics {
			s.Forget(id, func(m history.Message) bool { return check.Deleted(points, m) })
		}
	case raftfsm.Delete:
		points := t.Deleted()
		deleted := func(m history.Message) bool { return check.Deleted(points, m) }
		for _, name := range s.Delete(c.Filter, c.AsOf, c.Unchanged, deleted) {
			t.TrimPoints[name] = uint64(len(s.Stream)) + 1
		}
	case raftfsm.TrimTopics:
		t.keepLast(s, c)
	case raftfsm.TrimTopic:
		t.trimTopic(s, c)
	case raftfsm.DropFiles: // deletes only messages that are already below a trim point
		t.Drops++
	case segments.Edit:
		if len(c.Add) > 0 {
			r := [2]uint64{c.Add[0].First, c.Add[0].Last}
			if t.ranges[r] {
				t.Rewrites++
			}
			t.ranges[r] = true
		}
	}
	before := len(s.Stream)
	for _, raw := range e.Batches {
		units, instance, err := unitsOf(bytes.Clone(raw))
		if err != nil {
			return err
		}
		for i, o := range s.Batch(model.Clock(e.Clock), instance, units) {
			first := string(units[i].Messages[0].Body)
			t.outcomes[first] = append(t.outcomes[first], o)
		}
	}
	t.Clocks.messages(entry, e.Clock.Sure, s, before)
	return nil
}

// setRules ignores the change of a tenant unless all filters lie below its subtree. The rule of that
// subtree is the operator's.
func (t *Truth) setRules(c raftfsm.SetRules) {
	if subtree, ok := t.tenants[c.By.ID]; ok {
		for _, r := range c.Rules {
			if r.Filter == subtree || !strings.HasPrefix(r.Filter, strings.TrimSuffix(subtree, "**")) {
				return
			}
		}
	}
	for _, r := range c.Rules {
		t.rules[r.Filter] = r
	}
}

// expire raises the trim point of the stream, unless the expiry would delete messages that are too young. Nodes must
// refuse such an expiry. If they don't, Compare finds that messages are missing.
func (t *Truth) expire(s *model.State, x raftfsm.Expire) {
	if t.retention == (raftfsm.Retention{}) || x.Oldest <= t.Oldest || x.Oldest > uint64(len(s.Stream)) {
		return
	}
	if t.retention.Bytes == 0 {
		for _, m := range s.Stream[t.Oldest-1 : x.Oldest-1] {
			if s.Age(m.Seq) <= t.retention.Age {
				return
			}
		}
	}
	t.Oldest = x.Oldest
}

// rise raises the trim points of subtrees, with the same age check as Truth.expire. It ignores
// points with outdated rules.
func (t *Truth) rise(s *model.State, x raftfsm.Trim) {
	already := t.trimPoints()
	for _, f := range x.Points {
		rule := f.Rule
		if t.rules[rule.Filter].Loosens(rule) {
			continue
		}
		below := []history.TrimPoint{{Filter: rule.Filter, Seq: f.Seq}}
		young := slices.ContainsFunc(s.Stream, func(m history.Message) bool {
			return check.Deleted(below, m) && s.Age(m.Seq) <= rule.Age && !check.Deleted(already, m)
		})
		if !young || rule.Bytes > 0 {
			t.TrimPoints[rule.Filter] = max(t.TrimPoints[rule.Filter], f.Seq)
		}
	}
}

// keepLast raises the trim points of topics that have enough newer messages. It finds each topic by the seq of its last
// deleted message, so it doesn't depend on topic IDs.
func (t *Truth) keepLast(s *model.State, x raftfsm.TrimTopics) {
	rule := x.Rule
	if t.rules[rule.Filter].Loosens(rule) {
		return
	}
	for _, p := range x.Points {
		name := s.Stream[p.Seq-2].Topic
		newer := model.Select(s.Stream, []string{name}, p.Seq-1, uint64(len(s.Stream)))
		if rule.KeepLast > 0 && int64(len(newer)) >= rule.KeepLast && model.Match([]string{rule.Filter}, name) {
			t.TrimPoints[name] = max(t.TrimPoints[name], p.Seq)
			t.Replaced++
		}
	}
}

// trimTopic raises a topic's trim point if it follows a message of the topic, and leaves a newer one.
func (t *Truth) trimTopic(s *model.State, x raftfsm.TrimTopic) {
	newer := model.Select(s.Stream, []string{x.Topic}, x.Seq-1, uint64(len(s.Stream)))
	if len(newer) > 0 && s.Stream[x.Seq-2].Topic == x.Topic {
		t.TrimPoints[x.Topic] = max(t.TrimPoints[x.Topic], x.Seq)
	}
}

func (t Truth) trimPoints() (out []history.TrimPoint) {
	for filter, seq := range t.TrimPoints {
		out = append(out, history.TrimPoint{Filter: filter, Seq: seq})
	}
	return out
}

// Deleted returns the trim points of subtrees and of the whole stream.
func (t Truth) Deleted() []history.TrimPoint {
	return append(t.trimPoints(), history.TrimPoint{Filter: retention.WholeStream, Seq: t.Oldest})
}

// Left returns the messages that remain after the trim points of subtrees are applied. It ignores t.Oldest.
func (t Truth) Left(stream []history.Message) (out []history.Message) {
	points := t.trimPoints()
	for _, m := range stream {
		if !check.Deleted(points, m) {
			out = append(out, m)
		}
	}
	return out
}

// tooEarly finds messages that were reported to a reader as deleted, although the committed log doesn't delete them.
func (t Truth) tooEarly(h *history.History) (out []check.Finding) {
	points := t.Deleted()
	for _, r := range h.Reads {
		for _, e := range r.Expired {
			if e.Deleted { // the filter can be wider than the deletion, and the last message can be outside of it
				e.Topic = t.Stream[e.Last-1].Topic
			}
			if !check.Deleted(points, history.Message{Seq: e.Last, Topic: e.Topic}) ||
				e.Forgotten && t.Stream[e.Last-1].Forgotten == 0 {
				out = append(out, check.Finding{Check: "expired-too-early", Text: fmt.Sprintf(
					"reader %d on %s was told that messages of %s up to %d are deleted, but the log doesn't say that",
					r.Reader, r.Node, e.Topic, e.Last)})
			}
		}
	}
	return out
}

// Compare checks the stream and all answers to publishers against the model. The last argument is the
// cluster's oldest seq.
func (t Truth) Compare(h *history.History, stream []history.Message, oldest uint64) []check.Finding {
	if oldest > t.Oldest {
		return []check.Finding{
			{
				Check: "expired-too-early",
				Text:  fmt.Sprintf("the oldest message is %d, but messages from %d on must exist", oldest, t.Oldest),
			},
		}
	}
	left := t.Stream[min(max(oldest, 1)-1, uint64(len(t.Stream))):]
	for len(stream) > 0 && stream[0].Seq < oldest {
		stream = stream[1:]
	}
	out := append(t.tooEarly(h), check.Same("the model", t.Left(left), "the cluster", t.Left(stream))...)
	for _, a := range h.Attempts {
		u := h.Units[a.Unit]
		got := model.Outcome{Result: a.Result, Seq: a.Seq, Index: a.Index}
		unanswered := a.Result == history.Unknown || a.Result == history.Failed
		if outcomes := t.outcomes[string(u.Messages[0].Body)]; !unanswered && !slices.Contains(outcomes, got) {
			out = append(out, check.Finding{Check: "not-the-model's-answer", Text: fmt.Sprintf(
				"client %d, number %d: %s said %+v, the model %+v", u.Client, u.Number, a.Node, got, outcomes)})
		}
	}
	return out
}

// CompareTopics checks that each node has as many topics as the model had after the same entry.
func (t Truth) CompareTopics(nodes []raftfsm.View) (out []check.Finding) {
	for _, v := range nodes {
		if want, ok := t.topics[v.Index]; ok && want != int(v.Topics) {
			out = append(out, check.Finding{
				Check: "wrong-topics",
				Text:  fmt.Sprintf("a node has %d topics at index %d, the model has %d", v.Topics, v.Index, want),
			})
		}
	}
	return out
}

// unitsOf decodes a batch.
func unitsOf(raw []byte) (out []history.Unit, instance uint64, err error) {
	b, err := message.ParseBatch(raw)
	if err != nil {
		return nil, 0, err
	}
	left := 0
	for rest := b.Records; len(rest) > 0; {
		var r message.Record
		if r, rest, err = message.Split(rest); err != nil {
			return nil, 0, err
		}
		if left == 0 {
			out, left = append(out, history.Unit{Client: clientOf(b.Producer), Number: r.Number()}), r.UnitLeft()
		}
		left--
		m := history.Draft{Topic: string(b.Topics[r.Topic()]), Body: r.Body()}
		if expected, ok := r.Expected(); ok {
			m.Expected = &expected
		}
		if u := b.UnchangedOf(r); u != nil {
			m.Unchanged = history.Unchanged{Filter: u.Filters[0], Since: u.Since}
		}
		u := &out[len(out)-1]
		u.Messages = append(u.Messages, m)
	}
	return out, b.Instance, nil
}

// ProducerOf returns the producer ID of a client. Client 0 has none.
func ProducerOf(client int) (p message.ProducerID) {
	binary.BigEndian.PutUint64(p[:], uint64(client))
	return p
}

func clientOf(p message.ProducerID) int { return int(binary.BigEndian.Uint64(p[:])) }
