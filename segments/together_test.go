package segments

import (
	"errors"
	"runtime"
	"slices"
	"sync"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/scan"
)

// yielding is a file system that yields on each read, so that readers contend for blocks.
type yielding struct{ disk.FS }

func (y yielding) Open(name string) (disk.File, error) {
	f, err := y.FS.Open(name)
	return yieldingFile{f}, err
}

type yieldingFile struct{ disk.File }

func (f yieldingFile) ReadAt(b []byte, off int64) (int, error) {
	for range 20 {
		runtime.Gosched()
	}
	return f.File.ReadAt(b, off)
}

// TestReadersTogether checks that concurrent readers of the same blocks get their messages in order, for any
// cache and window size. A damaged store may cause errors until it is repaired, but never wrong messages.
func TestReadersTogether(t *testing.T) {
	for seed := range uint64(2) {
		fsys := disk.NewMem(seed)
		s := segmented(t, fsys.Mount(), 6, 300, 200, seed)
		s.compact(t, 0, 6, s.cuts(3))
		m := s.log.Manifest()
		bad := m.Files[seed]
		intact := readFile(t, s.log, bad.Hash)
		for _, cached := range []int64{1, 3000, 64 << 20} {
			for _, window := range []int{1, 2000, 4 << 20} {
				l, err := openChecked(Options{FS: yielding{fsys.Mount()}, Dir: "data", Topics: s.table})
				must.OK(t, err)
				must.OK(t, l.Restore(m, m.End()+1))
				s.log = l
				l.scanner.Window = window
				l.scanner.Cache = scan.NewCache(cached)
				must.OK(t, fsys.FlipBit("data/"+bad.Name(), 70*8)) // in its first block
				s.together(t, true)
				if got := l.Missing(); !slices.Equal(got, []FileMeta{bad}) {
					t.Fatalf("missing %v, want %v", got, bad)
				}
				must.OK(t, importFile(l, bad, intact))
				s.together(t, false)
			}
		}
	}
}

// together reads all of someFilters at once, each for two readers.
func (s *stream) together(t *testing.T, damaged bool) {
	var readers sync.WaitGroup
	for _, list := range slices.Concat(someFilters, someFilters) {
		f := filters(t, list...)
		readers.Go(func() {
			r := s.log.NewReader(topic.NewSelection(s.table, f), 0)
			defer r.Close()
			want := s.want(f, 0)
			for at := uint64(0); at < s.log.End(); {
				b, p, err := r.Read(nil, 3000)
				if got := s.seqs(t, b, p.Count); len(got) > len(want) || !slices.Equal(got, want[:len(got)]) {
					t.Errorf("%v: %v, want %v", list, head(got), head(want))
					return
				}
				want, at = want[p.Count:], p.Scanned
				if damaged && (errors.Is(err, ErrCorrupt) || errors.Is(err, ErrNotHere)) {
					return
				}
				if err != nil {
					t.Errorf("%v: %v", list, err)
					return
				}
			}
			if len(want) > 0 {
				t.Errorf("%v: %d are lacking", list, len(want))
			}
		})
	}
	readers.Wait()
}
