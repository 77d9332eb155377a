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
		must.OK(t, s.log.Shed(NewListing(leader.log.Manifest(), job.Add[0].Seqs())))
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
