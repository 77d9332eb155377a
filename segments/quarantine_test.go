package segments

import (
	"errors"
	"testing"

	"chorale/segments/format"
)

// TestQuarantinedFilesGo checks that a quarantined file is kept until the original is replaced or expires,
// even across restarts.
func TestQuarantinedFilesGo(t *testing.T) {
	d := newDamaged(t)
	aside := func(m FileMeta) bool {
		check(t, d.log.DeleteUnneeded(0, 0))
		_, err := d.fsys.ReadFile("data/" + m.Name() + format.QuarantinedSuffix)
		return err == nil
	}
	first, second := d.files[0], d.files[1]
	for _, m := range []FileMeta{first, second} {
		check(t, d.fsys.FlipBit("data/"+m.Name(), 800))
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
	check(t, errors.Join(refused, mismatch))
	if aside(first) || !aside(second) {
		t.Error("the first has expired, the second has not")
	}

	check(t, importFile(d.log, second, d.copies[second.Name()]))
	check(t, d.fsys.PutFile("data/"+second.Name()+format.QuarantinedSuffix, []byte("left by a crash")))
	d.files = d.files[1:]
	d.restart(t)
	if !aside(second) {
		t.Error("the second is wanted")
	}
	d.compact(t, 0, 2, 2, func(id uint32) int { return int(id % 2) })
	if aside(second) {
		t.Error("the second was merged, and the result is here")
	}
	_, err := d.log.BuildOne() // removes what the run replaced
	check(t, err)
	d.keep(t)
	d.restart(t)
	if entries, _ := d.fsys.List("data"); len(entries) != len(d.files) {
		t.Errorf("left behind: %v", entries)
	}
}
