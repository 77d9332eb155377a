package segments

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/format"
	"chorale/segments/scan"
)

// watched is a file system that counts what is read.
type watched struct {
	disk.FS
	mu    sync.Mutex
	bytes uint64
	told  func(name string, off int64)
}

func (w *watched) Open(name string) (disk.File, error) {
	f, err := w.FS.Open(name)
	return watchedFile{f, w, name}, err
}

type watchedFile struct {
	disk.File
	fs   *watched
	name string
}

func (f watchedFile) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.fs.bytes += uint64(n)
	if f.fs.told != nil {
		f.fs.told(f.name, off)
	}
	return n, err
}

// read is how many bytes were read while work ran.
func (w *watched) read(work func()) uint64 {
	before := w.bytes
	work()
	return w.bytes - before
}

// cold is the same history with nothing in its caches.
func (s *stream) cold(t testing.TB, fsys disk.FS) *History {
	t.Helper()
	m := s.log.Manifest()
	l, err := s.open(fsys)
	must.OK(t, err)
	must.OK(t, l.Restore(m, m.End()+1))
	for _, r := range s.all[m.End():] {
		l.Append(r)
	}
	l.Publish()
	return l
}

// mixed returns a history with segments, sorted runs and memtables, and with empty caches.
func mixed(t testing.TB, fsys disk.FS, seed uint64) *stream {
	s := segmented(t, fsys, 7, 90, 300, seed)
	rng := rand.New(rand.NewPCG(seed, 5))
	for range 1 + rng.IntN(2) {
		from := rng.IntN(5)
		s.compact(t, from, from+1+rng.IntN(2), anyCuts(rng, 9))
	}
	s.log.SetTarget(0)
	s.log = s.cold(t, fsys)
	s.entry(rng.IntN(60), picker(rng, 300))
	return s
}

func (s *stream) explain(t testing.TB, f *topic.Filters, after, until uint64) (plans []Plan) {
	t.Helper()
	must.OK(t, s.log.Explain(topic.NewSelection(s.table, f), TrimPoints{}, after, until, func(p Plan) error {
		plans = append(plans, p)
		return nil
	}))
	return plans
}

// readTo reads until the position is at least until.
func (s *stream) readTo(
	t testing.TB, l *History, f *topic.Filters, after, until uint64, limit int,
) (looked, at uint64) {
	t.Helper()
	r := l.NewReader(topic.NewSelection(s.table, f), after)
	defer r.Close()
	for at = after; at < until; {
		_, p, err := r.Read(nil, limit)
		must.OK(t, err)
		at = p.Scanned
	}
	return uint64(r.q.BytesExamined), at
}

// world says which case a test is in.
type world struct {
	seed    uint64
	filters []string
	after   uint64
}

func (w world) String() string {
	return fmt.Sprintf("seed %d, %q after %d", w.seed, w.filters, w.after)
}

func within(t testing.TB, w world, what string, a Amount, n uint64) {
	t.Helper()
	if n < a.Low || n > a.High || a.Estimate < a.Low || a.Estimate > a.High {
		t.Fatalf("%v: %s: %d, was to be %+v", w, what, n, a)
	}
}

// TestExplainAgainstReading checks that Explain predicts the bytes read and examined exactly. Message counts
// must be exact too, or within the bounds if the read starts inside the range.
func TestExplainAgainstReading(t *testing.T) {
	for seed := range uint64(12) {
		fsys := &watched{FS: disk.NewMem(seed).Mount()}
		s := mixed(t, fsys, seed)
		rng := rand.New(rand.NewPCG(seed, 6))
		for range 30 {
			w := world{seed, someFilters[rng.IntN(len(someFilters))], rng.Uint64N(uint64(len(s.all)))}
			f := filters(t, w.filters...)
			plans := s.explain(t, f, w.after, s.log.End())
			var read, decoded, tables uint64
			at := w.after
			for _, p := range plans {
				if p.First != at+1 {
					t.Fatalf("%v: a plan from %d after %d", w, p.First, at)
				}
				at = p.Last
				if p.Touched > p.Asked || p.Asked > p.Files || p.Cached > p.Read() {
					t.Fatalf("%v: %+v", w, p)
				}
				read += p.Read()
				decoded += p.Decoded
				tables += p.IndexBytes
				s.expectVolume(t, w, f, p, s.log.Manifest())
			}
			if at != s.log.End() {
				t.Fatalf("%v: plans end at %d, the history at %d", w, at, s.log.End())
			}
			l := s.cold(t, fsys)
			l.scanner.Window = 1 << (8 + rng.IntN(12))
			l.scanner.Gap = 0 // a plan counts only wanted blocks
			var looked uint64
			n := fsys.read(func() { looked, _ = s.readTo(t, l, f, w.after, l.End(), 1+rng.IntN(5000)) })

			// A small window may end within a few blocks, which are then read again.
			exact := n == read && looked == decoded+tables
			littleMore := n > read && looked > decoded+tables && looked <= decoded+decoded/8+tables
			if !exact && !(littleMore && l.scanner.Window < scan.WindowBytes) {
				t.Fatalf("%v: %d bytes were read of %d, %d looked through of %d+%d: %+v",
					w, n, read, looked, decoded, tables, plans)
			}
		}
	}
}

// expectVolume compares what a plan says of messages with the model.
func (s *stream) expectVolume(t testing.TB, w world, f *topic.Filters, p Plan, m Manifest) {
	t.Helper()
	var messages, bytes uint64
	for _, r := range s.all[p.First-1 : p.Last] {
		if s.left(r) && f.Match(s.table.Name(r.Topic())) {
			messages++
			bytes += uint64(message.Stride(len(r)))
		}
	}
	within(t, w, "messages", p.Messages, messages)
	within(t, w, "bytes", p.Bytes, bytes)
	i := m.Find(p.First)
	if s.highest() == 0 && (i == len(m.Files) || m.Files[i].First == p.First) && !(p.Messages.Exact() && p.Bytes.Exact()) {
		t.Fatalf("%v: the start of a range, and yet not exact: %+v", w, p)
	}
}

// explain compares a node's Explain with the model, even while the node still reads superseded files.
func (c *cluster) explain(t *testing.T, n *member) {
	t.Helper()
	w := world{0, someFilters[c.rng.IntN(len(someFilters))], n.log.Oldest() - 1}
	w.after += c.rng.Uint64N(n.log.End() - w.after + 1)
	f := filters(t, w.filters...)
	at := w.after
	trims := TrimPoints{Highest: n.highest(), Of: func(id uint32) uint64 { return n.trims[id] }}
	err := n.log.Explain(topic.NewSelection(n.table, f), trims, w.after, n.log.End(), func(p Plan) error {
		if p.First != at+1 || p.Touched > p.Asked || p.Asked > p.Files {
			t.Fatalf("%v, at %d: %+v", w, at, p)
		}
		at = p.Last
		n.expectVolume(t, w, f, p, n.log.Manifest())
		return nil
	})
	if errors.Is(err, ErrNotHere) || errors.Is(err, ErrCorrupt) {
		return
	}
	must.OK(t, err)
	if at != n.log.End() {
		t.Fatalf("%v: plans end at %d, the history at %d", w, at, n.log.End())
	}
}

// TestExplainReadsTables: an explanation reads indexes, but no messages.
func TestExplainReadsTables(t *testing.T) {
	fsys := &watched{FS: disk.NewMem(1).Mount()}
	s := mixed(t, fsys, 1)
	indexes, reads := make(map[string]int64), 0
	for _, f := range s.log.view.Load().files {
		indexes[f.Path] = f.Footer.Sections[0].Off
	}
	fsys.told = func(name string, off int64) {
		if reads++; off < indexes[name] {
			t.Errorf("%s is read at byte %d, its indexes begin at %d", name, off, indexes[name])
		}
	}
	s.explain(t, filters(t, "a/*/c2"), 0, s.log.End())
	if reads == 0 {
		t.Error("no index was read")
	}
}

// TestExplainOfWhatIsNotThere: the errors are those of reading.
func TestExplainOfWhatIsNotThere(t *testing.T) {
	fsys := disk.NewMem(1)
	s := segmented(t, fsys.Mount(), 4, 90, 100, 1)
	files := s.log.Manifest().Files
	s.commit(t, Edit{Remove: []Hash{files[0].Hash}})
	all := filters(t, "**")
	explain := func() error {
		return s.log.Explain(topic.NewSelection(s.table, all), TrimPoints{}, s.log.Oldest()-1, s.log.End(), func(Plan) error {
			return nil
		})
	}
	if err := s.log.Explain(topic.NewSelection(s.table, all), TrimPoints{}, 0, s.log.End(), nil); !errors.Is(err,
		ErrExpired) {
		t.Errorf("before the oldest: %v", err)
	}
	must.OK(t, explain())
	must.OK(t, fsys.FlipBit("data/"+files[1].Name(), format.HeaderBytes*8)) // of a message: nobody looks
	must.OK(t, explain())
	must.OK(t, fsys.Lose("data/"+files[2].Name()))
	s.log = s.cold(t, fsys.Mount()) // otherwise its index is in the cache
	if err := explain(); !errors.Is(err, ErrNotHere) {
		t.Errorf("a file is lost: %v", err)
	}
	block := s.log.view.Load().files[2].Footer.Sections[format.BlockIndex].Off
	s.log = s.cold(t, fsys.Mount())
	must.OK(t, fsys.FlipBit("data/"+files[3].Name(), block*8))
	err := s.log.Explain(topic.NewSelection(s.table, all), TrimPoints{}, files[2].Last, s.log.End(), nil)
	if !errors.Is(err, ErrCorrupt) || len(s.warns) == 0 {
		t.Errorf("a table is damaged: %v; it was told of %v", err, s.warns)
	}
}
