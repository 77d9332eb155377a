package segments

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
)

// A long history has ranges of rangeSeqs seqs, and rangeStores files in each.
const rangeSeqs, rangeStores = 38 * 32, 38

// uploadedFile is a file with its object.
type uploadedFile struct {
	File FileMeta
	manifest.Object
}

// uploadsOf describes the stores of a run that replaces n ranges from range i on, and their objects.
func uploadsOf(i, n, stores int, version uint64) (out []uploadedFile) {
	footer := format.Footer{Blocks: 1000 - format.HeaderBytes - format.FooterBytes, Topics: 1}
	for i := range footer.Sections {
		footer.Sections[i].Bytes = 1
		footer.Blocks--
	}
	encoded := footer.Encode()
	for store := range stores {
		m := meta(uint64(i*rangeSeqs+1), uint64((i+n)*rangeSeqs))
		m.Tier, m.Messages, m.Sum = 1, m.Messages/uint64(stores), footer.Sum
		m.FirstTopic = fmt.Sprintf("app/orders/%03d/a", store)
		m.LastTopic = fmt.Sprintf("app/orders/%03d/z", store)
		m.Hash = sha256.Sum256(fmt.Append(nil, i, n, store))
		key := manifest.Bucket{Version: version}.Key(strings.Repeat("c", 32), m)
		out = append(out, uploadedFile{File: m, Object: manifest.Object{Key: key, Footer: encoded}})
	}
	return out
}

// longHistory returns a history whose files are all local and have objects. As many objects are retired.
func longHistory(t testing.TB, ranges int) *History {
	m := Manifest{Bucket: manifest.Bucket{Objects: map[Hash]manifest.Object{}}}
	for i := range ranges {
		for _, u := range uploadsOf(i, 1, rangeStores, 0) {
			m.Files, m.Bucket.Objects[u.File.Hash] = append(m.Files, u.File), u.Object
			m.Bucket.Retired = append(m.Bucket.Retired, manifest.Retired{Key: u.Key + "0", Bytes: 1, Since: 1})
		}
	}
	manifest.Sort(m.Files)
	m.Bucket.Version = 1
	client := cold.Uncached(objects.Dir{})
	t.Cleanup(client.Close)
	// The check of the states would visit every range.
	h, err := Open(Options{FS: disk.OS(t.TempDir()), Dir: "data", Cold: client, Go: func(f func()) { go f() }})
	must.OK(t, err)
	must.OK(t, h.Restore(m, m.End()+1))
	h.next += rangeSeqs
	h.change(func(v *view) {
		for i, f := range m.Files {
			v.files[i] = h.dir.New(&format.File{Path: h.path(f.Name())}, f)
		}
	})
	return h
}

// editsOf returns an edit of each kind for a long history. Each function applies its edit and undoes it.
func editsOf(t testing.TB, h *History) map[string]func() {
	v, ranges := h.view.Load(), len(h.Manifest().Ranges())
	files := v.manifest.Files
	install := func(remove []FileMeta, add []uploadedFile) func() {
		e := Edit{Trims: true}
		for _, f := range remove {
			e.Remove = append(e.Remove, f.Hash)
		}
		for _, u := range add {
			e.Add = append(e.Add, u.File)
		}
		return func() {
			must.OK(t, errors.Join(h.Install(e)))
			h.view.Store(v)
			h.removed = nil
		}
	}
	upload := ObjectEdit{Version: 1}
	for _, u := range uploadsOf(3, 1, rangeStores, 1)[:16] {
		upload.Add = append(upload.Add, manifest.NewUpload(u.File, u.Object))
	}
	for _, r := range v.manifest.Bucket.Retired[:256] {
		upload.Deleted = append(upload.Deleted, r.Key)
	}
	return map[string]func(){
		"append": install(nil, uploadsOf(ranges, 1, 1, 0)),
		"merge":  install(files[len(files)-14*rangeStores:], uploadsOf(ranges-14, 14, 32, 0)),
		"expire": install(files[:rangeStores], nil),
		"drop":   install([]FileMeta{files[0], files[len(files)-1]}, nil),
		"upload": func() {
			must.OK(t, h.InstallObjectEdit(upload))
			h.view.Store(v)
		},
		"memtable": func() { h.change(func(*view) {}) },
	}
}

// BenchmarkEdit applies edits to 5,016 files in 132 ranges. The merge replaces 532 files by 32.
func BenchmarkEdit(b *testing.B) {
	edits := editsOf(b, longHistory(b, 132))
	defer runtime.KeepAlive(make([]byte, 64<<20)) // like the tip; with a tiny heap, each edit would start a collection
	for _, name := range []string{"append", "merge", "expire", "drop", "upload", "memtable"} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				edits[name]()
			}
		})
	}
}

// TestEditsLeaveOtherRangesAlone counts allocations. Only the copy of the map of objects needs more of them in a longer
// history.
func TestEditsLeaveOtherRangesAlone(t *testing.T) {
	short, long := editsOf(t, longHistory(t, 16)), editsOf(t, longHistory(t, 132))
	for name := range short {
		if few, many := testing.AllocsPerRun(5, short[name]), testing.AllocsPerRun(5, long[name]); many > 1.1*few+20 {
			t.Errorf("%s: %v allocations with 16 ranges, and %v with 132", name, few, many)
		}
	}
}

// slowOpens is a disk on which Open takes a millisecond. It counts the calls that overlap.
type slowOpens struct {
	disk.FS
	running, overlapping atomic.Int64
}

func (d *slowOpens) Open(name string) (disk.File, error) {
	if d.running.Add(1) > 1 {
		d.overlapping.Add(1)
	}
	defer d.running.Add(-1)
	time.Sleep(time.Millisecond)
	return d.FS.Open(name)
}

func TestRestoreOpensFilesTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const files = 4*minOpens + 1
		fsys := disk.NewMem(1)
		s := newStream(t, fsys.Mount())
		for range files {
			s.entry(1, func() (string, int) { return "a", 1 })
			must.OK(t, s.log.Cut())
			s.build(t)
		}
		m, slow := s.log.Manifest(), &slowOpens{FS: fsys.Mount()}
		s.reopen(t, slow)
		s.log.o.Go = func(f func()) { go f() }
		must.OK(t, s.log.Restore(m, files+1))
		if n, missing := slow.overlapping.Load(), s.log.Missing(); n < files/2 || len(missing) > 0 {
			t.Errorf("%d of %d files were opened together with another, and %d are missing", n, files, len(missing))
		}
		s.expect(t, 0, 1<<20, "**")
	})
}

// TestVerifyLetsGoOfExpiredFile: a slow scrub must not keep a file on the disk.
func TestVerifyLetsGoOfExpiredFile(t *testing.T) {
	s, rng := newStream(t, disk.NewMem(1)), rand.NewChaCha8([32]byte{})
	for seq, size := range []int{900 << 10, 10} {
		payload := make([]byte, size)
		_, _ = rng.Read(payload)
		id, _ := s.table.Intern([]byte("a"))
		s.log.Append(message.NewRecord(message.Draft{Payload: payload}, id, uint64(seq+1), uint64(seq), 1))
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	m, reads := s.log.Manifest().Files[0], 0
	err := s.log.Verify(m, func(int64) error {
		reads++
		return errors.Join(s.log.Install(Edit{Remove: []Hash{m.Hash}}))
	})
	if !errors.Is(err, ErrNotHere) || reads != 1 {
		t.Errorf("got %v after %d reads", err, reads)
	}
}
