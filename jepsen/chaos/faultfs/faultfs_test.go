//go:build linux

package faultfs

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"chorale/internal/must"
	"chorale/jepsen/chaos/netns"

	"golang.org/x/sys/unix"
)

// TestMain uses a mount namespace, so that no mount remains if the test is killed.
func TestMain(m *testing.M) {
	code, ran := netns.Enter()
	if !ran {
		code = m.Run()
	}
	os.Exit(code)
}

// mounted is a disk under test. The test uses its own mount, which is safe as long as it starts no process.
type mounted struct {
	*Disk
	t *testing.T
}

// mount returns a disk that has the file "old".
func mount(t *testing.T) mounted {
	m, dir := mounted{t: t}, t.TempDir()
	m.must(os.WriteFile(filepath.Join(dir, "old"), []byte("0123456789"), 0o600))
	var err error
	m.Disk, err = Mount(dir)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = m.server.Unmount() }) // after a failure
	return m
}

func (m mounted) must(err error) {
	m.t.Helper()
	must.OK(m.t, err)
}

func (m mounted) path(name string) string { return filepath.Join(m.dir, name) }

func (m mounted) with(name string, flag int, use func(*os.File) error) error {
	f, err := os.OpenFile(m.path(name), flag, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(use(f), f.Close())
}

func (m mounted) write(name string, off int64, text string) error {
	return m.with(name, os.O_CREATE|os.O_WRONLY, func(f *os.File) error {
		_, err := f.WriteAt([]byte(text), off)
		return err
	})
}

func (m mounted) sync(name string) error { return m.with(name, os.O_RDONLY, (*os.File).Sync) }

// want compares all files with a description.
func (m mounted) want(want string) {
	m.t.Helper()
	var got []string
	m.must(fs.WalkDir(os.DirFS(m.dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			var b []byte
			b, err = os.ReadFile(m.path(name))
			got = append(got, name+"="+string(b))
		}
		return err
	}))
	if fmt.Sprint(got) != want {
		m.t.Errorf("got the files %v, want %s", got, want)
	}
}

func (m mounted) powerOff(loss Loss) {
	m.t.Helper()
	_, err := m.PowerOff(loss, nil)
	m.must(err)
}

func TestPowerOff(t *testing.T) {
	const all = "[dir/renamed=c no-contents=b no-name=d old=0ab3456789 synced=a]"
	for loss, want := range map[Loss]string{Keep: all, Drop: "[dir.tmp/renamed=c no-contents= old=0a23456789 synced=a]"} {
		m := mount(t)
		m.must(errors.Join(
			m.write("synced", 0, "a"), m.sync("synced"), m.write("no-contents", 0, "b"),
			os.Mkdir(m.path("dir.tmp"), 0o750), m.write("file", 0, "c"), m.sync("file"), m.sync("."),
			os.Rename(m.path("file"), m.path("dir.tmp/renamed")), m.sync("dir.tmp"),
			m.write("old", 1, "a"), m.sync("old"), m.write("old", 2, "b"),
			m.write("no-name", 0, "d"), m.sync("no-name"), os.Rename(m.path("dir.tmp"), m.path("dir")),
		))
		m.want(all)
		m.powerOff(loss)
		m.want(want)
	}
}

func TestRemoveAndTruncate(t *testing.T) {
	m := mount(t)
	m.must(errors.Join(os.Mkdir(m.path("dir"), 0o750), m.write("dir/a", 0, "a"), os.Truncate(m.path("old"), 3),
		m.sync("old")))
	if err := syscall.Rmdir(m.path("dir")); err != syscall.ENOTEMPTY {
		t.Errorf("remove a directory with a file: got %v, want ENOTEMPTY", err)
	}
	m.must(errors.Join(os.RemoveAll(m.path("dir")), os.Remove(m.path("old"))))
	m.want("[]")
	m.powerOff(Drop)
	m.want("[old=012]")
}

func TestFailedSyncIsNotRepeated(t *testing.T) {
	m := mount(t)
	m.Add(&Rule{Ops: []Op{Sync}, Errno: syscall.EIO, Once: true})
	m.must(m.write("old", 0, "a"))
	if err := m.sync("old"); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want EIO", err)
	}
	m.must(errors.Join(m.write("old", 1, "b"), m.sync("old")))
	m.want("[old=ab23456789]")
	m.must(m.with("old", os.O_RDONLY, func(f *os.File) error {
		return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	}))
	m.want("[old=0b23456789]")
	m.powerOff(Keep)
	m.want("[old=0b23456789]")
}

func TestRules(t *testing.T) {
	m := mount(t)
	_, remove := m.Add(&Rule{Ops: []Op{Grow}, Errno: syscall.ENOSPC})
	var space syscall.Statfs_t
	m.must(errors.Join(m.write("old", 0, "a"), syscall.Statfs(m.dir, &space)))
	if a, b := m.write("old", 10, "a"), m.write("new", 0, "a"); !errors.Is(a, syscall.ENOSPC) ||
		!errors.Is(b, syscall.ENOSPC) || space.Bavail != 0 || remove() != 2 {
		t.Errorf("full disk: got %v, %v and %d free blocks", a, b, space.Bavail)
	}

	m.want("[old=a123456789]") // the page cache must not hide the next read
	_, remove = m.Add(&Rule{Ops: []Op{Read}, Glob: "o*", Errno: syscall.EIO})
	if _, err := os.ReadFile(m.path("old")); !errors.Is(err, syscall.EIO) {
		t.Errorf("read: got %v, want EIO", err)
	}
	remove()

	hit, remove := m.Add(&Rule{Ops: []Op{Write}})
	written := make(chan error)
	go func() { written <- m.write("old", 0, "b") }()
	<-hit
	m.want("[old=a123456789]")
	remove()
	m.must(<-written)
	m.want("[old=b123456789]")
}

// TestSectors checks which combinations of three unsynced sectors can survive.
func TestSectors(t *testing.T) {
	for loss, want := range map[Loss]string{Tear: "[... x.. xx. xxx]", Reorder: "[... ..x .x. .xx x.. x.x xx. xxx]"} {
		seen := map[string]bool{}
		for seed := range uint64(100) {
			tr := &tree{}
			tr.root = tr.newInode(false)
			tr.root.change(change{0, bytes.Repeat([]byte("."), 3*sector)})
			tr.sync(tr.root)
			tr.root.change(change{sector - 1, bytes.Repeat([]byte("x"), sector+2)})
			tr.crash(loss, rand.New(rand.NewPCG(seed, 0)))
			b := tr.root.synced
			if b[sector] != b[2*sector-1] {
				t.Errorf("%s, seed %d: a sector is torn", loss, seed)
			}
			seen[string([]byte{b[sector-1], b[sector], b[2*sector]})] = true
		}
		if got := fmt.Sprint(slices.Sorted(maps.Keys(seen))); got != want {
			t.Errorf("%s: got %s, want %s", loss, got, want)
		}
	}
}

// TestMoves renames a new file over an old one. Whatever survives, the name exists, and the new file
// has at most one name.
func TestMoves(t *testing.T) {
	seen := map[string]bool{}
	for seed := range uint64(100) {
		tr := &tree{}
		tr.root = tr.newInode(true)
		final, temporary := location{tr.root, "final"}, location{tr.root, "tmp"}
		tr.move(move{node: tr.newInode(false), to: final})
		tr.sync(tr.root)
		file := tr.newInode(false)
		tr.move(move{node: file, to: temporary})
		tr.move(move{file, temporary, final})
		tr.crash(Reorder, rand.New(rand.NewPCG(seed, 0)))
		seen[fmt.Sprint(slices.Sorted(maps.Keys(tr.root.durable)), tr.root.durable["final"] == file)] = true
	}
	if got, want := slices.Sorted(maps.Keys(seen)),
		[]string{"[final tmp] false", "[final] false", "[final] true"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
