package compactor

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chorale/segments"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"
)

// TestPlans runs testdata/choose:
//
//	choose fan-out=N [large-bytes=N store-bytes=N max-stores=N max-files=N keep-bytes=N keep-time=N]
//	    what is due for the ranges of the input, oldest first: their levels, or
//	    level:bytes, level:bytes:files, level:bytes:files:messages,
//	    level:bytes:files:messages:span; time falls before one with a "<"
func TestPlans(t *testing.T) {
	datadriven.RunTest(t, "testdata/choose", func(t *testing.T, d *datadriven.TestData) string {
		s := DefaultSettings()
		s.LargeBytes = 1 << 30
		d.MaybeScanArgs(t, "fan-out", &s.FanOut)
		d.MaybeScanArgs(t, "large-bytes", &s.LargeBytes)
		d.MaybeScanArgs(t, "store-bytes", &s.StoreBytes)
		d.MaybeScanArgs(t, "max-stores", &s.MaxStores)
		d.MaybeScanArgs(t, "max-files", &s.MaxFiles)
		var bytes, age int64
		d.MaybeScanArgs(t, "keep-bytes", &bytes)
		d.MaybeScanArgs(t, "keep-time", &age)
		return chosen(t, d.Input, s.Within(bytes, age))
	})
}

func chosen(t *testing.T, input string, s Settings) string {
	ranges := parseRanges(t, input)
	p, ok := Choose(ranges, s)
	if !ok {
		return "nothing\n"
	}
	first := binary.BigEndian.Uint64(p.Inputs[0][:])
	last := binary.BigEndian.Uint64(p.Inputs[len(p.Inputs)-1][:])
	return fmt.Sprintf("ranges %d to %d: %d files, at most %d stores\n", first, last, len(p.Inputs), p.Stores)
}

func parseRanges(t *testing.T, input string) (ranges []Range) {
	for i, word := range strings.Fields(input) {
		word, falls := strings.CutPrefix(word, "<")
		numbers := []int64{0, 64 << 20, 1, 1000, 0}
		for j, f := range strings.Split(word, ":") {
			n, err := strconv.ParseInt(f, 10, 64)
			if err != nil {
				t.Fatalf("%q: %v", word, err)
			}
			numbers[j] = n
		}
		r := Range{Level: int(numbers[0]), Bytes: numbers[1], Messages: uint64(numbers[3]), Span: numbers[4], Falls: falls}
		for range numbers[2] {
			r.Files = append(r.Files, number(i+1))
		}
		ranges = append(ranges, r)
	}
	return ranges
}

// number returns a fake hash that identifies range i.
func number(i int) (h segments.Hash) {
	binary.BigEndian.PutUint64(h[:], uint64(i))
	return h
}

// compacted models a stream and its compaction by sizes only.
type compacted struct {
	Settings
	segment int64   // bytes of the file of a memtable
	speed   float64 // bytes compacted for each byte of the stream
	rng     *rand.Rand

	ranges  []Range
	made    int // files so far
	stream  int64
	written int64
	over    bool    // there were once too many ranges
	busy    float64 // what is left of the active job
	job     segments.Job
}

func (m *compacted) file() segments.Hash {
	m.made++
	return number(m.made)
}

// cut adds a file: a full memtable, with what the last entry had beyond that.
func (m *compacted) cut() {
	bytes := m.segment + m.rng.Int64N(m.segment/16+1)
	m.ranges = append(m.ranges, Range{Bytes: bytes, Files: []segments.Hash{m.file()}})
	m.stream += bytes
	m.written += bytes
	m.over = m.over || len(m.ranges) > m.MaxFiles/2
	m.compact(float64(bytes) * m.speed)
}

// compact lets so many bytes be compacted.
func (m *compacted) compact(bytes float64) {
	for {
		if m.job.Stores == 0 {
			p, ok := Choose(m.ranges, m.Settings)
			if !ok {
				return
			}
			first, end := m.inputs(p)
			m.job, m.busy = p, 0
			for _, r := range m.ranges[first:end] {
				m.busy += float64(r.Bytes)
			}
		}
		if m.busy > bytes {
			m.busy -= bytes
			return
		}
		bytes -= m.busy
		m.install()
	}
}

// inputs are the ranges [first, end) of a job.
func (m *compacted) inputs(p segments.Job) (first, end int) {
	for m.ranges[first].Files[0] != p.Inputs[0] {
		first++
	}
	for n := 0; n < len(p.Inputs); end++ {
		if end >= first {
			n += len(m.ranges[end].Files)
		}
	}
	return first, end
}

func (m *compacted) install() {
	first, end := m.inputs(m.job)
	r := Range{Level: m.ranges[first].Level + 1}
	for _, in := range m.ranges[first:end] {
		r.Bytes += in.Bytes
	}
	for range m.job.Stores {
		r.Files = append(r.Files, m.file())
	}
	m.written += r.Bytes
	m.ranges = slices.Replace(m.ranges, first, end, r)
	m.job = segments.Job{}
}

// TestBounds checks that the number of files stays small if compaction keeps up. Large ranges must not be
// rewritten unless there are too many of them.
func TestBounds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &compacted{
			Settings: Settings{
				FanOut:     rapid.IntRange(2, 8).Draw(t, "fan-out"),
				LargeBytes: rapid.Int64Range(1<<10, 256<<20).Draw(t, "large bytes"),
				StoreBytes: rapid.Int64Range(1<<10, 1<<20).Draw(t, "store bytes"),
				MaxStores:  rapid.IntRange(1, 300).Draw(t, "max stores"),
				MaxFiles:   rapid.IntRange(1, 5000).Draw(t, "max files"),
			},
			segment: rapid.Int64Range(1<<10, 8<<20).Draw(t, "segment bytes"), rng: rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0)),
		}
		// The largest job of small ranges takes less time than FanOut memtables need to fill. If large ranges are merged too, each byte is
		// written up to 12 times, and compaction must still keep up.
		m.speed = max(float64(m.FanOut), float64(m.LargeBytes)/float64(m.segment)) * rapid.Float64Range(16, 50).Draw(t, "speed")
		for range rapid.IntRange(1, 3000).Draw(t, "segments") {
			m.cut()
			m.check(t)
		}
	})
}

func (m *compacted) check(t *rapid.T) {
	files, written := 0, int64(0)
	for _, r := range m.ranges {
		files += len(r.Files)
		written += r.Bytes * int64(r.Level+1)
		if !m.over && r.Level > 0 && r.Bytes >= 2*int64(m.FanOut)*m.LargeBytes {
			t.Fatalf("a range of %d bytes was merged from large ones", r.Bytes)
		}
	}
	for _, run := range runs(m.ranges, m.large) {
		if len(run) > 3*m.FanOut && !m.over {
			t.Fatalf("%d small neighbours of level %d, fan-out %d", len(run), run[0].Level, m.FanOut)
		}
	}
	if files > m.MaxFiles+len(m.ranges) {
		t.Fatalf("%d files of %d ranges, budget %d", files, len(m.ranges), m.MaxFiles)
	}
	if most := m.MaxFiles/2 + 6*m.FanOut*12; len(m.ranges) > most {
		t.Fatalf("%d ranges, at most %d", len(m.ranges), most)
	}
	if written != m.written {
		t.Fatalf("%d bytes were written, the levels say %d", m.written, written)
	}
}
