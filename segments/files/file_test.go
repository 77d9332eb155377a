package files

import (
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// handleCounter counts the handles that were opened, and those that are still open.
type handleCounter struct {
	disk.FS
	opened, open int
}

func (c *handleCounter) Open(name string) (disk.File, error) {
	c.opened++
	c.open++
	return countedHandle{must.Get(c.FS.Open(name)), c}, nil
}

type countedHandle struct {
	disk.File
	fs *handleCounter
}

func (f countedHandle) Close() error {
	f.fs.open--
	return f.File.Close()
}

func withFile(t *testing.T, test func(*testing.T, *File, *handleCounter)) {
	synctest.Test(t, func(t *testing.T) {
		fsys := &handleCounter{FS: disk.OS(t.TempDir())}
		must.OK(t, disk.WriteBytes(fsys, ".", "a.seg", []byte("bytes")))
		test(t, NewDirectory(fsys, time.AfterFunc).New(&format.File{Path: "a.seg"}, manifest.FileMeta{}), fsys)
	})
}

func pass(d time.Duration) {
	synctest.Wait()
	time.Sleep(d)
	synctest.Wait()
}

func TestShortReadsShareAHandle(t *testing.T) {
	withFile(t, func(t *testing.T, f *File, fsys *handleCounter) {
		for range 100 {
			must.Get(f.Acquire())
			must.OK(t, f.Release())
		}
		must.Equal(t, fsys.opened, 1)

		// The timer must not close the file under a reader.
		handle := must.Get(f.Acquire())
		pass(2 * keepOpen)
		must.Get(handle.ReadAt(make([]byte, 5), 0))

		must.OK(t, f.Release())
		pass(keepOpen)
		must.Equal(t, fsys.open, 0)
	})
}

// An erasure relies on this, because the bytes of a deleted file stay on the disk for as long as it is open.
func TestUnwantedFileIsClosedAtOnce(t *testing.T) {
	for name, discard := range map[string]func(*File){
		"dropped": func(f *File) { must.OK(t, f.Drop()) },
		"damaged": func(f *File) { f.MarkDamaged() },
	} {
		t.Run(name+" after its last read", func(t *testing.T) {
			withFile(t, func(t *testing.T, f *File, fsys *handleCounter) {
				must.Get(f.Acquire())
				must.OK(t, f.Release())
				discard(f)
				must.Equal(t, fsys.open, 0)
			})
		})

		t.Run(name+" during a read", func(t *testing.T) {
			withFile(t, func(t *testing.T, f *File, fsys *handleCounter) {
				must.Get(f.Acquire())
				discard(f)
				must.Equal(t, fsys.open, 1)

				must.OK(t, f.Release())
				must.Equal(t, fsys.open, 0)
			})
		})
	}
}
