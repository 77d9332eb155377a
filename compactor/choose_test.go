package compactor

import (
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
//	choose fan-out=N [range-bytes=N store-bytes=N max-stores=N keep-bytes=N keep-time=N]
//	    what is due for the ranges of the input, oldest first: their tiers, or
//	    tier:bytes, tier:bytes:messages, tier:bytes:messages:span. Time falls before
//	    one with a "<", one with a "?" is missing, and one with a "^" is uploaded.
func TestPlans(t *testing.T) {
	datadriven.RunTest(t, "testdata/choose", func(t *testing.T, d *datadriven.TestData) string {
		s := DefaultSettings()
		d.MaybeScanArgs(t, "fan-out", &s.FanOut)
		d.MaybeScanArgs(t, "range-bytes", &s.RangeBytes)
		d.MaybeScanArgs(t, "store-bytes", &s.StoreBytes)
		d.MaybeScanArgs(t, "max-stores", &s.MaxStores)
		var bytes, age int64
		d.MaybeScanArgs(t, "keep-bytes", &bytes)
		d.MaybeScanArgs(t, "keep-time", &age)
		return chosen(parseRanges(t, d.Input), s.Within(bytes, age, 8))
	})
}

func chosen(ranges []Range, s Settings) string {
	text := "nothing"
	if task, ok := Choose(ranges, s); ok {
		backlog, _ := Backlog(ranges, s)
		text = fmt.Sprintf("ranges %d to %d in %d stores; backlog %d", task.From+1, task.To, task.Stores, backlog)
	}
	var settled []int
	for i, ok := range Settled(ranges, s) {
		if ok {
			settled = append(settled, i+1)
		}
	}
	if settled != nil {
		text += fmt.Sprint("; settled ", settled)
	}
	return text + "\n"
}

func parseRanges(t *testing.T, input string) (ranges []Range) {
	now := int64(1000)
	for _, word := range strings.Fields(input) {
		numbers := []int64{0, 64 << 20, 1000, 0}
		for j, f := range strings.Split(strings.TrimLeft(word, "<?^"), ":") {
			n, err := strconv.ParseInt(f, 10, 64)
			if err != nil {
				t.Fatalf("%q: %v", word, err)
			}
			numbers[j] = n
		}
		if word[0] == '<' {
			now--
		}
		ranges = append(ranges, Range{
			Tier: int(numbers[0]), Bytes: numbers[1], Messages: uint64(numbers[2]), FirstTime: now, LastTime: now + numbers[3],
			Missing: word[0] == '?', Uploaded: word[0] == '^',
		})
		now += numbers[3]
	}
	return ranges
}

// compacted models a stream and its compaction by sizes only. Compaction keeps up with the stream.
type compacted struct {
	Settings
	ranges          []Range
	stream, written int64
	idle            bool // there is always time for optional merges
}

func (m *compacted) next() (Task, bool) {
	if task, due := Choose(m.ranges, m.Settings); due || !m.idle {
		return task, due
	}
	return ChooseOptional(m.ranges, m.Settings)
}

// add adds a segment, and does the merges that are then due.
func (m *compacted) add(bytes int64, messages uint64) {
	m.ranges = append(m.ranges, Range{Bytes: bytes, Messages: messages, Files: make([]segments.FileMeta, 1)})
	m.stream, m.written = m.stream+bytes, m.written+bytes
	for task, due := m.next(); due; task, due = m.next() {
		var run Range
		tier := 0
		for _, r := range m.ranges[task.From:task.To] {
			run, tier = run.plus(r), max(tier, r.Tier+1)
		}
		run.Tier, run.Files = tier, make([]segments.FileMeta, task.Stores)
		m.ranges = slices.Replace(m.ranges, task.From, task.To, run)
		m.written += run.Bytes
	}
}

// TestTenBillion checks the shape of ten billion messages of 128 bytes with the default settings.
func TestTenBillion(t *testing.T) {
	const messages, bytes = 95_325, 14 << 20 // of a segment
	m := &compacted{Settings: DefaultSettings()}
	for range 10_000_000_000 / messages {
		m.add(bytes, messages)
	}
	files := 0
	for _, r := range m.ranges {
		files += len(r.Files)
	}
	if len(m.ranges) > 230 || files > 7000 || m.written > 4*m.stream {
		t.Errorf("%d ranges, %d files, and each byte was written %.2f times",
			len(m.ranges), files, float64(m.written)/float64(m.stream))
	}
}

// TestSteadyStream grows a history to 200 million messages, so slowly that every optional merge happens. That is the
// worst case for writing. At each length, the runs must be few.
func TestSteadyStream(t *testing.T) {
	const messages, bytes = 123_000, 10 << 20 // of a segment, once it is in both orders
	m := &compacted{Settings: DefaultSettings(), idle: true}
	rng := rand.New(rand.NewPCG(1, 1))

	mostRuns, worstLength := 0, 0
	for length := messages; length < 200_000_000; length += messages {
		m.add(bytes, messages+rng.Uint64N(1000))
		runs := slices.DeleteFunc(slices.Clone(m.ranges), func(r Range) bool { return r.Tier == 0 })
		if len(runs) > mostRuns {
			mostRuns, worstLength = len(runs), length
		}
	}

	laterMerges := float64(m.written)/float64(m.stream) - 2 // not the segment, and not its first merge
	t.Logf("%d runs at %d messages; %.1f later merges per message", mostRuns, worstLength, laterMerges)
	if mostRuns > 9 || laterMerges >= 4 {
		t.Fail()
	}
}

func TestChooseOvertaking(t *testing.T) {
	s := DefaultSettings()
	s.FanOut = 2
	for input, want := range map[string]Task{ // the active job has the first two ranges
		"1:40 1:40 0:10 0:10":           {2, 4, 1},
		"1:40 1:40 0:10 0:11":           {},
		"1:40 1:40 1:40 1:40 0:10 0:10": {4, 6, 1},
		"1:40 1:40 0:10":                {},
	} {
		ranges := parseRanges(t, input)
		for i := range ranges {
			ranges[i].Files = []segments.FileMeta{{First: uint64(i + 1), Last: uint64(i + 1)}}
		}
		if got, _ := ChooseOvertaking(ranges, segments.Seqs{First: 1, Last: 2}, s); got != want {
			t.Errorf("%s: got %+v, want %+v", input, got, want)
		}
	}
}

// TestBounds checks that every stream ends up in large ranges, however its segments compress. A settled range must
// never be merged again.
func TestBounds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &compacted{Settings: Settings{
			FanOut: rapid.IntRange(2, 32).Draw(t, "fan-out"), RangeBytes: rapid.Int64Range(1<<20, 1<<30).Draw(t, "range bytes"),
			StoreBytes: 1 << 20, MaxStores: 4,
		}}
		m.idle = rapid.Bool().Draw(t, "idle")
		segment := rapid.Int64Range(1<<10, 1<<17).Draw(t, "segment bytes")
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		var settled []Range
		for range rapid.IntRange(1, 600).Draw(t, "segments") {
			m.add(segment+rng.Int64N(segment), 1)
			if !slices.EqualFunc(settled, m.ranges[:min(len(settled), len(m.ranges))], func(a, b Range) bool {
				return a.Bytes == b.Bytes
			}) {
				t.Fatalf("a settled range was merged: %v became %v", settled, m.ranges)
			}
			n := slices.Index(append(Settled(m.ranges, m.Settings), false), false)
			settled = slices.Clone(m.ranges[:n])
			small := map[int]int{} // by tier, since the last range of the top tier
			for _, r := range m.ranges {
				if r.Bytes > m.RangeBytes {
					t.Fatalf("a range has %d bytes", r.Bytes)
				}
				small[r.Tier]++
				if m.Top(r) {
					clear(small)
				}
				if small[r.Tier] >= m.FanOut {
					t.Fatalf("%d small ranges are in tier %d: %v", small[r.Tier], r.Tier, m.ranges)
				}
			}
		}
	})
}

// TestValidate tries each setting on both sides of its limit.
func TestValidate(t *testing.T) {
	const mostStores = segments.MaxStores - 2*MaxApart
	for _, c := range []struct {
		set            func(s *Settings, n int)
		valid, invalid int
	}{
		{func(s *Settings, n int) { s.FanOut = n }, 2, 1},
		{func(s *Settings, n int) { s.RangeBytes = int64(n) }, 1, 0},
		{func(s *Settings, n int) { s.StoreBytes = int64(n) }, 1, 0},
		{func(s *Settings, n int) { s.MaxBacklog = s.FanOut + n }, 0, -1},
		{func(s *Settings, n int) { s.MaxStores = n }, 1, 0},
		{func(s *Settings, n int) { s.MaxStores = n }, mostStores, mostStores + 1},
	} {
		s := DefaultSettings()
		c.set(&s, c.valid)
		if err := s.Validate(); err != nil {
			t.Errorf("%+v is refused: %v", s, err)
		}

		c.set(&s, c.invalid)
		if s.Validate() == nil {
			t.Errorf("%+v is accepted", s)
		}
	}
}
