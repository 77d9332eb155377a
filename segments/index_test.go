package segments

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sort"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/format"
	"chorale/segments/scan"
)

// TestIndexBytesOfAnAccount checks that the reader of one account reads tables and leaves, not whole pages.
func TestIndexBytesOfAnAccount(t *testing.T) {
	s := accounts(t)
	s.compact(t, 0, 8, nil)
	x := scan.Range{First: 1, Last: s.log.End(), Files: s.log.view.Load().files}
	for account := 0; account < 2000; account += 7 {
		q := scan.NewQuery(topic.NewSelection(s.table, filters(t, fmt.Sprintf("bank/accounts/%d/**", account))))
		p, err := s.log.scanner.Explain(q, scan.TrimPoints{}, x, 0, x.Last)
		if err != nil || p.IndexBytes > 3<<10 {
			t.Fatalf("account %d needs %d bytes of indexes (%v)", account, p.IndexBytes, err)
		}
	}
}

// TestCostOfSeekTime searches a row group in which all blocks overlap, and most messages have a time of their own. The
// long stream has more times than a writer sorts at once.
func TestCostOfSeekTime(t *testing.T) {
	entries := 40_000
	if testing.Short() {
		entries = 4000
	}
	s := newStream(t, disk.NewMem(1).Mount())
	rng := rand.New(rand.NewPCG(1, 1))
	for range 4 {
		for i := range entries {
			s.time += 1 + rng.Int64N(1e9)
			s.entry(1+i%8/7*2, func() (string, int) { return fmt.Sprint("t/", rng.IntN(2000)), 0 })
		}
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	s.compact(t, 0, 4, []string{"t/9"})
	for range entries / 4 {
		at := s.all[rng.IntN(len(s.all))].Time() + rng.Int64N(3) - 1
		want := uint64(sort.Search(len(s.all), func(i int) bool { return s.all[i].Time() >= at }))
		low, high, examined, err := s.log.SeekTimeBetween(at)
		if err != nil || low != want || high != want || examined > 12<<10 {
			t.Fatalf("time %d: after %d to %d (%v), want %d; examined %d bytes", at, low, high, err, want, examined)
		}
	}
}

// TestShortReadOfARowGroup checks that a reader of a few seqs decodes few blocks, and that it can still read on.
func TestShortReadOfARowGroup(t *testing.T) {
	const after, end = 9000, 9020
	s := accounts(t)
	s.compact(t, 0, 8, s.cuts(2))
	s.log.scanner.Window, s.log.scanner.Cache = 64<<10, scan.NewCache(1<<20)
	r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "**")), after)
	defer r.Close()
	var got, want []byte
	readTo := func(seq uint64) {
		r.StopAt(seq)
		for r.pos < seq {
			var err error
			got, _, err = r.Read(got, 1<<20)
			must.OK(t, err)
		}
	}
	r.EndAt(end)
	readTo(end)
	if decoded := r.BytesExamined() - r.BytesRead(); r.Loaded() != end || decoded > (end-after)*(8<<10) {
		t.Errorf("the reader has loaded up to seq %d, and decoded %d bytes", r.Loaded(), decoded)
	}
	readTo(s.log.End())
	for _, record := range s.all[after:] {
		want = message.AppendPadded(want, record)
	}
	if !bytes.Equal(got, want) {
		t.Error("the messages differ")
	}
}

// TestRequestsOfAnAccount reads an account that is in four row groups. In either order, the directory and each index
// take one request.
func TestRequestsOfAnAccount(t *testing.T) {
	testRequestsOfAnAccount(t, scan.Cheaper, 3+1)
	testRequestsOfAnAccount(t, scan.RowGroups, 3+4)
}

func testRequestsOfAnAccount(t *testing.T, order scan.Order, want int) {
	inCold(t, 0, 64<<20, func(t *testing.T, s coldStream) {
		s.log.scanner.Order = order
		s.gatherBytes = 1 // so that the merge writes a projection
		const groups, topics = 4, 3 * format.PageBlocks
		for range groups {
			for i := range topics {
				s.publish(fmt.Sprint("t/", i), format.SeparateBytes)
			}

			// The reader would fetch a small gap between two row groups, so this message doesn't compress.
			s.publishPayload("z", randomBytes(100<<10))
			s.log.Publish()
			must.OK(t, s.log.Cut())
		}
		s.build(t)
		s.compact(t, 0, groups, nil)
		s.evict(t, s.log.Manifest().Files[0])
		s.store.reset()
		s.expect(t, 0, 64<<10, "t/5")
		if s.store.requests != want {
			t.Errorf("%d requests, want %d: the directory, topics, the block index, and each block", s.store.requests, want)
		}
	})
}
