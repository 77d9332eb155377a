package segments

import (
	"bytes"
	"errors"
	"testing"

	"chorale/internal/must"
)

// damages are ways in which a file goes bad while nobody reads it.
var damages = map[string]func(d *damaged, name string) error{
	"a flipped bit in the header": func(d *damaged, name string) error { return d.fsys.FlipBit(name, 70) },
	"a flipped bit in the middle": func(d *damaged, name string) error { return d.fsys.FlipBit(name, d.files[1].Bytes*4) },
	"a flipped bit at the end": func(d *damaged, name string) error {
		return d.fsys.FlipBit(name, d.files[1].Bytes*8-1)
	},
	"a tail cut": func(d *damaged, name string) error {
		return d.fsys.Truncate(name, d.files[1].Bytes-1)
	},
	"everything cut": func(d *damaged, name string) error { return d.fsys.Truncate(name, 0) },
	"a byte too many": func(d *damaged, name string) error {
		return d.fsys.PutFile(name, append(bytes.Clone(d.copies[d.files[1].Name()]), 0))
	},
	"another file": func(d *damaged, name string) error { return d.fsys.PutFile(name, d.copies[d.files[0].Name()]) },
	"removed":      func(d *damaged, name string) error { return d.fsys.Lose(name) },
	"unreadable": func(d *damaged, name string) error {
		return d.fsys.Fault("on read " + d.files[1].Name() + " times 1 fail EIO")
	},
}

func anyPace(int64) error { return nil }

// TestVerify: every damage to every kind of file is found by reading it, even if
// a reader has it open. An intact copy repairs it.
func TestVerify(t *testing.T) {
	for kind, d := range map[string]*damaged{"segment": newDamaged(t), "store": newDamagedRun(t)} {
		for what, damage := range damages {
			t.Run(kind+"/"+what, func(t *testing.T) {
				d.reset(t)
				bad := d.files[1]
				open, _, err := d.log.OpenFile(bad.Hash)
				must.OK(t, err)
				defer open.Close()
				must.OK(t, d.log.Verify(bad, anyPace))
				must.OK(t, damage(d, "data/"+bad.Name()))
				for i, m := range d.files {
					if err := d.log.Verify(m, anyPace); (i == 1) != errors.Is(err, ErrCorrupt) || i != 1 && err != nil {
						t.Fatalf("file %d: %v", i, err)
					}
				}
				if err := d.log.Verify(bad, anyPace); !errors.Is(err, ErrNotHere) {
					t.Fatalf("found a second time: %v", err)
				}
				if m := d.log.Missing(); len(m) != 1 || m[0] != bad || d.log.Files()[1].Here || !d.log.Files()[0].Here {
					t.Fatalf("missing %v", m)
				}
				if got, err := d.read(t, filters(t, "**"), 0, 1<<20); !errors.Is(err, ErrNotHere) || uint64(len(got)) >= bad.Last {
					t.Fatalf("read %v, %v", got, err)
				}
				must.OK(t, importFile(d.log, bad, d.copies[bad.Name()]))
				d.healed(t)
			})
		}
	}
}

// TestDamageDuringAnEdit finds damage while a new manifest is being installed. The file must stay missing, or it
// would never be repaired.
func TestDamageDuringAnEdit(t *testing.T) {
	for _, d := range []*damaged{newDamaged(t), newDamagedRun(t)} {
		d.reset(t)
		other, bad := d.files[0], d.files[1]
		must.OK(t, errors.Join(d.fsys.Lose("data/"+other.Name()), d.fsys.Truncate("data/"+bad.Name(), 1)))
		_ = d.log.Verify(other, anyPace)
		// The history warns about this file while it looks for the files of the new manifest.
		must.OK(t, d.fsys.PutFile("data/"+other.Name(), []byte("junk")))
		d.log.o.Warn = func(error) { _ = d.log.Verify(bad, anyPace) }
		must.OK(t, d.log.Restore(d.log.Manifest(), d.log.Manifest().End()+1))
		if m := d.log.Missing(); len(m) != 2 {
			t.Errorf("missing %v, want %s and %s", m, other.Name(), bad.Name())
		}
	}
}

// healed: all files are here as they were, and nothing else is.
func (d *damaged) healed(t *testing.T) {
	t.Helper()
	d.expect(t, 0, 1<<20, "**")
	for _, m := range d.files {
		must.OK(t, d.log.Verify(m, anyPace))
		if b := readFile(t, d.log, m.Hash); !bytes.Equal(b, d.copies[m.Name()]) {
			t.Fatalf("%s has other bytes than before", m.Name())
		}
	}
	if entries, _ := d.fsys.List("data"); len(entries) != len(d.files) {
		t.Fatalf("left behind: %v", entries)
	}
}

// TestVerifyIsNoDamage checks that errors unrelated to a file's contents don't count as damage.
func TestVerifyIsNoDamage(t *testing.T) {
	d := newDamaged(t)
	ended := errors.New("the node ends")
	if err := d.log.Verify(d.files[1], func(int64) error { return ended }); !errors.Is(err, ended) {
		t.Fatal(err)
	}
	must.OK(t, d.fsys.Fault("on open *.seg times 1 fail EMFILE"))
	if err := d.log.Verify(d.files[1], anyPace); err == nil || errors.Is(err, ErrCorrupt) {
		t.Fatal(err)
	}
	if err := d.log.Verify(meta(100, 200), anyPace); !errors.Is(err, ErrNotHere) {
		t.Fatal(err)
	}
	if n := len(d.log.Missing()); n > 0 {
		t.Fatalf("%d files are missing", n)
	}
}

// TestReclaim reclaims a file after a transient read error, and one that an operator put back.
func TestReclaim(t *testing.T) {
	for kind, d := range map[string]*damaged{"segment": newDamaged(t), "store": newDamagedRun(t)} {
		d.reset(t)
		bad := d.files[1]
		must.OK(t, d.fsys.Fault("on read "+bad.Name()+" times 1 fail EIO"))
		if err := d.log.Verify(bad, anyPace); !errors.Is(err, ErrCorrupt) {
			t.Fatalf("%s: %v", kind, err)
		}
		must.OK(t, d.log.Reclaim(bad))
		d.healed(t)

		must.OK(t, d.fsys.FlipBit("data/"+bad.Name(), 1000))
		if err := d.log.Verify(bad, anyPace); !errors.Is(err, ErrCorrupt) {
			t.Fatalf("%s: %v", kind, err)
		}
		if err := d.log.Reclaim(bad); !errors.Is(err, ErrNotHere) {
			t.Fatalf("%s: %v", kind, err)
		}
		must.OK(t, d.fsys.PutFile("data/"+bad.Name(), d.copies[bad.Name()]))
		must.OK(t, d.log.Reclaim(bad))
		d.healed(t)
	}
}

// TestRepairedFileIsNoOrphan checks that a file that couldn't be opened at the start isn't deleted after its repair.
func TestRepairedFileIsNoOrphan(t *testing.T) {
	for name, repair := range map[string]func(*damaged, FileMeta) error{
		"reclaim": func(d *damaged, m FileMeta) error { return d.log.Reclaim(m) },
		"import":  func(d *damaged, m FileMeta) error { return importFile(d.log, m, d.copies[m.Name()]) },
	} {
		t.Run(name, func(t *testing.T) {
			d := newDamaged(t)
			must.OK(t, d.fsys.Fault("on open *.seg times 1 fail EMFILE"))
			d.restart(t)
			m := d.log.Missing()[0]
			must.OK(t, repair(d, m))
			if n := d.log.Stats().Orphans; n != 0 {
				t.Errorf("%d orphans, want 0", n)
			}
			d.log.orphans[m.Name()] = true // even a wrong entry must not delete the file
			must.OK(t, d.log.DeleteUnneeded())
			must.OK(t, d.log.Verify(m, anyPace))
		})
	}
}
