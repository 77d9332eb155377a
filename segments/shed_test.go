package segments

import (
	"errors"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// TestShed checks that a node deletes obsolete files whatever it uses them for, and spares those that the cluster has
// or is about to add.
func TestShed(t *testing.T) {
	for name, prepare := range map[string]func(s *stream, fsys *disk.Mem, merge Edit){
		"in the manifest": func(*stream, *disk.Mem, Edit) {},
		"superseded":      func(s *stream, _ *disk.Mem, merge Edit) { s.commit(t, merge) },
		"orphans":         func(s *stream, fsys *disk.Mem, _ Edit) { s.beginReplay(t, fsys.Mount()) },
		"removed during the replay": func(s *stream, fsys *disk.Mem, merge Edit) {
			m := s.log.Manifest()
			s.beginReplay(t, fsys.Mount())
			must.OK(t, s.log.Restore(m, m.End()+1))
			s.commit(t, Edit{Remove: merge.Remove})
		},
	} {
		fsys := disk.NewMem(1)
		leader, s := segmented(t, disk.NewMem(2).Mount(), 4, 90, 300, 1), segmented(t, fsys.Mount(), 5, 90, 300, 1)
		own := s.log.Manifest()
		job, err := s.buildRun(s.log, own.Ranges()[2:4], nil)
		must.OK(t, err)
		prepare(s, fsys, leader.compact(t, 0, 2, nil))
		must.OK(t, s.log.Shed(NewListing(leader.log.Manifest(), 8, job.Add[0].Seqs()), 7))
		for _, m := range slices.Concat(own.Files, job.Add) {
			_, err := fsys.ReadFile("data/" + m.Name())
			if obsolete := m.Last <= own.Files[1].Last; obsolete != (err != nil) {
				t.Errorf("%s: %s is obsolete: %v, but reading it gives %v", name, m.Name(), obsolete, err)
			}
		}
		if s.log.Oldest() == 1 && s.log.End() > 0 {
			if _, err := s.read(t, filters(t, "**"), 0, 1<<20); !errors.Is(err, ErrNotHere) {
				t.Errorf("%s: a reader gets %v", name, err)
			}
		}
	}
}

// TestPreconditionsOfDeletion calls Shed and ShedReplaced with one precondition missing at a time.
// The node has the files of two ranges, which a merge has replaced by a store that it lacks.
func TestPreconditionsOfDeletion(t *testing.T) {
	type node struct {
		*History
		store FileMeta
	}
	shed := func(index, lastIndex uint64) func(node) error {
		return func(n node) error { return n.Shed(NewListing(n.Manifest(), index), lastIndex) }
	}
	shedReplaced := func(r Replacement) func(node) error {
		return func(n node) error {
			r.File = n.store
			return n.ShedReplaced(r)
		}
	}
	allTrue := shedReplaced(Replacement{AppliedAll: true})

	for name, c := range map[string]struct {
		call    func(node) error
		deletes bool
	}{
		"Shed":                           {shed(8, 7), true},
		"Shed, the log has the entry":    {shed(8, 8), false},
		"Shed, a listing without index":  {shed(0, 0), false},
		"ShedReplaced":                   {allTrue, true},
		"ShedReplaced, entries to apply": {shedReplaced(Replacement{}), false},
		"ShedReplaced, during the replay": {func(n node) error {
			n.o.Replayed = make(chan struct{})
			return allTrue(n)
		}, false},
		"ShedReplaced, not in the manifest": {func(n node) error {
			n.store.Hash[0]++
			return allTrue(n)
		}, false},
	} {
		for _, restarted := range []bool{false, true} { // the old files are superseded, or orphans
			fsys := disk.NewMem(1)
			leader, s := segmented(t, disk.NewMem(2).Mount(), 2, 90, 300, 1), segmented(t, fsys.Mount(), 2, 90, 300, 1)
			merge := leader.compact(t, 0, 2, nil)
			s.commit(t, merge)
			if m := s.log.Manifest(); restarted {
				s.reopen(t, fsys.Mount())
				must.OK(t, s.log.Restore(m, m.End()+1))
			}

			must.OK(t, c.call(node{s.log, merge.Add[0]}))
			must.Get(s.log.BuildOne())
			if left := must.Get(s.log.o.FS.List("data")); (len(left) == 0) != c.deletes || len(left) == 1 {
				t.Errorf("%s, restarted %t: %d of 2 files are left", name, restarted, len(left))
			}
		}
	}
}

// A replayed edit can list any file on the disk, so even the output of a job that seems to have ended must stay.
func TestDeleteUnneededWaitsForPermission(t *testing.T) {
	s := segmented(t, disk.NewMem(1).Mount(), 2, 90, 300, 1)
	mayDelete := make(chan struct{})
	s.log.o.MayDelete = mayDelete
	must.Get(s.buildRun(s.log, s.log.Manifest().Ranges(), nil))

	filesLeft := func() int {
		must.OK(t, s.log.DeleteUnneeded())
		return len(must.Get(s.log.o.FS.List("data")))
	}
	must.Equal(t, filesLeft(), 3)
	close(mayDelete)
	must.Equal(t, filesLeft(), 2)
}
