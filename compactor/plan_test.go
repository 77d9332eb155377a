package compactor

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chorale/segments"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"
)

// TestPlan runs testdata/plan:
//
//	plan fan-out=N [range-bytes=N store-bytes=N max-stores=N keep-bytes=N keep-age=N local-bytes=N segment-bytes=N]
//	     [free-bytes=N rewrite-bytes=N rewrote-last]
//
// The input lists ranges, oldest first, as tier:bytes:messages:span:quiet. The bytes are 10 by default, the messages
// equal the bytes, and the rest is 0. A range can have marks before it:
//
//	<  the clock went back before it     *  it is an input of the active job
//	?  a file is missing                 ~  a member is copying it
//	^  it is uploaded                    >  the rest of it expires soon
//	!  its merge has just failed         #  its rewrite has just failed
//	x  all its messages have expired     %  30 % of them have
//	/  it has three stores, which a rewrite would shrink from 10, 50 and 40 % of the range to 5, 20 and 15 %
func TestPlan(t *testing.T) {
	datadriven.RunTest(t, "testdata/plan", func(t *testing.T, d *datadriven.TestData) string {
		s := stateOf(parseRanges(t, d.Input), DefaultSettings())
		s.StoreBytes = 100
		d.MaybeScanArgs(t, "fan-out", &s.FanOut)
		for name, value := range map[string]*int64{
			"range-bytes": &s.RangeBytes, "store-bytes": &s.StoreBytes, "keep-bytes": &s.KeepBytes, "keep-age": &s.KeepAge,
			"local-bytes": &s.LocalBytes, "segment-bytes": &s.SegmentBytes, "free-bytes": &s.FreeBytes,
			"rewrite-bytes": &s.RewriteBytes,
		} {
			d.MaybeScanArgs(t, name, value)
		}
		d.MaybeScanArgs(t, "max-stores", &s.MaxStores)
		s.RewroteLast = d.HasArg("rewrote-last")
		if slices.ContainsFunc(s.Ranges, func(r Range) bool { return r.Active }) {
			s.ActiveJobs = 1
		}
		return describe(Plan(s))
	})
}

// stateOf returns a state without retention and with plenty of space.
func stateOf(ranges []Range, s Settings) State {
	return State{Settings: s, Ranges: ranges, FreeBytes: math.MaxInt64, RewriteBytes: math.MaxInt64}
}

// nextDue returns the next job if a merge is due.
func nextDue(m segments.Manifest, s Settings) (Task, bool) {
	d := Plan(stateOf(Ranges(m), s))
	return d.Next, d.Backlog > 0
}

// describe counts the ranges from 1.
func describe(d Decision) string {
	text := "nothing"
	if task := d.Next; task.Len() == 1 {
		text = fmt.Sprintf("rewrite range %d", task.To)
		for _, store := range task.Only {
			text += fmt.Sprint(", store ", store[0])
		}
	} else if task.Len() > 1 {
		text = fmt.Sprintf("merge ranges %d to %d into %d stores", task.From+1, task.To, task.Stores)
	}
	text += fmt.Sprint("; backlog ", d.Backlog)

	var settled []int
	for i, ok := range d.Settled {
		if ok {
			settled = append(settled, i+1)
		}
	}
	if settled != nil {
		text += fmt.Sprint("; settled ", settled)
	}
	for _, reason := range []string{d.Pressure.WaitReason, d.RewriteWaitReason} {
		if reason != "" {
			text += "\n" + reason
		}
	}
	return text + "\n"
}

func parseRanges(t *testing.T, input string) (ranges []Range) {
	now := int64(1000)
	for _, word := range strings.Fields(input) {
		numbers := []int64{0, 10, 0, 0, 0}
		for j, f := range strings.Split(strings.TrimLeft(word, "<*?~^!#x%/>"), ":") {
			n, err := strconv.ParseInt(f, 10, 64)
			if err != nil {
				t.Fatalf("%q: %v", word, err)
			}
			numbers[j] = n
		}

		has := func(mark string) bool { return strings.Contains(word, mark) }
		if has("<") {
			now--
		}
		r := Range{
			Tier: int(numbers[0]), Bytes: numbers[1], Messages: uint64(cmp.Or(numbers[2], numbers[1])),
			FirstTime: now, LastTime: now + numbers[3], QuietBytes: numbers[4],
			Active: has("*"), Missing: has("?"), BeingCopied: has("~"), Uploaded: has("^"), ExpiresSoon: has(">"),
		}
		if has("!") {
			r.MergeFailure = errors.New("the disk is broken")
		}
		if has("#") {
			r.RewriteFailure = errors.New("the disk is broken")
		}

		store := func(n byte, percent, leftPercent int64) AffectedStore {
			return AffectedStore{segments.Hash{n}, r.Bytes * percent / 100, r.Bytes * leftPercent / 100}
		}
		switch {
		case has("x"):
			r.SetAffected([]AffectedStore{store(1, 100, 0)})
		case has("%"):
			r.SetAffected([]AffectedStore{store(1, 100, 70)})
		case has("/"):
			r.SetAffected([]AffectedStore{store(1, 10, 5), store(2, 50, 20), store(3, 40, 15)})
		}

		ranges = append(ranges, r)
		now = r.LastTime
	}
	return ranges
}

func TestReclaimable(t *testing.T) {
	for _, c := range []struct {
		name, ranges            string
		freeBytes, rewriteBytes int64
		wantBytes               int64
		wantWait                bool
	}{
		{name: "only what is worth it", ranges: "x2:100 %2:100 2:1000", freeBytes: 999, rewriteBytes: 999, wantBytes: 100},
		{name: "all on a full disk", ranges: "x2:100 %2:100 2:1000", rewriteBytes: 1, wantBytes: 130},
		{name: "each store makes room for the next", ranges: "/2:1000", rewriteBytes: 160, wantBytes: 600},
		{name: "the gain is too small for that", ranges: "/2:1000", rewriteBytes: 60, wantBytes: 50, wantWait: true},
		{name: "nothing fits", ranges: "%2:100", rewriteBytes: 70, wantWait: true},
	} {
		s := State{Ranges: parseRanges(t, c.ranges), FreeBytes: c.freeBytes, RewriteBytes: c.rewriteBytes}
		s.StoreBytes = 1
		if freed, reason := Reclaimable(s, nil); freed != c.wantBytes || (reason != "") != c.wantWait {
			t.Errorf("%s: %d bytes are freed, and the reason is %q", c.name, freed, reason)
		}
	}
}

func TestPublishRate(t *testing.T) {
	for _, c := range []struct {
		segments, runs int
		want           Pressure
	}{
		{segments: 23, want: Pressure{Segments: 16}},
		{segments: 24, want: Pressure{Segments: 24, Urgent: true}},
		{segments: 32, want: Pressure{Segments: 32, Urgent: true, PublishRate: 32 * mib}},
		{segments: 48, want: Pressure{Segments: 48, Urgent: true, PublishRate: 8 * mib}},
		{segments: 56, want: Pressure{Segments: 56, Urgent: true, PublishRate: 4 * mib}},
		{segments: 1023, want: Pressure{Segments: 1016, Urgent: true, PublishRate: 4 * mib}},
		{segments: 1024, want: Pressure{Segments: 1024, Urgent: true, PublishRate: 4 * mib, Stalled: true}},
		{runs: 100, segments: 8, want: Pressure{Segments: 8, Urgent: true}},
	} {
		ranges := parseRanges(t, strings.Repeat("1 ", c.runs)+strings.Repeat("0 ", c.segments))
		got := Plan(stateOf(ranges, DefaultSettings())).Pressure
		got.Busy, got.Ranges, got.ExtraRanges = false, 0, 0
		if got != c.want {
			t.Errorf("%d runs and %d segments: got %+v, want %+v", c.runs, c.segments, got, c.want)
		}
	}
}

func TestBusyAndExtraRanges(t *testing.T) {
	const eight, plenty = "0 0 0 0 0 0 0 0", 1 << 40
	for _, c := range []struct {
		name, ranges string
		freeBytes    int64
		busy         bool
		extra        int
	}{
		{"nothing to do", "2:1000 1 1 0 0", plenty, false, 0},
		{"one merge", "2:1000 " + eight, plenty, false, 7},
		{"two merges", eight + " " + eight, plenty, true, 14},
		{"only the active job", "2:1000 *1 *1 *1 0", plenty, false, 2},
		{"it has taken the free space", "2:1000 *1 *1 *1 0", 0, false, 2},
		{"an optional merge waits for it", "*2:900 *2:900 *2:900 ^2:900 1 1 1", plenty, true, 4},
		{"a blocked merge doesn't count", "*2:900 *2:900 *2:900 ^2:900 1 ?1 1", plenty, false, 2},
		{"nor does one without space", eight + " " + eight, 10, false, 0},
	} {
		s := stateOf(parseRanges(t, c.ranges), DefaultSettings())
		s.FreeBytes = c.freeBytes
		if strings.Contains(c.ranges, "*") {
			s.ActiveJobs = 1
		}
		if got := Plan(s).Pressure; got.Busy != c.busy || got.ExtraRanges != c.extra || got.Ranges != len(s.Ranges) {
			t.Errorf("%s: got %+v", c.name, got)
		}
	}
}

// TestBounds checks that every stream ends up in large ranges, whatever the settings, and however its segments
// compress. A settled range must never be merged again.
func TestBounds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := stateOf(nil, Settings{
			FanOut: rapid.IntRange(2, 32).Draw(t, "fan-out"), RangeBytes: rapid.Int64Range(1<<20, 1<<26).Draw(t, "range bytes"),
			StoreBytes: 1 << 20, MaxStores: 4,
		})
		idle := rapid.Bool().Draw(t, "idle")
		segment := rapid.Int64Range(1<<10, 1<<17).Draw(t, "segment bytes")
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))

		settled := 0
		for range rapid.IntRange(1, 600).Draw(t, "segments") {
			s.Ranges = append(s.Ranges, Range{Bytes: segment + rng.Int64N(segment), Messages: 100 + rng.Uint64N(100)})
			d := Plan(s)
			for ; d.Backlog > 0 || (idle && d.Next.Len() > 0); d = Plan(s) {
				inputs := sizeOf(s.Ranges[d.Next.From:d.Next.To])
				if d.Next.From < settled || inputs.ranges < 2 || inputs.bytes > s.RangeBytes {
					t.Fatalf("%+v of %v, of which %d are settled", d.Next, s.Ranges, settled)
				}
				s.Ranges = slices.Replace(s.Ranges, d.Next.From, d.Next.To,
					Range{Tier: 1, Bytes: inputs.bytes, Messages: inputs.messages})
			}

			settled = slices.Index(append(d.Settled, false), false)
			for _, r := range s.Ranges[:settled] {
				if r.Bytes < s.RangeBytes/2 {
					t.Fatalf("a settled range has only %d bytes", r.Bytes)
				}
			}
			if open := len(s.Ranges) - settled; open > 6*s.FanOut+8 {
				t.Fatalf("%d ranges aren't settled: %v", open, s.Ranges)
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
