package segments

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// gatedDisk blocks the creation of each file until the test lets it continue.
type gatedDisk struct {
	disk.FS
	mu      sync.Mutex
	waiting map[string]chan error
	t       *testing.T
}

func (d *gatedDisk) Create(name string) (disk.File, error) {
	gate := make(chan error)
	d.mu.Lock()
	if d.waiting[name] != nil {
		d.t.Errorf("%s is written twice at the same time", name)
	}
	d.waiting[name] = gate
	d.mu.Unlock()
	if err := <-gate; err != nil {
		return nil, err
	}
	return d.FS.Create(name)
}

func tempOf(seq int) string { return fmt.Sprintf("data/%020d-%020d.seg.tmp", seq, seq) }

// expect checks which memtables are being written. Each has one message.
func (d *gatedDisk) expect(seqs ...int) {
	d.t.Helper()
	synctest.Wait()
	idle := func(seq int) bool { return d.waiting[tempOf(seq)] == nil }
	if len(d.waiting) != len(seqs) || slices.ContainsFunc(seqs, idle) {
		d.t.Fatalf("%v are being written, want the memtables %v", d.waiting, seqs)
	}
}

// finish lets the writing of a memtable continue, or fail with err.
func (d *gatedDisk) finish(seq int, err error) {
	d.mu.Lock()
	gate := d.waiting[tempOf(seq)]
	delete(d.waiting, tempOf(seq))
	d.mu.Unlock()
	gate <- err
	synctest.Wait()
}

// withBuilders runs Build with three builders. The channel receives its result.
func withBuilders(t *testing.T, test func(*testing.T, *stream, *gatedDisk, <-chan error)) {
	synctest.Test(t, func(t *testing.T) {
		d := &gatedDisk{FS: disk.NewMem(1).Mount(), waiting: map[string]chan error{}, t: t}
		s := newStream(t, d)
		var err error
		s.log, err = openChecked(Options{FS: d, Dir: "data", Topics: s.table, MaxSealed: 2, Builders: 3})
		must.OK(t, err)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		done := make(chan error, 1)
		go func() { done <- s.log.Build(ctx) }()
		synctest.Wait()
		test(t, s, d, done)
	})
}

// seal seals n memtables with one message each.
func (s *stream) seal(t *testing.T, n int) {
	for range n {
		s.entry(1, func() (string, int) { return "a", 10 })
		if err := s.log.Cut(); err != nil {
			t.Error(err)
		}
	}
}

// TestParallelBuild checks that files are proposed in order and that memory is bounded, although the oldest is slow.
func TestParallelBuild(t *testing.T) {
	withBuilders(t, func(t *testing.T, s *stream, d *gatedDisk, _ <-chan error) {
		s.seal(t, 4)
		d.expect(1, 2, 3)
		sealed := make(chan bool, 1)
		go func() {
			s.seal(t, 1)
			sealed <- true
		}()
		d.expect(1, 2, 3)
		if len(sealed) > 0 {
			t.Error("Cut returned although five memtables are waiting")
		}
		d.finish(3, nil)
		<-sealed
		d.expect(1, 2, 4)
		d.finish(2, nil)
		d.expect(1, 4, 5)
		d.finish(5, nil)
		if list, end := s.log.Proposals(), s.log.DurableEnd(); len(list) > 0 || end > 0 {
			t.Errorf("without the first file, %d files are proposed and seq %d is durable", len(list), end)
		}
		d.finish(1, nil)
		if list, end := s.log.Proposals(), s.log.DurableEnd(); len(list) != 3 || end != 3 {
			t.Errorf("without the fourth file, %d files are proposed and seq %d is durable", len(list), end)
		}
		d.finish(4, nil)
		s.build(t)
		if end, n := s.log.Manifest().End(), s.log.Memtables(); end != 5 || n > 0 {
			t.Errorf("the files end at %d, and %d memtables are left", end, n)
		}
		s.expect(t, 0, 1<<20, "**")
	})
}

// TestRestoreDuringBuild restores a memtable that is being written. Two builders must not share its temporary file.
func TestRestoreDuringBuild(t *testing.T) {
	withBuilders(t, func(t *testing.T, s *stream, d *gatedDisk, _ <-chan error) {
		s.seal(t, 1)
		d.expect(1)
		must.OK(t, s.log.Restore(Manifest{}, 1))
		s.log.Append(s.all[0])
		must.OK(t, s.log.Cut())
		d.expect(1)
		d.finish(1, nil)
		if len(s.log.Proposals()) != 1 {
			t.Error("the restored memtable has no file")
		}
	})
}

// TestExpiredBehindSlowBuild lets a segment expire while its memtable waits for an older one. No file may remain.
func TestExpiredBehindSlowBuild(t *testing.T) {
	withBuilders(t, func(t *testing.T, s *stream, d *gatedDisk, _ <-chan error) {
		leader := newStream(t, disk.NewMem(2).Mount())
		leader.seal(t, 3)
		leader.build(t)
		files := leader.log.Manifest().Files

		s.seal(t, 3)
		d.expect(1, 2, 3)
		d.finish(2, nil)
		d.finish(3, nil)
		s.installs(t, files...)
		s.commit(t, Edit{Remove: []Hash{files[0].Hash, files[1].Hash}})
		synctest.Wait()
		if _, err := d.Open("data/" + files[1].Name()); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("opening the expired segment: %v", err)
		}
		d.finish(1, nil)
	})
}

// TestFailedBuilderEndsBuild also checks that the memtable can be written afterwards.
func TestFailedBuilderEndsBuild(t *testing.T) {
	withBuilders(t, func(t *testing.T, s *stream, d *gatedDisk, done <-chan error) {
		s.seal(t, 2)
		d.expect(1, 2)
		broken := errors.New("broken")
		d.finish(1, broken)
		d.finish(2, nil)
		if err := <-done; !errors.Is(err, broken) {
			t.Errorf("Build returned %v", err)
		}
		go s.log.BuildOne()
		d.expect(1)
		d.finish(1, nil)
		if len(s.log.Proposals()) != 2 {
			t.Error("a memtable has no file")
		}
	})
}
