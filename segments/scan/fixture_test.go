package scan

import (
	"bytes"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// fixture is a scanner with real data files in memory, and a list of all their messages.
type fixture struct {
	Scanner
	t       must.T
	fs      disk.FS
	topics  *topic.Table
	records []message.Record // seq i+1 is at index i
	names   []string         // the topic of each record
	written uint64           // the last seq that is in a file
	damaged []string         // the paths that OnDamage has got
}

func newFixture(t must.T) *fixture {
	f := &fixture{t: t, fs: disk.NewMem(1).Mount(), topics: topic.NewTable()}
	f.Scanner = Scanner{
		Cache:    NewCache(8 << 20),
		Budget:   NewBudget(64 << 20),
		Window:   WindowBytes,
		Go:       func(work func()) { go work() },
		OnDamage: func(file *files.File, _ error) { f.damaged = append(f.damaged, file.Path) },
	}
	must.OK(t, f.fs.MkdirAll("data"))
	return f
}

// publish adds a message for each topic. Its time is ten times its seq.
func (f *fixture) publish(payloadBytes int, topics ...string) {
	for _, name := range topics {
		seq := uint64(len(f.records) + 1)
		id, _ := f.topics.InternAt([]byte(name), seq)
		draft := message.Draft{Payload: bytes.Repeat([]byte{byte(seq)}, payloadBytes)}
		f.records = append(f.records, message.NewRecord(draft, id, seq, 0, 10*int64(seq)))
		f.names = append(f.names, name)
	}
}

// write turns the new messages into a range. Each cut is a topic with which another file begins.
func (f *fixture) write(cuts ...string) Range {
	r := Range{First: f.written + 1, Last: uint64(len(f.records))}
	f.written = r.Last

	stores := make([][][]byte, len(cuts)+1)
	for i := r.First - 1; i < r.Last; i++ {
		store := 0
		for _, cut := range cuts {
			if topic.Compare(cut, f.names[i]) <= 0 {
				store++
			}
		}
		padded := make([]byte, message.Stride(len(f.records[i])))
		copy(padded, f.records[i])
		stores[store] = append(stores[store], padded)
	}

	header := format.Header{First: r.First, Last: r.Last, FirstTime: 10 * int64(r.First), LastTime: 10 * int64(r.Last)}
	for _, records := range stores {
		if len(records) > 0 {
			r.Files = append(r.Files, f.writeFile(header, records))
		}
	}
	return r
}

func (f *fixture) writeFile(header format.Header, records [][]byte) *files.File {
	var content bytes.Buffer
	summary := must.Get(format.NewWriter(&content, header).WriteSorted(records, f.topics.Name, func() {}))
	meta := manifest.Describe(summary, 1)
	must.OK(f.t, disk.WriteBytes(f.fs, "data", meta.Name(), content.Bytes()))
	return must.Get(files.NewDirectory(f.fs, nil).Adopt("data/"+meta.Name(), meta))
}

func (f *fixture) query(filters ...string) *Query {
	return NewQuery(topic.NewSelection(f.topics, must.Get(topic.ParseFilters(filters...))))
}

// open opens a scan of a whole range.
func (f *fixture) open(q *Query, r Range) *Scan {
	f.t.Helper()
	c, err := f.Open(q, r, r.First-1, AheadBytes)
	must.OK(f.t, err)
	return c
}

// drain reads the rest of a scan in small portions, and closes it. It checks the records, and returns their seqs.
func (f *fixture) drain(c *Scan) (seqs []uint64) {
	f.t.Helper()
	defer c.Close()

	for pos := c.End(); !c.Done(); {
		_, err := c.Load()
		must.OK(f.t, err)
		if c.Waiting() != nil {
			f.t.Fatalf("the scan waits for memory after seq %d", pos)
		}

		for pos < c.End() {
			out := Output{Limit: 300}
			pos = c.Emit(&out, pos)
			for r := range message.Records(out.Bytes) {
				if !bytes.Equal(r, f.records[r.Seq()-1]) {
					f.t.Fatalf("record %d differs from the one that was written", r.Seq())
				}
				seqs = append(seqs, r.Seq())
			}
		}
	}
	return seqs
}

// matching returns the seqs that a query should get after a position.
func (f *fixture) matching(q *Query, pos uint64) (seqs []uint64) {
	for seq := pos + 1; seq <= f.written; seq++ {
		if q.filters.Match(f.names[seq-1]) {
			seqs = append(seqs, seq)
		}
	}
	return seqs
}

// wantReleased drops the files of a range, and checks that no scan keeps them on the disk.
func wantReleased(t *testing.T, r Range) {
	t.Helper()
	for _, file := range r.Files {
		must.OK(t, file.Drop())
		must.Fail(t, file.Ref(), files.ErrDropped)
	}
}
