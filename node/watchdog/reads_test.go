package watchdog

import (
	"context"
	"io"
	"io/fs"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
)

// In these fakes, each call runs the function, which stands for the disk.
type (
	fakeFS struct {
		disk.FS
		access func()
	}
	fakeFile struct {
		disk.File
		access func()
	}
)

func (f fakeFS) Open(string) (disk.File, error)      { f.access(); return nil, fs.ErrNotExist }
func (f fakeFS) List(string) ([]fs.FileInfo, error)  { f.access(); return nil, nil }
func (f fakeFS) MkdirAll(string) error               { f.access(); return nil }
func (f fakeFile) ReadAt([]byte, int64) (int, error) { f.access(); return 0, io.EOF }
func (f fakeFile) Size() (int64, error)              { f.access(); return 0, nil }
func (f fakeFile) Close() error                      { f.access(); return nil }
func (f fakeFile) ReadAhead(_, _ int64)              { f.access() }
func (f fakeFile) Forget()                           { f.access() }

func fileOf(w *Watchdog, access func()) disk.File {
	return watchedFile{fakeFile{access: access}, w, "a.seg"}
}

func readOnce(f disk.File) { _, _ = f.ReadAt(nil, 0) }

// loadFromCache makes 1,000 short reads per second, which the page cache serves, until ctx ends.
func loadFromCache(ctx context.Context, w *Watchdog) {
	f := fileOf(w, func() {})
	for wait.Sleep(ctx, 10*time.Millisecond) {
		for range 10 {
			disk.ReadAhead(f, 0, 1)
			_, _ = f.Size()
			readOnce(f)
		}
	}
}

// TestHangingRead lets one call hang while many others succeed.
func TestHangingRead(t *testing.T) {
	for what, call := range map[string]func(w *Watchdog, hang func()){
		"opening a.seg":  func(w *Watchdog, hang func()) { _, _ = w.Files(fakeFS{access: hang}).Open("a.seg") },
		"listing data":   func(w *Watchdog, hang func()) { _, _ = w.Files(fakeFS{access: hang}).List("data") },
		"directory data": func(w *Watchdog, hang func()) { _ = w.Files(fakeFS{access: hang}).MkdirAll("data") },
		"reading a.seg":  func(w *Watchdog, hang func()) { readOnce(fileOf(w, hang)) },
		"size of a.seg":  func(w *Watchdog, hang func()) { _, _ = fileOf(w, hang).Size() },
		"closing a.seg":  func(w *Watchdog, hang func()) { _ = fileOf(w, hang).Close() },
		"ahead in a.seg": func(w *Watchdog, hang func()) { disk.ReadAhead(fileOf(w, hang), 0, 1) },
		"pages of a.seg": func(w *Watchdog, hang func()) { disk.Forget(fileOf(w, hang)) },
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), Deadline*13/10)
				defer cancel()
				hang := func() { <-t.Context().Done() }
				w := New()

				go loadFromCache(ctx, w)
				go call(w, hang)
				if err := w.Run(ctx); err == nil || !strings.Contains(err.Error(), what+" has taken 11s") {
					t.Errorf("Run returned %v", err)
				}
				if slow := w.Slow(); !strings.Contains(slow, what) {
					t.Errorf("Slow returned %q", slow)
				}
			})
		})
	}
}

// slowDisk does 300 reads per second, in the order of their requests.
type slowDisk struct {
	mu     sync.Mutex
	idleAt time.Time
}

// request queues a read, and returns when it will be done.
func (d *slowDisk) request() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now := time.Now(); d.idleAt.Before(now) {
		d.idleAt = now
	}
	d.idleAt = d.idleAt.Add(time.Second / 300)
	return d.idleAt
}

func (d *slowDisk) read() { time.Sleep(time.Until(d.request())) }

// readAhead requests blocks in advance, and returns when each will be in the page cache.
func (d *slowDisk) readAhead(w *Watchdog, blocks int) (done []time.Time) {
	f := fileOf(w, func() { done = append(done, d.request()) })
	for range blocks {
		disk.ReadAhead(f, 0, 1<<10)
	}
	return done
}

// TestSlowDiskIsHealthy queues far more than Deadline of work. A read of a data file and one of the log wait behind it.
func TestSlowDiskIsHealthy(t *testing.T) {
	scan := func(w *Watchdog, d *slowDisk, blocks int) {
		for _, done := range d.readAhead(w, blocks) {
			readOnce(fileOf(w, func() { time.Sleep(time.Until(done)) }))
		}
	}

	for name, c := range map[string]struct {
		readers int
		read    func(*Watchdog, *slowDisk)
	}{
		"a crowd":                {6000, func(w *Watchdog, d *slowDisk) { readOnce(fileOf(w, d.read)) }},
		"a scan":                 {1, func(w *Watchdog, d *slowDisk) { scan(w, d, 32<<10) }},
		"a scan that has left":   {1, func(w *Watchdog, d *slowDisk) { d.readAhead(w, 32<<10) }},
		"scans beyond the limit": {20, func(w *Watchdog, d *slowDisk) { scan(w, d, 4<<10) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, files := new(slowDisk), New()
				log := New()
				log.ShareDisk(files)

				ctx, cancel := context.WithCancel(t.Context())
				var watching, reading sync.WaitGroup
				for _, w := range []*Watchdog{files, log} {
					watching.Go(func() { expectHealthy(ctx, t, w) })
				}
				watching.Go(func() { loadFromCache(ctx, files) })

				for range c.readers {
					reading.Go(func() { c.read(files, d) })
					synctest.Wait()
				}
				reading.Go(func() { readOnce(fileOf(files, d.read)) })
				readOnce(fileOf(log, d.read))
				reading.Wait()
				cancel()
				watching.Wait()
			})
		})
	}
}

func expectHealthy(ctx context.Context, t *testing.T, w *Watchdog) {
	for wait.Sleep(ctx, checkEvery) {
		if err, slow := w.check(), w.Slow(); err != nil || slow != "" {
			t.Errorf("check returned %v, and Slow %q", err, slow)
			return
		}
	}
}

// TestHangingReadOnSlowDisk lets one read hang while a crowd keeps 2 s of work in the queue.
func TestHangingReadOnSlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		d, w := new(slowDisk), New()
		var reading sync.WaitGroup
		for range 600 {
			reading.Go(func() {
				for ctx.Err() == nil {
					readOnce(fileOf(w, d.read))
				}
			})
		}
		reading.Go(func() { _, _ = fileOf(w, func() { <-ctx.Done() }).Size() })

		if err := w.Run(ctx); err == nil || !strings.Contains(err.Error(), "size of a.seg") {
			t.Errorf("Run returned %v", err)
		}
		cancel()
		reading.Wait()
	})
}

func TestWatchedReadAllocatesNothing(t *testing.T) {
	f := fileOf(New(), func() {})
	if n := testing.AllocsPerRun(1000, func() { disk.ReadAhead(f, 0, 1); readOnce(f) }); n != 0 {
		t.Errorf("got %v allocations per read", n)
	}
}
