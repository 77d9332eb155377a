package compactor

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	"chorale/segments"
)

// This file gives the model of model_test.go subtrees with their own retention, and so stores that are dropped or
// rewritten. Seqs and numbers of messages are floats here, because a subtree has a share of every part of the stream.

// subtree is a part of the topics, with its retention policy.
type subtree struct {
	// share is its fraction of the stream's messages.
	share float64
	// oneTopic is true if it can't be divided among stores.
	oneTopic bool

	// These are its limits, or 0. bytes counts uncompressed records.
	age   time.Duration
	bytes float64
	// topics, if not 0, is the number of its topics, of which each keeps its last message.
	topics float64

	// trimPoint is the seq before which all its messages have expired.
	trimPoint float64
	// A deletion at the seq deletedAt has removed deletedShare of the topics.
	deletedAt, deletedShare float64
}

// kept returns how many of its messages between two seqs are left when the stream ends at a third one.
func (s *subtree) kept(from, to, end float64) float64 {
	between := func(from, to float64) float64 {
		switch from = max(from, s.trimPoint); {
		case from >= to:
			return 0
		case s.topics == 0:
			return (to - from) * s.share
		}
		// Each message goes to a random topic, so a message survives n later ones with the probability e^(-n/topics).
		survives := func(seq float64) float64 { return math.Exp(-(end - seq) * s.share / s.topics) }
		return s.topics * (survives(to) - survives(from))
	}
	return between(from, to) - s.deletedShare*between(from, min(to, s.deletedAt))
}

// mark says that the stream had a length at a time.
type mark struct {
	time time.Duration
	seq  float64
}

// seqAt returns the length of the stream at a time.
func (m *model) seqAt(t time.Duration) float64 {
	if i := sort.Search(len(m.marks), func(i int) bool { return m.marks[i].time > t }); i > 0 {
		return m.marks[i-1].seq
	}
	return 0
}

// content is what the files of a range have.
type content struct {
	from, to     float64 // seqs
	messageBytes int64
	stores       []store
}

type store struct {
	hash     segments.Hash
	parts    []float64 // for each subtree, the fraction of its topics that belongs in this store
	messages float64
}

func (c content) messages() (n float64) {
	for _, s := range c.stores {
		n += s.messages
	}
	return n
}

func (c content) bytesOf(messages float64) int64 { return int64(messages * float64(c.messageBytes)) }

func (m *model) setContent(r *Range, c content) {
	m.contents[r.FirstTime] = c
	r.Bytes = c.bytesOf(c.messages())
}

func (m *model) newHash() (h segments.Hash) {
	m.files++
	binary.BigEndian.PutUint32(h[:], m.files)
	return h
}

// keptBySubtree returns how many messages each subtree keeps between two seqs.
func (m *model) keptBySubtree(from, to float64) (kept []float64) {
	for _, s := range m.subtrees {
		kept = append(kept, s.kept(from, to, m.messages))
	}
	return kept
}

// left returns how many of a store's messages are kept, given the result of keptBySubtree for its range.
func (s store) left(kept []float64) (n float64) {
	for i, part := range s.parts {
		n += part * kept[i]
	}
	return min(n, s.messages)
}

func sum(numbers []float64) (n float64) {
	for _, x := range numbers {
		n += x
	}
	return n
}

// merged returns the result of a merge. As in the real split, each subtree gets stores of its own.
func (m *model) merged(t Task) (c content, written size) {
	c.from, c.to = m.contents[m.Ranges[t.From].FirstTime].from, m.contents[m.Ranges[t.To-1].FirstTime].to
	kept := m.keptBySubtree(c.from, c.to)
	c.messageBytes = groupedBytes
	if sum(kept) >= projectedMessages {
		c.messageBytes = m.projectedBytes
	}

	for i, s := range m.subtrees {
		n := 1.0
		if !s.oneTopic && kept[i] > 0 {
			n = max(math.Round(float64(t.Stores)*kept[i]/sum(kept)), 1)
		}
		parts := make([]float64, len(m.subtrees))
		parts[i] = 1 / n
		for range int(n) {
			c.stores = append(c.stores, store{m.newHash(), parts, kept[i] / n})
		}
	}
	return c, size{messages: uint64(sum(kept)), bytes: c.bytesOf(sum(kept))}
}

// rewritten returns the result of the rewrite of a run.
func (m *model) rewritten(t Task) (c content, written size, readBytes int64) {
	c = m.contents[m.Ranges[t.From].FirstTime]
	c.stores = slices.Clone(c.stores)
	kept := m.keptBySubtree(c.from, c.to)

	for i, s := range c.stores {
		chosen := len(t.Only) == 0 || slices.Contains(t.Only, s.hash)
		if left := s.left(kept); chosen && left < s.messages-1 {
			c.stores[i] = store{m.newHash(), s.parts, left}
			readBytes += c.bytesOf(s.messages)
			written.messages += uint64(left)
			written.bytes += c.bytesOf(left)
		}
	}
	return c, written, readBytes
}

// expireSubtrees does what package expiry does on the leader. It raises the trim points, drops the empty stores, and
// tells the planner about those that are partly empty.
func (m *model) expireSubtrees() {
	if len(m.subtrees) == 1 && *m.subtrees[0] == (subtree{share: 1}) {
		return
	}

	for _, s := range m.subtrees {
		if s.age > 0 {
			s.trimPoint = max(s.trimPoint, m.seqAt(m.now-s.age))
		}
		if s.bytes > 0 {
			const kept = 1 + 1.0/64 // the most that the leader leaves
			s.trimPoint = max(s.trimPoint, m.messages-kept*s.bytes/recordBytes/s.share)
		}
	}

	for i := range m.Ranges {
		r := &m.Ranges[i]
		c := m.contents[r.FirstTime]
		kept := m.keptBySubtree(c.from, c.to)
		if !r.Active && sum(kept) >= 1 {
			c.stores = slices.DeleteFunc(c.stores, func(s store) bool { return s.left(kept) == 0 })
			m.setContent(r, c)
		}

		var affected []AffectedStore
		for _, s := range c.stores {
			if left := s.left(kept); left < s.messages-1 {
				affected = append(affected, AffectedStore{s.hash, c.bytesOf(s.messages), c.bytesOf(left)})
			}
		}
		r.SetAffected(affected)
		r.ExpiresSoon = slices.ContainsFunc(m.subtrees, func(s *subtree) bool {
			passesThrough := c.from < s.trimPoint && s.trimPoint < c.to
			return passesThrough && c.to-c.from < (m.messages-s.trimPoint)/4
		})
	}
}

// keptBytes returns what the guide calls the history: the size of the messages that the policies ask for, with their
// projection.
func (m *model) keptBytes() float64 {
	kept := m.keptBySubtree(0, m.messages)
	for i, s := range m.subtrees {
		if s.bytes > 0 {
			kept[i] = min(kept[i], s.bytes/recordBytes)
		}
	}
	return sum(kept) * float64(m.projectedBytes)
}

// diskByFormula returns the space above the reserve that docs/how-to/sizing.md asks for.
func diskByFormula(history float64) int64 { return int64(history + min(history, 56*gib) + gib/2) }

// policySets returns ways to limit a stream of some messages per week. Each keeps about a week's messages.
func policySets(perWeek float64) map[string][]*subtree {
	return map[string][]*subtree{
		"the tutorial": {{share: 0.9, age: week}, {share: 0.1, topics: 100_000}},
		"a day, a week and a year": {
			{share: 0.5, age: day}, {share: 0.49, age: week}, {share: 0.01, age: 52 * week},
		},
		"keep-last only":     {{share: 1, topics: perWeek / 2}},
		"bytes":              {{share: 0.999, bytes: perWeek * recordBytes}, {share: 0.001}},
		"bytes on one topic": {{share: 0.999, bytes: perWeek * recordBytes, oneTopic: true}, {share: 0.001}},
	}
}

// TestSubtreesBoundTheDisk runs each set of policies for five weeks, on a disk that is sized by the guide and on a
// large one. Publishing must never stop, and whenever compaction rests, the files must be close to what is kept.
func TestSubtreesBoundTheDisk(t *testing.T) {
	sizes := []float64{25, 100, 400} // million messages per week: 2, 8 and 30 GiB
	if testing.Short() {
		sizes = sizes[:2]
	}

	for _, millions := range sizes {
		for name := range policySets(0) {
			t.Run(fmt.Sprintf("%s, %.0f million", name, millions), func(t *testing.T) {
				large := newModel(t, millions*1e6)
				large.subtrees = policySets(large.perWeek)[name]
				large.runFiveWeeks()

				advised := newModel(t, millions*1e6)
				advised.subtrees = policySets(advised.perWeek)[name]
				advised.diskBytes = diskByFormula(large.keptBytes())
				advised.runFiveWeeks()
			})
		}
	}
}

func (m *model) runFiveWeeks() {
	mostRuns, atRest := 0, 0.0
	m.run(5*week, func() {
		if reason := m.decision.Pressure.WaitReason; m.stopped || strings.Contains(reason, "enlarge") {
			m.t.Fatalf("%v: the disk is too small for %d MiB; publishing has stopped: %t; %s",
				m.now, m.storedBytes()/mib, m.stopped, reason)
		}

		mostRuns = max(mostRuns, m.runs())
		if len(m.jobs) == 0 && m.now > 2*week {
			atRest = max(atRest, float64(m.storedBytes())/m.keptBytes())
		}
	})

	writes := m.written / m.messages
	result := fmt.Sprintf("up to %d runs, %.2f times the history at rest, %.1f writes", mostRuns, atRest, writes)
	if atRest > 1.35 || mostRuns > 18 || writes > 9 {
		m.t.Error(result)
	} else {
		m.t.Log(result)
	}
}

// TestLittleSpaceBesideTheHistory has the case of a very large history, for which the formula adds only 56 GiB. Here
// that is a fifth. Replaced messages lie in all runs, and must be freed long before they are 30 % of the history.
func TestLittleSpaceBesideTheHistory(t *testing.T) {
	const history = 10 * gib
	m := newModel(t, 400e6)
	m.RangeBytes = history / 16
	m.subtrees = []*subtree{{share: 1, topics: history / projectedBytes}}
	m.diskBytes = history + history/5
	m.run(2*week, func() {
		if m.stopped {
			t.Fatalf("%v: the files have %d MiB, of which %.0f are kept", m.now, m.storedBytes()/mib, m.keptBytes()/mib)
		}
	})
}

// TestRewritesUnderLoad publishes about as fast as jobs can read, so that a merge is always due. Rewrites must still
// get their turn: without it, the files reach nine times the history. And the formula's disk must still be enough.
func TestRewritesUnderLoad(t *testing.T) {
	const history = gib
	for _, diskBytes := range []int64{100 * history, diskByFormula(history)} {
		m := newModel(t, 500_000*week.Seconds())
		m.subtrees = []*subtree{{share: 1, topics: history / projectedBytes}}
		m.diskBytes = diskBytes

		m.run(800*time.Second, func() {
			if files := sizeOf(m.Ranges).bytes; files > 7*history || m.stopped {
				t.Fatalf("%v: the files have %d of %d MiB", m.now, files/mib, diskBytes/mib)
			}
		})
	}
}

// TestWayOutOfAFullDisk fills a disk with a few large runs, and then removes a part of the messages in each possible
// way. No run fits into half of the reserve, but publishing must resume within an hour.
func TestWayOutOfAFullDisk(t *testing.T) {
	for name, remove := range map[string]func(m *model, s *subtree){
		"a lower age":           func(m *model, s *subtree) { s.age = m.now * 8 / 10 },
		"a lower size":          func(m *model, s *subtree) { s.bytes = 0.8 * m.messages * recordBytes },
		"keep-last":             func(m *model, s *subtree) { s.topics = 2 * m.messages },
		"a deletion of a tenth": func(m *model, s *subtree) { s.deletedAt, s.deletedShare = m.messages, 0.1 },
	} {
		t.Run(name, func(t *testing.T) {
			m := newModel(t, 200e6)
			m.subtrees = []*subtree{{share: 0.99}, {share: 0.01}}
			m.run(week, nil)
			m.diskBytes = m.storedBytes()
			m.run(time.Hour, nil)
			if !m.stopped {
				t.Fatal("the disk isn't full")
			}

			remove(m, m.subtrees[0])
			resumed := false
			m.run(time.Hour, func() { resumed = resumed || !m.stopped })
			if !resumed {
				t.Errorf("the files have %d MiB, of which %.0f are kept", m.storedBytes()/mib, m.keptBytes()/mib)
			}
		})
	}
}
