package segments

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"

	"pgregory.net/rapid"
)

// TestWindowsAgainstModel reads files through windows of any size: blocks that are
// carried over, dense and sparse orders, starts in the middle of blocks.
func TestWindowsAgainstModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s := newStream(t, disk.NewMem(1).Mount())
		s.log.scanner.Window = rapid.SampledFrom([]int{1, 20_000, 100_000, 1 << 30}).Draw(rt, "window")
		s.log.SetTarget(rapid.Int64Range(1, 1_000_000).Draw(rt, "target"))
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(rt, "seed"), 1))
		partitions := rapid.IntRange(1, 40).Draw(rt, "partitions")
		skew := rapid.IntRange(1, 4).Draw(rt, "skew")
		payload := rapid.SampledFrom([]int{50, 1000, 20_000}).Draw(rt, "payload")
		for range rapid.IntRange(1, 8).Draw(rt, "entries") {
			s.entry(rapid.IntRange(1, 200).Draw(rt, "messages"), func() (string, int) {
				p := partitions
				for range skew {
					p = 1 + rng.IntN(p)
				}
				return fmt.Sprintf("p%d/x/t%d", p, rng.IntN(3)), rng.IntN(payload)
			})
			must.OK(t, s.log.CutIfFull())
		}
		s.build(t)
		for range 4 {
			after := rapid.Uint64Range(0, s.log.End()).Draw(rt, "after")
			limit := rapid.IntRange(1, 1<<20).Draw(rt, "limit")
			s.expect(t, after, limit,
				rapid.SampledFrom([]string{"**", "p1/**", "p2/x/t1", "*/x/t2", "p9/**"}).Draw(rt, "filter"))
		}
	})
}

// TestPagesAgainstModel reads a run whose indexes have many pages, with starts, stops and skips anywhere.
func TestPagesAgainstModel(t *testing.T) {
	t.Parallel()
	s := newStream(t, disk.NewMem(1).Mount())
	rng := rand.New(rand.NewPCG(1, 1))
	for range 40 {
		s.entry(300, func() (string, int) {
			return fmt.Sprintf("p%d/q%d/t%d", rng.IntN(200), rng.IntN(3), rng.IntN(9)), 2000 * rng.IntN(2)
		})
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	s.compact(t, 0, 36, s.cuts(3))
	s.log.scanner.Go = func(f func()) { go f() }
	rapid.Check(t, func(rt *rapid.T) {
		s.log.scanner.Window = rapid.SampledFrom([]int{1, 1 << 20}).Draw(rt, "window")
		f := filters(t,
			rapid.SampledFrom([]string{"**", "p1/**", "p77/q1/t3", "*/q2/**", "*/*/t0", "p3/*"}).Draw(rt, "filter"))
		at := rapid.Uint64Range(0, s.log.End()).Draw(rt, "after")
		r := s.log.NewReader(topic.NewSelection(s.table, f), at)
		defer r.Close()
		for range 5 {
			stop := min(at+rapid.Uint64Range(0, 700).Draw(rt, "length"), s.log.End())
			var got, want []uint64
			from := at
			for r.StopAt(stop); at < stop; {
				b, p, err := r.Read(nil, 50_000)
				must.OK(t, err)
				got, at = append(got, s.seqs(t, b, p.Count)...), p.Scanned
			}
			for _, m := range s.all[from:at] {
				if f.Match(s.table.Name(m.Topic())) {
					want = append(want, m.Seq())
				}
			}
			if !slices.Equal(got, want) {
				rt.Fatalf("in (%d, %d]: got %v, want %v", from, at, head(got), head(want))
			}
			at = min(at+rapid.Uint64Range(0, 3000).Draw(rt, "skip"), s.log.End())
			r.Skip(at)
		}
	})
	for at := int64(999); at <= s.time; at++ {
		s.expectSeek(t, at)
	}
}

// TestHundredThousandPartitions: one sequential write, and one partition is read
// without the others.
func TestHundredThousandPartitions(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	const partitions = 100_000
	s := newStream(t, disk.NewMem(1).Mount())
	s.log.SetTarget(1)
	rng := rand.New(rand.NewPCG(4, 4))
	for i := range partitions * 3 / 2 { // each once, half of them twice
		s.publish(fmt.Sprintf("p%d/x/t", (i*7919+rng.IntN(2))%partitions), 20)
	}
	s.log.Publish()
	must.OK(t, s.log.CutIfFull())
	s.build(t)
	r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "p77/**")), 0)
	defer r.Close()
	b, p, err := r.Read(nil, 1<<20)
	must.OK(t, err)
	if got, want := s.seqs(t, b, p.Count), s.want(filters(t, "p77/**"), 0); !slices.Equal(got, want) || len(want) == 0 {
		t.Fatalf("%v, want %v", got, want)
	}
	if r.BytesRead() > 24<<10 {
		t.Fatalf("%d bytes read for %d delivered", r.BytesRead(), len(b))
	}
	s.expect(t, 0, 1<<22, "**")
}

// TestOneBlockForOneMessage checks that a reader that resumes inside a large partition skips earlier blocks.
func TestOneBlockForOneMessage(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.log.SetTarget(1)
	s.entry(2000, func() (string, int) { return "a/b/c", 100 })
	must.OK(t, s.log.CutIfFull())
	s.build(t)
	r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "a/**")), 1990)
	defer r.Close()
	b, p, err := r.Read(nil, 1<<20)
	must.OK(t, err)
	if p.Count != 10 || r.BytesRead() > 64<<10 {
		t.Fatalf("%d messages in %d bytes, %d bytes read", p.Count, len(b), r.BytesRead())
	}
}

// TestReadStopsAtItsBudget: a reader that finds nothing comes back to its caller
// now and then, and says how far it is.
func TestReadStopsAtItsBudget(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.log.SetTarget(4 << 20)
	for range 40 {
		s.entry(10, func() (string, int) { return "a", 100_000 })
		must.OK(t, s.log.CutIfFull())
	}
	s.build(t)
	s.entry(1, func() (string, int) { return "b", 1 })
	for _, after := range []uint64{0, s.log.Manifest().End()} {
		r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "a/*/**")), after)
		reads := 0
		for at := after; at < s.log.End(); reads++ {
			_, p, err := r.Read(nil, 1)
			must.OK(t, err)
			if p.Scanned <= at || p.Count > 0 {
				t.Fatalf("from %d to %d with %d messages", at, p.Scanned, p.Count)
			}
			at = p.Scanned
		}
		r.Close()
		if reads > 10 {
			t.Fatalf("%d reads", reads)
		}
	}
}

func TestSeekTimeAgainstModel(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.log.SetTarget(3000)
	pick := picker(rand.New(rand.NewPCG(1, 2)), 100)
	for i := range 90 {
		if i%7 > 0 { // else with the time of the entry before
			s.time += int64(i % 5)
		}
		if i%17 == 16 { // a clock that was ahead is set right
			s.time -= 30
			must.OK(t, s.log.Cut())
		}
		s.entry(1+i%5, pick)
		must.OK(t, s.log.CutIfFull())
		if i%20 == 10 {
			s.build(t)
		}
	}
	for at := int64(950); at < s.time+50; at++ {
		want := uint64(0)
		for _, r := range s.all {
			if r.Time() < at {
				want = r.Seq()
			}
		}
		if got, _, err := s.log.SeekTime(at); err != nil || got != want {
			t.Fatalf("time %d: after %d (%v), want %d", at, got, err, want)
		}
	}
}
