package segments

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/format"
	"chorale/segments/scan"

	"pgregory.net/rapid"
)

// accounts returns eight segments in which all accounts are active. Each account has as many bytes in them as one of
// 100,000 accounts has in segments of the default size.
func accounts(t *testing.T) *stream {
	s := newStream(t, disk.NewMem(1).Mount())
	s.gatherBytes = 1 // their merge writes a projection, as a second merge of full segments would
	rng := rand.New(rand.NewPCG(1, 1))
	for range 8 {
		s.entry(2400, func() (string, int) {
			kind := "trade"
			if percent := rng.IntN(100); percent == 0 {
				kind = "alert"
			} else if percent < 10 {
				kind = "limit"
			}
			return fmt.Sprintf("bank/accounts/%d/%s", rng.IntN(2000), kind), 90
		})
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	return s
}

// amplification returns the bytes that readers of these filters decode for each byte that they want, and the blocks
// that each of them reads.
func (s *stream) amplification(t *testing.T, list ...string) (ratio, blocks float64) {
	var decoded, wanted float64
	for _, f := range list {
		r := s.log.NewReader(topic.NewSelection(s.table, filters(t, f)), 0)
		for _, x := range s.log.Manifest().Ranges() {
			chosen, _, err := r.choose(s.log.view.Load(), x.First)
			must.OK(t, err)
			p, err := s.log.scanner.Explain(r.q, scan.TrimPoints{}, chosen, x.First-1, x.Last)
			must.OK(t, err)
			decoded += float64(p.Decoded)
			wanted += float64(p.Bytes.Estimate)
			blocks += float64(p.Blocks)
		}
		r.Close()
	}
	return decoded / wanted, blocks / float64(len(list))
}

// TestCostOfAnAccount counts what the reader of one account decodes, before and after a merge.
func TestCostOfAnAccount(t *testing.T) {
	s := accounts(t)
	var crowd []string
	for i := range 50 {
		crowd = append(crowd, fmt.Sprintf("bank/accounts/%d/**", 40*i))
	}
	if ratio, _ := s.amplification(t, crowd...); ratio < 20 {
		t.Fatalf("the stream isn't interleaved: an account decodes %.1f times what it wants from segments", ratio)
	}

	s.log.sortBytes = 256 << 10 // the merge must sort the projection in several parts, without splitting a topic
	s.compact(t, 0, 8, s.cuts(2))
	if ratio, blocks := s.amplification(t, crowd...); ratio > 3 || blocks > 1.3 {
		t.Errorf("an account decodes %.1f times what it wants, in %.1f blocks", ratio, blocks)
	}
}

// TestCostOfAKind checks the advice to put the kind before the ID: its reader then decodes little else, whatever share
// of the messages it has.
func TestCostOfAKind(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	rng := rand.New(rand.NewPCG(1, 1))
	s.gatherBytes = 1
	percents := []int{1, 4, 15, 80}
	var kinds []int // each is named after its share
	for _, percent := range percents {
		for range percent {
			kinds = append(kinds, percent)
		}
	}

	for range 8 {
		s.entry(4800, func() (string, int) {
			return fmt.Sprintf("bank/%d/%d", kinds[rng.IntN(len(kinds))], rng.IntN(2000)), 90
		})
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	s.compact(t, 0, 8, s.cuts(2))

	for _, percent := range percents {
		if ratio, _ := s.amplification(t, fmt.Sprintf("bank/%d/*", percent)); ratio > 1.3 {
			t.Errorf("the reader of a kind with %d %% decodes %.1f times what it wants", percent, ratio)
		}
	}
}

// oneRowGroup returns a segment of 16 MiB, with 2,000 accounts that have ten topics each.
func oneRowGroup(t *testing.T) *stream {
	rng := rand.New(rand.NewPCG(1, 1))
	return segmentsOf(t, disk.NewMem(1).Mount(), 1, 32<<10, func(int) string {
		return fmt.Sprintf("bank/%d/%d", rng.IntN(2000), rng.IntN(10))
	})
}

// TestRowGroupBeyondTheBudget reads a row group that is several times as large as the memory for all windows.
func TestRowGroupBeyondTheBudget(t *testing.T) {
	const budget = 1 << 20
	s := oneRowGroup(t)
	s.log.scanner.Window, s.log.scanner.Budget = 16<<10, scan.NewBudget(budget)
	r := s.slowReader(t, "**")
	for r.at < s.log.End() {
		r.step(t)
		if used := s.log.Stats().WindowBytes; used > 3*budget/2 {
			t.Fatalf("the window has %d bytes", used)
		}
	}
	r.finish(t, "**", 0)
}

// TestWindowIsASlice reads quiet topics beside one whose only block spans the row group. A window must have one slice.
func TestWindowIsASlice(t *testing.T) {
	const records, recordBytes = 8000, 512
	s := segmentsOf(t, disk.NewMem(1).Mount(), 1, records, func(n int) string {
		switch {
		case n == 0 || n == records-1:
			return "a"
		case n%100 == 1:
			return "b" // too busy to share a block with a
		}
		return fmt.Sprint("c/", n%2000)
	})
	s.log.scanner.Window = 64 << 10

	r := s.slowReader(t, "**")
	r.step(t)
	must.Equal(t, r.Loaded(), records/format.RowGroupSlices)
	r.finish(t, "**", 0)
	if r.BytesExamined() > records*recordBytes*105/100 {
		t.Errorf("examined %d bytes for %d", r.BytesExamined(), records*recordBytes)
	}
}

// TestEveryLayout checks that order and content depend neither on how merges gather and sort their inputs, nor on how
// readers divide a row group. Topics and sizes change between segments, so that estimates are wrong.
func TestEveryLayout(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s := newStream(t, disk.NewMem(1).Mount())
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(rt, "seed"), 1))
		s.gatherBytes, s.log.sortBytes = 1<<(14+rng.IntN(10)), 1<<(10+rng.IntN(12))
		s.log.scanner.Window, s.log.scanner.Budget = 1<<(11+rng.IntN(8)), scan.NewBudget(1<<(14+rng.IntN(10)))
		const segments = 6
		for range segments {
			topics, payload := 1<<rng.IntN(8), 1<<rng.IntN(13)
			s.entry(1+rng.IntN(200), func() (string, int) {
				if rng.IntN(10) == 0 {
					return fmt.Sprintf("a/%d/rare", rng.IntN(topics)), 0
				}
				return fmt.Sprintf("a/%d/x", rng.IntN(topics)), rng.IntN(payload)
			})
			must.OK(t, s.log.Cut())
		}
		s.build(t)
		for ranges := segments; ranges > 1; ranges = len(s.log.Manifest().Ranges()) {
			expired := s.all[rng.IntN(len(s.all))]
			s.trims[expired.Topic()] = max(s.trims[expired.Topic()], expired.Seq())
			from := rng.IntN(ranges - 1)
			s.compact(t, from, from+2+rng.IntN(ranges-from-1), s.cuts(1+rng.IntN(3)))
			for _, f := range []string{"**", "a/0/**", "a/*/rare"} {
				s.expect(t, rng.Uint64N(s.log.End()), 64<<10, f)
			}
		}
		s.examineFiles(t)
	})
}

// TestWindowOverflows has blocks that span a slice, although nearly all their bytes are at its start.
func TestWindowOverflows(t *testing.T) {
	const topics, budget = 400, 512 << 10
	s, n := newStream(t, disk.NewMem(1).Mount()), 0
	s.entry(topics, func() (string, int) { n++; return fmt.Sprint("t/", n%topics), 5000 })
	s.entry(40*topics, func() (string, int) { n++; return fmt.Sprint("t/", n%topics), 0 })
	must.OK(t, s.log.Cut())
	s.build(t)
	s.log.scanner.Window, s.log.scanner.Budget = 64<<10, scan.NewBudget(budget)
	r := s.slowReader(t, "**")
	r.step(t)
	if used := s.log.Stats().WindowBytes; used > 3*budget {
		t.Errorf("the window has %d bytes", used)
	}
	r.finish(t, "**", 0)
}

// TestQuietStoreBesideABusyOne has a store whose only page of blocks spans the run. That must not make a reader load
// the whole block index of the other store, which can take gigabytes.
func TestQuietStoreBesideABusyOne(t *testing.T) {
	if testing.Short() {
		t.Skip("writes 20 MB")
	}
	const segments = 10
	s, n := newStream(t, disk.NewMem(1).Mount()), 0
	s.gatherBytes = 1
	for range segments {
		s.publish("a", 0)
		s.entry(format.PageBlocks, func() (string, int) { n++; return fmt.Sprint("b/", n), format.SeparateBytes })
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	s.compact(t, 0, segments, []string{"b"})
	examined := func(filter string) int64 {
		r := s.slowReader(t, filter)
		r.StopAt(2)
		_, _, err := r.Read(nil, 1<<20)
		must.OK(t, err)
		return r.BytesExamined()
	}
	if both, busy := examined("**"), examined("b/**"); both > busy+8<<10 {
		t.Errorf("the first messages cost %d bytes, but %d without the quiet store", both, busy)
	}
}

// TestHugeAmongSmall reads a row group that has messages larger than a chunk of a window, and than the whole budget.
func TestHugeAmongSmall(t *testing.T) {
	if testing.Short() {
		t.Skip("writes 20 MB")
	}
	s, n := newStream(t, disk.NewMem(1).Mount()), 0
	for _, payload := range []int{1 << 20, message.MaxPayloadBytes, 1<<20 - 64} {
		s.publish("t/5", payload)
		s.entry(100, func() (string, int) { n++; return fmt.Sprint("t/", n%10), 10 })
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	s.compact(t, 0, 3, nil)
	for _, budget := range []int64{DefaultWindowBytes, 512 << 10} {
		s.log.scanner.Window, s.log.scanner.Budget = 16<<10, scan.NewBudget(budget)
		r := s.slowReader(t, "**")
		for r.at < s.log.End() { // r.step has a lower limit for windows
			b, p, err := r.Read(nil, 1000)
			must.OK(t, err)
			r.seqs, r.at = append(r.seqs, s.seqs(t, b, p.Count)...), p.Scanned
		}
		r.finish(t, "**", 0)
	}
}

// TestUnfinishedWindowCounts checks that a reader that gives up early has been charged for what it has decoded.
func TestUnfinishedWindowCounts(t *testing.T) {
	s := oneRowGroup(t)
	s.log.scanner.Window = 16 << 10
	r := s.slowReader(t, "**")
	_, err := r.Reader.step(new(scan.Output))
	must.OK(t, err)
	for r.Loaded() == 0 {
		before := r.BytesExamined()
		decoded, err := r.Reader.step(new(scan.Output))
		must.OK(t, err)
		if counted := r.BytesExamined() - before; counted < decoded/2 {
			t.Fatalf("a step has decoded %d bytes and counted %d", decoded, counted)
		}
	}
}

// TestFewWantedInLittleMemory reads a tenth of the messages in each block. They fit into the budget, although the
// slice doesn't. So the reader must not decode the slice again and again.
func TestFewWantedInLittleMemory(t *testing.T) {
	const filter = "bank/*/3"
	s := oneRowGroup(t)
	examined := func(budget int64) int64 {
		s.log.scanner.Window, s.log.scanner.Budget = 16<<10, scan.NewBudget(budget)
		r := s.slowReader(t, filter)
		r.finish(t, filter, 0)
		return r.BytesExamined()
	}
	if ample, tight := examined(1<<30), examined(1<<20); tight > 5*ample/2 {
		t.Errorf("examined %d bytes, and %d with enough memory", tight, ample)
	}
}

// TestReadEndsWithItsWindow checks that a caller can pause between two windows, and that a lost window counts again.
func TestReadEndsWithItsWindow(t *testing.T) {
	s := oneRowGroup(t)
	s.log.scanner.Window, s.log.scanner.Budget = 16<<10, scan.NewBudget(1<<20)
	for _, loses := range []bool{false, true} {
		r := s.slowReader(t, "**")
		r.step(t)
		loaded, examined := r.Loaded(), r.BytesExamined()
		if loses {
			s.log.DetachReaders()
		}

		_, p, err := r.Read(nil, 64<<20)
		must.OK(t, err)
		if p.Scanned != loaded || (r.BytesExamined() > examined) != loses {
			t.Errorf("loses=%t: read up to %d of %d, and examined %d bytes after %d",
				loses, p.Scanned, loaded, r.BytesExamined(), examined)
		}
		r.Close()
	}
}
