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

// Truth is the expected state. It comes from applying the committed Raft log to the reference implementation in package
// model. The simulation compares the nodes and their answers with it. The counters show what a run has exercised.
type Truth struct {
	// State has every message, including removed ones.
	model.State
	// Oldest is the trim point of the stream: the first seq that must still exist.
	Oldest uint64

	// Clocks compares the leaders' clocks with the simulation's true time.
	Clocks Clocks

	// Trims counts the trim points of subtrees.
	Trims int
	// TrimsInsideRuns counts those that only a limit on bytes allows, and that aren't the first seq of their sorted run.
	TrimsInsideRuns int
	// Replaced counts the trim points of topics that keep only their last messages.
	Replaced int
	// Drops counts the commands that deleted fully expired files.
	Drops int
	// Surveys describes the deletions whose topics were found in pieces.
	Surveys Surveys
	// Rewrites counts the compactions that rewrote the files of one seq range without merging it with other ranges.
	Rewrites int
	// ExpiredRuns counts how often the stream's trim point has moved into or past a run that was merged from other runs.
	ExpiredRuns int
	// CanceledJobs counts the compaction jobs that have failed or were postponed.
	CanceledJobs int
	// Reliefs counts the recounts of quotas that had refused an atomic batch.
	Reliefs int

	topics    map[uint64]int             // number of topics after each command, by Raft index
	ranges    map[[2]uint64]bool         // first and last seq of every range that was ever added to the manifest
	runs      []segments.Seqs            // every sorted run that was ever added to the manifest
	mergedEnd uint64                     // last seq of the newest run that was merged from other runs
	rules     map[string]retention.Rule  // by filter
	tenants   map[access.ID]string       // the subtree of each token
	quotas    map[string]*quota          // by tenant
	outcomes  map[string][]model.Outcome // outcomes of each atomic batch, keyed by the body of its first message
	retention raftfsm.Retention
}

func newTruth(window uint64) *Truth {
	t := &Truth{
		Oldest: 1, topics: map[uint64]int{}, outcomes: map[string][]model.Outcome{}, ranges: map[[2]uint64]bool{},
		rules: map[string]retention.Rule{}, tenants: map[access.ID]string{}, quotas: map[string]*quota{},
	}
	t.Window, t.Reserve = window, t.reserve
	return t
}

// Replay applies the log to a new model, up to the given index. It reports entries that lack a majority or can't
// be decoded. The model doesn't decide which erasures share a batch, so it needs those of a node that has applied the
// index.
func (l *Ledger) Replay(applied uint64, erasures raftfsm.Erasures) (*Truth, []check.Finding) {
	t := newTruth(l.window)
	for index := uint64(1); index <= applied; index++ {
		e, ok := l.committed(index)
		if !ok {
			return t, []check.Finding{
				{Check: "no-majority", Text: fmt.Sprintf("applied up to %d, no majority holds index %d", applied, index)},
			}
		}

		if e.Type == raft.LogCommand {
			if err := t.step(e, erasures, l.wasRefused); err != nil {
				return t, []check.Finding{{Check: "bad-entry", Text: fmt.Sprintf("index %d: %v", index, err)}}
			}
			t.topics[index] = t.Topics()
		}
		if index == l.backup.index {
			t.Restore(l.backup.firstSeq)
		}
	}
	return t, nil
}

// step applies one log entry to the model.
// The model can't predict which trim points a node refuses, because that depends on its files. So refused tells it.
func (t *Truth) step(entry raft.Log, erasures raftfsm.Erasures, refused func(index uint64, filter string) bool) error {
	e, err := raftfsm.DecodeEntry(entry.Data)
	if err != nil {
		return err
	}

	t.Surveys.note(entry, e.Command)
	switch c := e.Command.(type) {
	case nil:
		t.Clocks.note(entry, e.Clock.Uptime)
		if len(e.Batches) == 0 {
			t.CloseTime(model.Clock(e.Clock))
		}
	case raftfsm.SetRetention:
		t.retention = c.Retention
	case raftfsm.Expire:
		t.Clocks.note(entry, c.Uptime)
		t.Advance(c.Uptime)
		if !refused(entry.Index, retention.WholeStream) {
			if t.Oldest <= t.mergedEnd && c.Oldest > t.Oldest {
				t.ExpiredRuns++
			}
			t.expire(c)
		}
	case raftfsm.CancelJob:
		t.CanceledJobs++
	case raftfsm.OpenProducer:
		t.Clocks.note(entry, c.Uptime)
		t.Advance(c.Uptime)
		t.Open(clientOf(c.Producer), c.Instance)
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
		return t.recount(c)
	case raftfsm.Trim:
		t.Clocks.note(entry, c.Uptime)
		t.Advance(c.Uptime)
		c.Points = slices.DeleteFunc(c.Points, func(p raftfsm.RulePoint) bool { return refused(entry.Index, p.Rule.Filter) })
		return t.rise(c)
	case raftfsm.Forget:
		for _, id := range c.Topics {
			t.Forget(id)
		}
	case raftfsm.Delete:
		t.Delete(requestOf(c))
	case raftfsm.EndRewrite:
		for _, b := range erasures.Batches {
			if b.Index == entry.Index {
				t.DropNames(b.Erasures.Has)
			}
		}
	case raftfsm.TrimTopics:
		t.keepLast(c)
	case raftfsm.DropFiles: // deletes only messages that are already below a trim point
		t.Drops++
	case segments.Edit:
		if len(c.Add) > 0 {
			r := [2]uint64{c.Add[0].First, c.Add[0].Last}
			if t.ranges[r] {
				t.Rewrites++
			}
			t.ranges[r] = true
			if c.Add[0].Tier > 0 {
				t.runs = append(t.runs, c.Add[0].Seqs())
			}
			if c.Add[0].Tier > 1 {
				t.mergedEnd = max(t.mergedEnd, c.Add[0].Last)
			}
		}
	}

	before := len(t.Stream)
	for _, raw := range e.Batches {
		atomicBatches, instance, err := atomicBatchesOf(bytes.Clone(raw))
		if err != nil {
			return err
		}
		for i, o := range t.Batch(model.Clock(e.Clock), instance, atomicBatches) {
			first := string(atomicBatches[i].Messages[0].Body)
			t.outcomes[first] = append(t.outcomes[first], o)
		}
	}
	t.Clocks.messages(entry, e.Clock.Confirmed, &t.State, before)
	return nil
}

func requestOf(c raftfsm.Delete) model.Request {
	return model.Request{
		Filters: append([]string{c.Filter}, c.Copies...), Erase: c.Erase, AsOf: c.AsOf, Announce: c.Announce,
		Clock: model.Clock(c.Clock), CopiesFrom: c.CopiesFrom.Prefix, CopiesVersion: c.CopiesFrom.Version,
	}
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
// refuse such an expiry. If they don't, the readers miss messages.
func (t *Truth) expire(x raftfsm.Expire) {
	if t.retention == (raftfsm.Retention{}) || x.Oldest <= t.Oldest || x.Oldest > t.End+1 {
		return
	}

	covered := model.Between(t.Stream, t.Oldest-1, x.Oldest-1)
	young := func(m history.Message) bool { return t.Age(m.Seq) <= t.retention.Age }
	if t.retention.Bytes == 0 && slices.ContainsFunc(covered, young) {
		return
	}

	for i := range covered {
		t.Expire(&covered[i])
	}
	t.Oldest = x.Oldest
}

// rise raises the trim points of subtrees, with the same age check as Truth.expire. It ignores points with outdated
// rules. It returns an error if a limit on bytes keeps too little, because the nodes trust the leader with that.
func (t *Truth) rise(x raftfsm.Trim) error {
	for _, p := range x.Points {
		rule, filters := p.Rule, []string{p.Rule.Filter}
		young := false
		t.Before(p.Seq, filters, func(m *history.Message) { young = young || (t.Age(m.Seq) <= rule.Age && !m.Removed()) })
		if t.rules[rule.Filter].Loosens(rule) || (young && rule.Bytes == 0) {
			continue
		}

		if onlyByBytes := young || rule.Age == 0; onlyByBytes {
			if kept := t.bytesFrom(p.Seq, filters); kept < uint64(rule.Bytes) {
				return fmt.Errorf("%s keeps %d bytes from seq %d on, but its limit is %d", rule.Filter, kept, p.Seq, rule.Bytes)
			}
			if slices.ContainsFunc(t.runs, func(r segments.Seqs) bool { return r.First < p.Seq && p.Seq <= r.Last }) {
				t.TrimsInsideRuns++
			}
		}

		t.Before(p.Seq, filters, t.Expire)
		t.Trims++
	}
	return nil
}

// bytesFrom returns the size of the matching messages from a seq on. It includes removed messages, because the log
// doesn't show whether they were removed before the leader counted, or after.
func (t *Truth) bytesFrom(seq uint64, filters []string) (bytes uint64) {
	for _, m := range model.Between(t.Stream, seq-1, t.End) {
		if model.Match(filters, m.Topic) {
			bytes += StoredBytes(m.Body)
		}
	}
	return bytes
}

// keepLast raises the trim points of topics that have enough newer messages. It finds each topic by the seq of its last
// replaced message, so it doesn't depend on topic IDs.
func (t *Truth) keepLast(x raftfsm.TrimTopics) {
	rule := x.Rule
	if t.rules[rule.Filter].Loosens(rule) {
		return
	}
	for _, p := range x.Points {
		name := t.topicAt(p.Seq - 1)
		newer := model.Select(t.Stream, []string{name}, p.Seq-1, t.End)
		if rule.KeepLast > 0 && int64(len(newer)) >= rule.KeepLast && model.Match([]string{rule.Filter}, name) {
			t.Replace(name, p.Seq)
			t.Replaced++
		}
	}
}

// topicAt returns the topic of a message, or "" if the model has none with that seq. The checkers report that.
func (t *Truth) topicAt(seq uint64) string {
	if m := model.At(t.Stream, seq); m != nil {
		return m.Topic
	}
	return ""
}

// Compare checks all answers to publishers against the model, and the cluster's oldest seq. The readers' part is left
// to check.Reads.
func (t *Truth) Compare(h *history.History, oldest uint64) (out []check.Finding) {
	if oldest > t.Oldest {
		out = append(out, check.Finding{
			Check: "expired-too-early",
			Text:  fmt.Sprintf("the oldest message is %d, but messages from %d on must exist", oldest, t.Oldest),
		})
	}

	for _, a := range h.Attempts {
		ab := h.AtomicBatches[a.AtomicBatch]
		got := model.Outcome{Result: a.Result, Seq: a.Seq, Index: a.Index}
		unanswered := a.Result == history.Unknown || a.Result == history.Failed
		if outcomes := t.outcomes[string(ab.Messages[0].Body)]; !unanswered && !slices.Contains(outcomes, got) {
			out = append(out, check.Finding{Check: "not-the-model's-answer", Text: fmt.Sprintf(
				"client %d, number %d: %s said %+v, the model %+v", ab.Client, ab.Number, a.Node, got, outcomes)})
		}
	}
	return out
}

// CompareTopics checks that each node has as many topics as the model had after the same entry.
func (t *Truth) CompareTopics(nodes []raftfsm.View) (out []check.Finding) {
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

// atomicBatchesOf decodes a batch.
func atomicBatchesOf(raw []byte) (out []history.AtomicBatch, instance uint64, err error) {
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
			out = append(out, history.AtomicBatch{Client: clientOf(b.Producer), Number: r.Number()})
			left = r.LeftInAtomicBatch()
		}
		left--

		m := history.Draft{Topic: string(b.Topics[r.Topic()]), Body: r.Body()}
		if expected, ok := r.Expected(); ok {
			m.Expected = &expected
		}
		if u := b.UnchangedOf(r); u != nil {
			m.Unchanged = history.Unchanged{Filter: u.Filters[0], Since: u.Since}
		}
		ab := &out[len(out)-1]
		ab.Messages = append(ab.Messages, m)
	}
	return out, b.Instance, nil
}

// ProducerOf returns the producer ID of a client. Client 0 has none.
func ProducerOf(client int) (p message.ProducerID) {
	binary.BigEndian.PutUint64(p[:], uint64(client))
	return p
}

func clientOf(p message.ProducerID) int { return int(binary.BigEndian.Uint64(p[:])) }
