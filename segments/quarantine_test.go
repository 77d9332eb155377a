package segments

import (
	"errors"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/segments/format"
)

// TestQuarantinedFilesGo checks that a quarantined file is kept until the original is replaced or expires,
// even across restarts.
func TestQuarantinedFilesGo(t *testing.T) {
	d := newDamaged(t)
	aside := func(m FileMeta) bool {
		must.OK(t, d.log.DeleteUnneeded())
		_, err := d.fsys.ReadFile("data/" + m.Name() + format.QuarantinedSuffix)
		return err == nil
	}
	first, second := d.files[0], d.files[1]
	for _, m := range []FileMeta{first, second} {
		must.OK(t, d.fsys.FlipBit("data/"+m.Name(), 800))
		if err := d.log.Verify(m, anyPace); !errors.Is(err, ErrCorrupt) {
			t.Fatal(err)
		}
		if !aside(m) {
			t.Errorf("%s is wanted", m.Name())
		}
	}
	d.restart(t)
	if !aside(first) || !aside(second) {
		t.Error("both are wanted still")
	}

	refused, mismatch := d.log.Install(Edit{Remove: []Hash{first.Hash}}) // it expires
	must.OK(t, errors.Join(refused, mismatch))
	if aside(first) || !aside(second) {
		t.Error("the first has expired, the second has not")
	}

	must.OK(t, importFile(d.log, second, d.copies[second.Name()]))
	must.OK(t, d.fsys.PutFile("data/"+second.Name()+format.QuarantinedSuffix, []byte("left by a crash")))
	d.files = d.files[1:]
	d.restart(t)
	if !aside(second) {
		t.Error("the second is wanted")
	}
	d.compact(t, 0, 2, d.cuts(2))
	if aside(second) {
		t.Error("the second was merged, and the result is here")
	}
	_, err := d.log.BuildOne() // removes what the run replaced
	must.OK(t, err)
	d.keep(t)
	d.restart(t)
	if entries, _ := d.fsys.List("data"); len(entries) != len(d.files) {
		t.Errorf("left behind: %v", entries)
	}
}

// TestOutputsOfOtherJobs commits stores that differ from those that the node built for the same range. That is a
// mismatch only if both belong to the same job. An earlier job may have been canceled, or the cluster may have
// deleted some of its stores.
func TestOutputsOfOtherJobs(t *testing.T) {
	for job, want := range map[uint64]bool{7: true, 8: false} {
		s := segmented(t, disk.NewMem(1).Mount(), 2, 30, 50, 1)
		merge := func(job uint64, stores int) []FileMeta {
			files, err := s.log.Merge(MergeOptions{
				Job: job, Inputs: s.log.Manifest().Files, Pace: anyPace, TrimPoint: func(uint32, string) uint64 { return 0 },
				Cuts: s.cuts(stores),
			})
			must.OK(t, err)
			return files
		}
		merge(7, 3)
		refused, mismatch := s.log.Install(Edit{Job: job, Remove: hashes(s.log.Manifest().Ranges()), Add: merge(job, 1)})
		must.OK(t, refused)
		if (mismatch != nil) != want {
			t.Errorf("the stores of job 7, and the edit of job %d: got mismatch %v", job, mismatch)
		}
		must.OK(t, s.log.DeleteUnneeded())
		_, err := s.log.BuildOne() // deletes the inputs
		if left, _ := s.log.o.FS.List("data"); err != nil || !want && len(left) != 1 {
			t.Errorf("job %d: got files %v, error %v", job, left, err)
		}
	}
}
