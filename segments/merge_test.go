package segments

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// handles counts the files that are open.
type handles struct {
	disk.FS
	open, most int
}

type handle struct {
	disk.File
	h *handles
}

func (h *handles) count(f disk.File, err error) (disk.File, error) {
	if err != nil {
		return nil, err
	}
	h.open++
	h.most = max(h.most, h.open)
	return handle{f, h}, nil
}

func (h *handles) Create(name string) (disk.File, error) { return h.count(h.FS.Create(name)) }
func (h *handles) Open(name string) (disk.File, error)   { return h.count(h.FS.Open(name)) }

func (f handle) Close() error {
	f.h.open--
	return f.File.Close()
}

// TestThousandsOfStores: a merge needs two open files at a time, however many it reads and writes.
func TestThousandsOfStores(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	h := &handles{FS: disk.NewMem(1).Mount()}
	s := newStream(t, h)
	s.log.SetTarget(1)
	n := 0
	for range 4 {
		s.entry(1500, func() (string, int) { n++; return fmt.Sprintf("a/t%d", n%2000), 40 })
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	h.most = 0
	if e := s.compact(t, 0, 4, s.cuts(2000)); len(e.Add) != 2000 || h.most != 2 || h.open != 0 {
		t.Fatalf("%d stores, at most %d files open, in the end %d", len(e.Add), h.most, h.open)
	}
}

// TestMergeCopiesBlocks checks that a merge copies blocks unchanged, compressed or not, if their topics stay
// together.
func TestMergeCopiesBlocks(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.log.SetTarget(1)
	s.gatherBytes = 1 << 20 // the segments are gathered, but too large to be joined
	rng := rand.New(rand.NewPCG(1, 1))
	for range 3 {
		s.entry(300, func() (string, int) {
			s.fill = byte(rng.Uint32())
			return fmt.Sprintf("p%d/x", rng.IntN(9)), rng.IntN(2000)
		})
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	blocks := func() (n int64) {
		for _, f := range s.log.view.Load().files {
			n += f.Footer.Blocks
		}
		return n
	}
	before := blocks()
	s.compact(t, 0, 3, s.cuts(1))
	if after := blocks() - int64(s.projectionBytes(t)); after != before {
		t.Fatalf("%d bytes of blocks became %d", before, after)
	}
	s.expect(t, 0, 1000, "p3/**")
}

// TestDamagedInput: a merge writes nothing from a damaged file, and the file counts as missing.
func TestDamagedInput(t *testing.T) {
	for _, fault := range []string{"flip bit 12345", "fail EIO"} {
		m := disk.NewMem(1)
		s := segmented(t, m.Mount(), 3, 900, 300, 1)
		ranges := s.log.Manifest().Ranges()
		must.OK(t, m.Fault("on read "+ranges[1].Files[0].Name()+" "+fault))
		_, err := s.buildRun(s.log, ranges, s.cuts(3))
		if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), ranges[1].Files[0].Name()) ||
			len(s.log.Missing()) != 1 {
			t.Fatalf("%s: %v, %d files are missing", fault, err, len(s.log.Missing()))
		}
	}
}

func TestPaceEndsAMerge(t *testing.T) {
	s := segmented(t, disk.NewMem(1).Mount(), 2, 90, 300, 1)
	_, err := s.log.Merge(MergeOptions{
		Inputs:    s.log.Manifest().Files,
		TrimPoint: func(uint32, string) uint64 { return 0 },
		Pace:      func(int64) error { return io.ErrClosedPipe },
	})
	if !errors.Is(err, io.ErrClosedPipe) {
		t.Fatal(err)
	}
	must.OK(t, s.log.DeleteUnneeded())
	if st := s.log.Stats(); st.Orphans > 0 {
		t.Fatalf("%+v", st)
	}
}

// TestRestartedMergeIsPaced interrupts a merge at each of its reads. After a restart, the merge reads the inputs of its
// finished stores again to recognize them, so the rate limit must count at least the bytes of an undisturbed merge.
func TestRestartedMergeIsPaced(t *testing.T) {
	// merge gives up after a number of reads, unless that is negative.
	merge := func(s *stream, reads int) (paced int64, err error) {
		_, err = s.log.Merge(MergeOptions{
			Inputs: s.log.Manifest().Files, Cuts: s.cuts(3), TrimPoint: func(uint32, string) uint64 { return 0 },
			Pace: func(bytes int64) error {
				if reads--; reads == -1 {
					return io.ErrClosedPipe
				}
				paced += bytes
				return nil
			},
		})
		return paced, err
	}
	want := must.Get(merge(segmented(t, disk.NewMem(1).Mount(), 2, 90, 300, 1), -1))

	for reads, interrupted := 0, true; interrupted; reads++ {
		mem := disk.NewMem(1)
		s := segmented(t, mem.Mount(), 2, 90, 300, 1)
		_, err := merge(s, reads)
		if interrupted = errors.Is(err, io.ErrClosedPipe); !interrupted {
			must.OK(t, err)
		}

		m := s.log.Manifest()
		s.reopen(t, mem.Mount())
		must.OK(t, s.log.Restore(m, m.End()+1))
		if !interrupted && s.log.Stats().Orphans == 0 {
			t.Fatal("no store has survived the restart")
		}
		if got := must.Get(merge(s, -1)); got < want {
			t.Fatalf("after %d reads and a restart, the merge was paced for %d bytes, want %d", reads, got, want)
		}
	}
}

// TestEditDuringMerge: faster nodes have built a run, and one of its stores is deleted already, while this node still
// builds it. Afterwards the disk has the files of the manifest and no others.
func TestEditDuringMerge(t *testing.T) {
	for at := 1; ; at++ {
		fsys := disk.NewMem(1)
		fast := segmented(t, disk.NewMem(2).Mount(), 3, 900, 300, 1)
		slow := segmented(t, fsys.Mount(), 3, 900, 300, 1)
		edit, err := fast.buildRun(fast.log, fast.log.Manifest().Ranges(), fast.cuts(3))
		must.OK(t, err)
		reads := 0
		slow.pace = func() {
			if reads++; reads == at {
				slow.commit(t, edit)
				slow.commit(t, Edit{Remove: []Hash{edit.Add[at%3].Hash}, Trims: true})
			}
		}
		_, err = slow.buildRun(slow.log, slow.log.Manifest().Ranges(), fast.cuts(3))
		must.OK(t, err)
		if reads < at {
			break // the merge has ended before
		}
		must.OK(t, slow.log.DeleteUnneeded())
		slow.upToDate()
		_, err = slow.log.BuildOne() // deletes the inputs
		must.OK(t, err)
		want, got := []string{}, []string{}
		for _, f := range slow.log.Manifest().Files {
			want = append(want, f.Name())
		}
		files, err := fsys.List("data")
		must.OK(t, err)
		for _, f := range files {
			got = append(got, f.Name())
		}
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("edited at read %d: the files are %s, want %s", at, got, want)
		}
	}
}

// TestLateOutputIsSuperseded: a rewrite leaves one store unchanged. A slow node finishes it when a later job
// has already replaced that store. The node must keep the file, because its readers use the old range until the
// newest stores arrive.
func TestLateOutputIsSuperseded(t *testing.T) {
	fastDisk, slowDisk := disk.NewMem(1), disk.NewMem(2)
	fast := segmented(t, fastDisk.Mount(), 2, 90, 300, 1)
	slow := segmented(t, slowDisk.Mount(), 2, 90, 300, 1)
	for _, s := range []*stream{fast, slow} {
		s.compact(t, 0, 2, fast.cuts(2))
		s.trims = map[uint32]uint64{1: 1000}
	}
	old := slow.log.Manifest()
	rewrite := fast.compact(t, 0, 1, fast.cuts(2))
	if !slices.ContainsFunc(rewrite.Add, func(m FileMeta) bool { return old.Index(m) >= 0 }) {
		t.Fatal("the rewrite has changed both stores")
	}
	later := fast.compact(t, 0, 1, fast.cuts(1))
	slow.pace = sync.OnceFunc(func() {
		slow.commit(t, rewrite)
		slow.commit(t, later)
	})
	_, err := slow.buildRun(slow.log, old.Ranges(), fast.cuts(2))
	must.OK(t, errors.Join(err, slow.log.DeleteUnneeded()))
	for _, m := range old.Files {
		if _, err := slowDisk.ReadFile("data/" + m.Name()); err != nil {
			t.Error(err)
		}
	}

	// The old range goes away when the newest store has arrived.
	data, err := fastDisk.ReadFile("data/" + later.Add[0].Name())
	must.OK(t, errors.Join(err, importFile(slow.log, later.Add[0], data)))
	slow.upToDate()
	_, err = slow.log.BuildOne()
	if left, _ := slow.log.o.FS.List("data"); len(left) != 1 || err != nil {
		t.Errorf("got files %v, error %v", left, err)
	}
}

// TestDamagedLeftover damages a store that a merge has finished before a crash. The repeated merge must write that
// store again, because its inputs are deleted afterwards.
func TestDamagedLeftover(t *testing.T) {
	fsys := disk.NewMem(1)
	s := segmented(t, fsys.Mount(), 3, 90, 300, 1)
	before, err := s.buildRun(s.log, s.log.Manifest().Ranges(), s.cuts(3))
	must.OK(t, err)
	must.OK(t, fsys.FlipBit("data/"+before.Add[1].Name(), 70*8)) // in its first block
	s.log = s.cold(t, fsys.Mount())
	s.compact(t, 0, 3, s.cuts(3))
	s.expect(t, 0, 1000, "**")
}
