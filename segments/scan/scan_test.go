package scan

import (
	"fmt"
	"io"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/files"
	"chorale/segments/format"

	"pgregory.net/rapid"
)

// TestScanModel checks that a scan returns the matching messages in order, however the topics are split among the
// files, and however little memory there is.
func TestScanModel(t *testing.T) {
	topics := rapid.SampledFrom([]string{"a", "a/x", "a/y", "a/y/z", "a-b", "b/x", "b/y", "c"})
	filters := rapid.OneOf(topics, rapid.SampledFrom([]string{"**", "a/**", "*/x", "none"}))
	sizes := rapid.SampledFrom([]int{0, 100, 3000, 40_000})

	rapid.Check(t, func(t *rapid.T) {
		f := newFixture(t)
		f.Window = rapid.SampledFrom([]int{4 << 10, 64 << 10, WindowBytes}).Draw(t, "window")
		f.Budget = NewBudget(rapid.SampledFrom([]int64{64 << 10, 64 << 20}).Draw(t, "budget"))
		f.publish(0, "c", "c") // so that the range doesn't begin at seq 1
		f.write()
		for _, name := range rapid.SliceOfN(topics, 30, 100).Draw(t, "topics") {
			f.publish(sizes.Draw(t, "size"), name)
		}
		r := f.write(rapid.SliceOfN(topics, 0, 3).Draw(t, "cuts")...)

		for range 4 { // the later scans use the cache
			q := f.query(rapid.SliceOfN(filters, 1, 3).Draw(t, "filters")...)
			pos := rapid.Uint64Range(r.First-1, r.Last-1).Draw(t, "position")
			skip := rapid.Uint64Range(0, r.Last).Draw(t, "skip")

			c := must.Get(f.Open(q, r, pos, AheadBytes))
			c.Skip(skip)
			must.Equal(t, f.drain(c), f.matching(q, max(pos, skip)))
		}
		must.Equal(t, f.Budget.used, 0)
	})
}

func TestQuietTopicSkipsBusyBlocks(t *testing.T) {
	const busyBytes = 20_000
	f := newFixture(t)
	for range 3 {
		f.publish(busyBytes, "a/busy")
		f.publish(10, "a/quiet")
	}

	q := f.query("a/quiet")
	must.Equal(t, f.drain(f.open(q, f.write())), []uint64{2, 4, 6})
	if q.BytesExamined == 0 || q.BytesExamined >= busyBytes {
		t.Errorf("the scan examined %d bytes, want less than one message of the busy topic", q.BytesExamined)
	}
}

func numbered(n int) (topics []string) {
	for i := range n {
		topics = append(topics, fmt.Sprintf("a/t%02d", i))
	}
	return topics
}

var topicCounts = []int{1, 9, 16}

// TestSharedBlock reads some topics of one block. A part rules out the others.
func TestSharedBlock(t *testing.T) {
	for _, wanted := range topicCounts {
		t.Run(fmt.Sprint(wanted), func(t *testing.T) {
			f := newFixture(t)
			f.publish(0, "a/unwanted")
			f.publish(0, numbered(24)...)
			unwanted, _ := f.topics.Lookup("a/unwanted")

			q := f.query(numbered(wanted)...)
			c := f.open(q, f.write())
			must.Equal(t, c.parts[0].dir.Blocks, 1)
			must.Equal(t, c.parts[0].mayWant(unwanted), false)
			must.Equal(t, f.drain(c), f.matching(q, 0))
		})
	}
}

// TestSummariesOfPages reads a subtree that fills several pages of the topic index, from different positions. Later
// readers must find the summaries that the first has made.
func TestSummariesOfPages(t *testing.T) {
	f := newFixture(t)
	for range 2 {
		for i := range 6000 {
			f.publish(0, fmt.Sprintf("a/%d/%04d", min(i/500, 2), i))
		}
	}
	f.publish(0, "b")
	r := f.write()

	for i, pos := range []uint64{11_000, 0, 5000} {
		q := f.query("a/2/**")
		c := must.Get(f.Open(q, r, pos, AheadBytes))
		p := c.parts[0]
		must.Equal(t, f.drain(c), f.matching(q, pos))

		page := p.dir.TopicPages[len(p.dir.TopicPages)-2]
		f.Cache.indexes.remove(p.indexKey(page.Body))
		if i > 0 {
			f.drain(f.open(q, r))
			must.Equal(t, f.Cache.indexes.has(p.indexKey(page.Body)), false)
		}
	}
}

// TestReusedID gives the ID of a forgotten topic to a new one. The older file still has the old name in its index.
func TestReusedID(t *testing.T) {
	for _, wanted := range topicCounts {
		t.Run(fmt.Sprint(wanted), func(t *testing.T) {
			f := newFixture(t)
			f.publish(0, "a/old") // seq 1
			f.publish(0, numbered(wanted)...)
			older := f.write()

			id, _ := f.topics.Lookup("a/old")
			f.topics.Forget([]uint32{id}, older.Last)
			f.publish(0, "a/new", "a/old", "a/t00")
			newer := f.write()
			must.Equal(t, f.topics.Name(id), "a/new")

			readBoth := func(q *Query) []uint64 {
				return slices.Concat(f.drain(f.open(q, older)), f.drain(f.open(q, newer)))
			}

			// The old name has come back with another ID. Its reader gets nothing that has the reused one.
			q := f.query(append(numbered(wanted), "a/old")...)
			must.Equal(t, readBoth(q), f.matching(q, 1))

			// The topic index rules out the ID's older topic. With thousands of topics, the caller must drop that one.
			q = f.query(append(numbered(wanted), "a/new")...)
			must.Equal(t, readBoth(q), f.matching(q, 0))
		})
	}
}

// onePerTopic is a Wanted. It has a seq for each topic ID.
type onePerTopic []uint64

func (w onePerTopic) Has(id uint32, seq uint64) bool    { return w[id] == seq }
func (w onePerTopic) Overlaps(_, _ uint64) bool         { return true }
func (w onePerTopic) Topics(_, _ uint64) *topic.Filters { return nil }

func (w onePerTopic) Within(id uint32, first, last uint64) (uint64, bool) {
	return w[id], first <= w[id] && w[id] <= last
}

func TestOnly(t *testing.T) {
	f := newFixture(t)
	for range 8 {
		f.publish(20_000, "a", "b", "c") // several blocks for each topic
	}
	r := f.write()

	for seq := uint64(1); seq <= 22; seq += 3 {
		q := f.query("**")
		q.Only = onePerTopic{seq, 0, 24}
		must.Equal(t, f.drain(f.open(q, r)), []uint64{seq, 24})
	}
}

func TestSeekTime(t *testing.T) {
	f := newFixture(t)
	f.publish(0, "a", "b", "b", "a", "a")
	r := f.write("b")
	seek := func(time int64) []uint64 {
		low, high, err := f.SeekTime(new(Query), r, time)
		must.OK(t, err)
		return []uint64{low, high}
	}

	must.Equal(t, seek(10), []uint64{0, 0})
	must.Equal(t, seek(30), []uint64{2, 2})
	must.Equal(t, seek(31), []uint64{3, 3})

	r.Files = r.Files[:1] // the times of seqs 2 and 3 are now unknown
	must.Equal(t, seek(30), []uint64{1, 3})
}

func TestDamagedBlock(t *testing.T) {
	f := newFixture(t)
	f.publish(100, "a", "b")
	r := f.write("b")

	bad := r.Files[1]
	var content []byte
	must.OK(t, disk.ReadFile(f.fs, bad.Path, func(r io.Reader) (err error) {
		content, err = io.ReadAll(r)
		return err
	}))
	content[format.HeaderBytes+5] ^= 1
	must.OK(t, disk.WriteBytes(f.fs, "data", bad.Meta.Name(), content))

	c := f.open(f.query("**"), r)
	defer c.Close()
	_, err := c.Load()
	must.Fail(t, err, format.ErrCorrupt)
	must.Equal(t, f.damaged, []string{bad.Path})
}

// TestDroppedFile drops a file, as compaction does. An open scan still reads it, but a later one fails.
func TestDroppedFile(t *testing.T) {
	f := newFixture(t)
	f.publish(0, "a", "b")
	r := f.write("b")

	c := f.open(f.query("**"), r)
	must.OK(t, r.Files[1].Drop())
	must.Equal(t, f.drain(c), []uint64{1, 2})

	_, err := f.Open(f.query("**"), r, 0, AheadBytes)
	must.Fail(t, err, files.ErrDropped)
	wantReleased(t, r)
}
