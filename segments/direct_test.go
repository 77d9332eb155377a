package segments

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/scan"
)

const bankAccounts = 1000

// bank returns a history of interleaved accounts with direct reads: a run with a projection, one without, and two
// segments.
func bank(t *testing.T, fsys disk.FS) *stream {
	rng := rand.New(rand.NewPCG(1, 1))
	s := incompressibleSegments(t, fsys, 14, 1500, func() string { return fmt.Sprint("bank/", rng.IntN(bankAccounts)) })
	s.gatherBytes = 1
	s.compact(t, 0, 8, s.cuts(2))
	s.gatherBytes = 4 * 1500 * 512
	s.compact(t, 1, 5, nil)
	s.log.scanner.Direct = scan.DirectBytes
	return s
}

func (s *stream) warmIndexes(w *IndexWarmer) { w.Warm(s.log.End(), func() error { return nil }) }

// TestDirectReadNeedsNoMoreDiskReads compares it with scans, for one cold reader and for a crowd.
func TestDirectReadNeedsNoMoreDiskReads(t *testing.T) {
	d := newColdDisk()
	s := bank(t, d)
	goroutines := 0
	s.log.scanner.Go = func(work func()) { goroutines++; work() }

	for _, after := range []uint64{0, s.log.End() / 2, s.log.End() * 9 / 10} {
		for _, clients := range []int{1, 20, 200} {
			diskReads := func(direct int) int64 {
				s.log.scanner.Direct, goroutines = direct, 0
				s.log.ClearCache()
				d.forget()
				for i := range clients {
					must.Get(s.read(t, filters(t, fmt.Sprint("bank/", i*37%bankAccounts)), after, 1<<20))
				}
				return d.reads
			}
			if scans, direct := diskReads(0), diskReads(scan.DirectBytes); direct > scans || goroutines > 0 {
				t.Errorf("%d clients after seq %d need %d disk reads and %d goroutines, but only %d reads with scans",
					clients, after, direct, goroutines, scans)
			}
		}
	}
}

// someAccounts returns the filters of n accounts from all over the bank.
func someAccounts(n int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprint("bank/", i*37%bankAccounts))
	}
	return list
}

// TestDirectReadOfManyAccounts goes beyond one window, and beyond what needs no budget. The disk must still work on
// all ranges from the start.
func TestDirectReadOfManyAccounts(t *testing.T) {
	d := newColdDisk()
	s := bank(t, d)
	s.log.scanner.Go = func(work func()) { t.Error("the reader has opened a range in the background"); work() }

	for _, n := range []int{10, 30, 60, 120} {
		s.log.ClearCache()
		d.forget()
		f := filters(t, someAccounts(n)...)
		r := s.log.NewReader(topic.NewSelection(s.table, f), 0)
		var seqs []uint64
		var atFirstMessage int64
		for scanned := uint64(0); scanned < s.log.End(); {
			records, p, err := r.Read(nil, 16<<10)
			must.OK(t, err)
			seqs, scanned = append(seqs, s.seqs(t, records, p.Count)...), p.Scanned
			atFirstMessage = cmp.Or(atFirstMessage, d.reads)

			used, _ := s.log.scanner.Budget.Stats()
			if used == 0 && r.Bytes() > 3*scan.DirectBytes {
				t.Fatalf("%d accounts take %d bytes outside the budget", n, r.Bytes())
			}
		}
		r.Close()

		must.Equal(t, seqs, s.want(f, 0))
		must.Equal(t, d.reads, atFirstMessage)
		must.Equal(t, r.large, false)
	}
}

// TestDirectReadTakesFewerRanges gives a reader more ranges than one direct read may have.
func TestDirectReadTakesFewerRanges(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	s := incompressibleSegments(t, disk.NewMem(1).Mount(), 40, 50, func() string { return fmt.Sprint("a/", rng.IntN(5)) })
	s.log.scanner.Direct = 4 << 10

	r := s.slowReader(t, "a/1")
	r.finish(t, "a/1", 0)
	must.Equal(t, r.large, false)
}

// TestLargeReaderIsNotDirect checks that a reader which wants too much gets all its messages, and pays only for its
// scans.
func TestLargeReaderIsNotDirect(t *testing.T) {
	s := bank(t, disk.NewMem(1).Mount())
	examined := func(direct int) int64 {
		s.log.scanner.Direct = direct
		s.expect(t, 0, 1<<20, "bank/*")
		r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "bank/*")), 0)
		defer r.Close()
		_, _, err := r.Read(nil, 1)
		must.OK(t, err)
		return r.BytesExamined()
	}
	must.Equal(t, examined(scan.DirectBytes), examined(0))
}

// TestOnlyHotBlocksAreCached reads an account three times.
func TestOnlyHotBlocksAreCached(t *testing.T) {
	s := bank(t, disk.NewMem(1).Mount())
	s.warmIndexes(s.log.NewIndexWarmer())
	var grown, read []bool
	for range 3 {
		before := s.log.Stats().CacheBytes
		r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "bank/7")), 0)
		records, p, err := r.Read(nil, 1<<20)
		must.OK(t, err)
		must.Equal(t, s.seqs(t, records, p.Count), s.want(filters(t, "bank/7"), 0))
		grown, read = append(grown, s.log.Stats().CacheBytes > before), append(read, r.BytesRead() > 0)
		r.Close()
	}
	must.Equal(t, grown, []bool{false, true, false})
	must.Equal(t, read, []bool{true, true, false})

	s.log.ClearCache() // as an erasure does
	must.Equal(t, s.log.Stats().CacheBytes, 0)
}

// ReadIfCached implements disk.Impatient.
func (f coldFile) ReadIfCached(b []byte, off int64) bool {
	_, err := f.File.ReadAt(b, off)
	return err == nil && !f.disk.busy
}

// TestImpatientReader checks that it neither waits for the disk, nor takes a cold file for a damaged one.
func TestImpatientReader(t *testing.T) {
	d := newColdDisk()
	s := bank(t, d)
	s.warmIndexes(s.log.NewIndexWarmer())
	d.busy = true

	last := slices.Max(s.want(filters(t, "bank/7"), 0))
	read := func(filter string, after uint64) (int, error) {
		r := s.log.NewReader(topic.NewSelection(s.table, filters(t, filter)), after)
		defer r.Close()
		r.SetOwner(Owner{Impatient: true})
		_, p, err := r.Read(nil, 1<<20)
		return p.Count, err
	}

	_, err := read("bank/7", last-1)
	must.Fail(t, err, ErrMustWait)
	_, err = read("bank/*", 0)
	must.Fail(t, err, ErrMustWait)
	must.Equal(t, len(s.warns), 0)

	d.busy = false
	must.Equal(t, must.Get(read("bank/7", last-1)), 1)
}

// TestImpatientReaderSearchesLittleMemory covers a tip that is shorter than the memtables, which have no index.
func TestImpatientReaderSearchesLittleMemory(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.entry(3000, func() (string, int) { return "busy", 1000 })
	s.entry(1, func() (string, int) { return "quiet", 10 })

	read := func(after uint64) (found int, examined int64, err error) {
		r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "quiet")), after)
		defer r.Close()
		r.SetOwner(Owner{Impatient: true})
		_, p, err := r.Read(nil, 1<<20)
		return p.Count, r.BytesExamined(), err
	}

	_, examined, err := read(0)
	must.Fail(t, err, ErrMustWait)
	if examined > 2<<20 {
		t.Errorf("it has examined %d bytes before giving up", examined)
	}

	found, _, err := read(2900)
	must.OK(t, err)
	must.Equal(t, found, 1)
}

// TestWarmIndexes follows the cache through a start, a merge and an erasure.
func TestWarmIndexes(t *testing.T) {
	s := bank(t, disk.NewMem(1).Mount())
	w := s.log.NewIndexWarmer()
	expectWarm := func() {
		t.Helper()
		s.warmIndexes(w)
		cached := s.log.Stats().CacheBytes
		for account := 0; account < bankAccounts; account += 100 {
			sel := topic.NewSelection(s.table, filters(t, fmt.Sprint("bank/", account)))
			must.OK(t, s.log.Explain(sel, TrimPoints{}, 0, s.log.End(), func(p Plan) error {
				must.Equal(t, p.Cached, p.IndexBytes)
				return nil
			}))
		}
		must.Equal(t, s.log.Stats().CacheBytes, cached)
	}
	s.log.ClearCache()
	expectWarm()

	s.compact(t, 0, 4, nil)
	expectWarm()
	afterMerge, changed := s.log.Stats().CacheBytes, s.log.Changed()

	s.log.ClearCache()
	<-changed
	expectWarm()
	must.Equal(t, s.log.Stats().CacheBytes, afterMerge) // so nothing of the merge's inputs had remained
}

// TestWarmIndexesLeaveRoom gives the cache less memory than the indexes need.
func TestWarmIndexesLeaveRoom(t *testing.T) {
	s := bank(t, disk.NewMem(1).Mount())
	s.log.ClearCache()
	s.warmIndexes(s.log.NewIndexWarmer())
	all := s.log.Stats().CacheBytes

	s.log.scanner.Cache = scan.NewCache(all)
	s.warmIndexes(s.log.NewIndexWarmer())
	if some := s.log.Stats().CacheBytes; some == 0 || some > all*6/10 {
		t.Errorf("%d of the cache's %d bytes are used", some, all)
	}
}
