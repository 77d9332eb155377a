package raftfsm

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
)

// deletionModel has topics in a map, and gives the same entries to two nodes. Only the first gets the surveys.
type deletionModel struct {
	t      *testing.T
	rng    *rand.Rand
	nodes  [2]*fixture
	topics map[string]modelTopic // without deleted and forgotten ones
	points map[string]uint64     // by filter
	now    int64
}

type modelTopic struct{ first, last, messages uint64 }

var (
	modelFilters = []string{"**", "a/**", "*/x/*", "b/y/*", "a/x/1"}
	modelRules   = []retention.Rule{{Filter: "a/**", Age: 1}, {Filter: "a/x/**", Age: 1}, {Filter: "b/y/**", Age: 1}}
)

// TestDeletionModel lets anything happen between the pieces of a survey, and before its deletion.
func TestDeletionModel(t *testing.T) {
	for seed := range uint64(12) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := &deletionModel{
				t: t, rng: rand.New(rand.NewPCG(seed, 0)), nodes: [2]*fixture{newFixture(t, 1<<20), newFixture(t, 1<<20)},
				topics: map[string]modelTopic{}, points: map[string]uint64{},
			}
			m.apply(SetRules{Rules: modelRules})
			for range 10 {
				m.round()
			}
		})
	}
}

func (m *deletionModel) round() {
	m.publish(m.rng.IntN(400))
	if m.rng.IntN(2) == 0 {
		m.expire()
	}

	c := m.drawDeletion()
	for _, s := range c.Surveys(m.nodes[0].fsm.Topics(), 20+m.rng.IntN(30)) {
		if m.rng.IntN(60) == 0 { // the leader has changed
			break
		}
		m.nodes[0].must(Encode(s))
		m.nodes[1].must(Encode(Expire{}))
		m.nodes[1].fsm.applied(m.nodes[1].index, m.nodes[0].fsm.LogBytes()) // as if both entries had the same size
		if m.rng.IntN(20) == 0 {
			m.interfere()
		}
	}
	m.interfere()
	m.delete(c)
	m.compare()
}

func (m *deletionModel) interfere() {
	switch m.rng.IntN(8) {
	case 0, 1:
		m.publish(m.rng.IntN(4))
	case 2, 3:
		m.expire()
	case 4:
		m.forget()
		m.publish(m.rng.IntN(2))
	case 5:
		m.delete(m.drawDeletion())
	case 6:
		m.nodes[0].topics.Sort(m.t.Context())
	case 7:
		m.publish(1) // the restore loses the record of this change
		if restart := m.rng.IntN(2) == 0; restart {
			m.nodes[0].open()
		}
		if err := m.nodes[0].restore(m.nodes[1].snapshot()); err != nil {
			m.t.Fatal(err)
		}
	}
}

func (m *deletionModel) apply(command any) Result {
	a, b := m.nodes[0].apply(Encode(command)), m.nodes[1].apply(Encode(command))
	if a.Removed != b.Removed {
		m.t.Fatalf("%+v: got %+v with a survey, and %+v without", command, a, b)
	}
	return a
}

func (m *deletionModel) end() uint64 { return m.nodes[0].fsm.End() }

func (m *deletionModel) publish(count int) {
	var names []string
	for i := range uint64(count) {
		name := fmt.Sprintf("%c/%c/%d", "ab"[m.rng.IntN(2)], "xy"[m.rng.IntN(2)], m.rng.IntN(1+m.rng.IntN(400)))
		if m.rng.IntN(10) == 0 {
			name = topic.Audit + "/" + name // no deletion matches it
		}
		old, seq := m.topics[name], m.end()+1+i
		m.topics[name] = modelTopic{cmp.Or(old.first, seq), seq, old.messages + 1}
		names = append(names, name)
	}
	for _, n := range m.nodes {
		if count > 0 {
			n.publishNames(m.now, names...)
		}
	}
}

func (m *deletionModel) expire() {
	rule := modelRules[m.rng.IntN(len(modelRules))]
	seq := m.end() + 1 - m.rng.Uint64N(min(m.end(), 300)+1)
	m.now += 2 * tick
	if m.apply(Trim{Uptime: m.now, Points: []RulePoint{{Rule: rule, Seq: seq}}}).Err == nil {
		m.points[rule.Filter] = seq
	}
}

func (m *deletionModel) expired(name string) bool {
	return slices.ContainsFunc(modelRules, func(r retention.Rule) bool {
		return topic.Covers(r.Filter, name) && m.topics[name].last < m.points[r.Filter]
	})
}

func (m *deletionModel) forget() {
	var ids []uint32
	for id := range m.nodes[0].topics.Len() {
		if name := m.nodes[0].topics.Name(id); name != "" && m.rng.IntN(4) > 0 {
			ids = append(ids, id)
			if m.expired(name) {
				delete(m.topics, name)
			}
		}
	}
	for piece := range ForgetInPieces(ids, 2000) {
		m.apply(piece)
	}
	for _, n := range m.nodes {
		n.build()
	}
}

func (m *deletionModel) drawDeletion() Delete {
	return Delete{Filter: modelFilters[m.rng.IntN(len(modelFilters))], Erase: m.rng.IntN(2) == 0, Announce: true}
}

func (m *deletionModel) delete(c Delete) {
	var all uint64
	var want retention.Tombstone
	for name, t := range m.topics {
		if topic.Covers(c.Filter, name) && !m.expired(name) {
			want.Include(t.first, t.last)
			delete(m.topics, name)
			all++
		}
	}

	c.AsOf = m.end()
	got := m.apply(c).Removed
	if got.Topics != all || got.End != c.AsOf+1 {
		m.t.Fatalf("%+v: got %+v, want %d topics", c, got, all)
	}
	n := m.nodes[0].fsm.TrimPoints().Deletions().At(got.End)[0]
	if all > 0 && n.First > want.First || n.Last < want.Last || !c.Erase && n.Last != want.Last {
		m.t.Fatalf("%+v: got the tombstone %+v, want one for the seqs %d to %d", c, n, want.First, want.Last)
	}
}

func (m *deletionModel) compare() {
	f := m.nodes[0].fsm
	stats, _ := f.AllTopicStats()
	for id := range stats.Len() {
		name := f.Topics().Name(id)
		if name == "" || name == topic.Deletions {
			continue
		}
		want := m.topics[name]
		if m.expired(name) {
			want.last = 0
		}
		if stats.At(id).Messages != want.messages || f.LastSeqOf(name) != want.last {
			m.t.Fatalf("%s: got %+v, want %+v", name, stats.At(id), want)
		}
	}
	if f.View() != m.nodes[1].fsm.View() || !bytes.Equal(m.nodes[0].snapshot(), m.nodes[1].snapshot()) {
		m.t.Fatal("the nodes have different states")
	}
}

// TestSurveyIsOutdatedByForget forgets an expired topic, whose tombstone an earlier erasure then drops.
func TestSurveyIsOutdatedByForget(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: modelRules}))
	f.publishNames(0, "a/x")
	f.must(Encode(Trim{Uptime: tick, Points: []RulePoint{{Rule: modelRules[0], Seq: 2}}}))
	f.must(Encode(Delete{Filter: "a/x", Erase: true}))
	f.must(Encode(BeginErasures{Time: 1}))
	f.build()

	f.must(Encode(Survey{Filter: "a/**", Topics: 10}))
	f.must(Encode(Forget{Topics: []uint32{0}}))
	f.must(Encode(EndRewrite{Batch: 1}))
	seq := f.must(Encode(Delete{Filter: "a/**", Erase: true})).Removed.End
	if n := f.fsm.TrimPoints().Deletions().At(seq)[0]; n.Last != 0 {
		t.Errorf("got the tombstone %+v, want one without messages", n)
	}
}

func allocatedBy(work func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	work()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// TestEntriesAreShort deletes every second topic of a cluster that is at its limit, and counts the work of each entry.
func TestEntriesAreShort(t *testing.T) {
	const topics, perEntry = 60_000, 1000
	f := newFixture(t, 1<<20)
	f.must(Encode(Settings{TopicLimit: topics}))
	var names []string
	for i := range topics {
		names = append(names, fmt.Sprintf("shop/eu/%d/%c", i/2, "ab"[i%2]))
	}
	for some := range slices.Chunk(names, 1000) {
		f.publishNames(0, some...)
	}
	f.build()
	f.topics.Sort(t.Context())
	if got := f.publishNames(0, "new"); got[0].Kind != TooManyTopics {
		t.Fatalf("got %v at the limit", got)
	}

	short := func(command any) (r Result) {
		t.Helper()
		f.fsm.AllTopicStats() // from now on, a change of the stats must copy them
		f.fsm.work = surveyWork{}
		bytes := allocatedBy(func() { r = f.must(Encode(command)) })
		if w := f.fsm.work; w.examined > perEntry || w.checked > perEntry || bytes > 3*topics {
			t.Fatalf("%T: the work is %+v, with %d bytes", command, w, bytes)
		}
		return r
	}

	c := Delete{Filter: "shop/eu/*/a", AsOf: topics, Erase: true}
	for _, s := range c.Surveys(f.fsm.Topics(), perEntry) {
		short(s)
		f.publishNames(0, "shop/eu/20000/a", "shop/eu/29999/b")
	}
	if got := short(c).Removed.Topics; got != topics/2 {
		t.Fatalf("deleted %d topics", got)
	}
	if saved, _ := json.Marshal(f.fsm.TrimPoints()); len(saved) > topics/2 {
		t.Errorf("the deletion takes %d bytes in a snapshot", len(saved))
	}

	f.must(Encode(segments.Job{Inputs: []segments.Hash{f.history.Manifest().Files[0].Hash}}))
	var ids []uint32
	for p := range f.fsm.TrimPoints().Deletions().Points {
		ids = append(ids, p.ID)
	}
	for piece := range ForgetInPieces(ids, perEntry) {
		short(piece)
	}
	if job, _ := f.fsm.Job(); len(job.Spared) > 0 {
		t.Errorf("the job spares %d topics that it leaves out anyway", len(job.Spared))
	}

	quota := access.Limit{Scope: access.Scope{Subtree: "shop/eu/**"}, Quota: access.Quota{Topics: topics/2 + 1}}
	f.must(Encode(access.Change{Limit: &quota}))
	if got := f.publishNames(0, "shop/eu/x", "shop/eu/y"); len(got) != 2 || got[0].Kind != Stored {
		t.Errorf("got %v, want room for one topic", got)
	}
}

func TestScatteredTopicsAreForgottenInSmallerPieces(t *testing.T) {
	for step, most := range map[uint32]int{1: 8192, blockLen: 512} {
		var ids, got []uint32
		for i := range uint32(20_000) {
			ids = append(ids, i*step)
		}
		pieces := slices.Collect(ForgetInPieces(ids, DefaultTopicsPerEntry))
		for _, piece := range pieces {
			got = append(got, piece.Topics...)
		}
		if n := len(pieces[0].Topics); n > most || n < most/2 || !slices.Equal(got, ids) {
			t.Errorf("step %d: got %d topics in pieces of %d", step, len(got), n)
		}
	}
}
