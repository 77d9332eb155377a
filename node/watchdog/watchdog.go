// Package watchdog notices a disk that hangs, so that the node can stop and leave its work to the others. A node has
// one watchdog for its Raft log and snapshots, and one for its data files.
package watchdog

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
)

// Deadline is the time limit for a watched operation: calling the log store, or changing a data file. A read gets this
// time plus its wait in the disk's queue; see reads.go.
const Deadline = 10 * time.Second

const checkEvery = Deadline / 10

// Watchdog notices operations that hang. A leader with a hanging disk would otherwise send heartbeats forever, and no
// other node would take over. A node whose reads hang would still answer pings, and so keep its clients. The watchdog
// also notices a directory that can't be synced. Safe for concurrent use.
type Watchdog struct {
	reads readWatch

	mu         sync.Mutex
	operations map[*operation]struct{} // in progress
	failedSync error                   // the first one of a directory
}

type operation struct {
	what string
	// taken grows by checkEvery at each check. The watchdog counts checks instead of reading the clock, so a pause of the
	// process or machine adds nothing.
	taken time.Duration
}

// New returns an idle watchdog.
func New() *Watchdog { return &Watchdog{operations: make(map[*operation]struct{})} }

// Begin starts watching an operation. Call the returned function when the operation has finished.
func (w *Watchdog) Begin(what string) (end func()) {
	o := &operation{what: what}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.operations[o] = struct{}{}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.operations, o)
	}
}

// BeginRead starts watching a read, such as "opening" a file with that name. Call End on the result.
func (w *Watchdog) BeginRead(verb, name string) PendingRead { return w.reads.begin(verb, name) }

// ShareDisk says that the reads that other watches may use the same disk. While those are queued, w gives its own reads
// more time.
func (w *Watchdog) ShareDisk(other *Watchdog) { w.reads.neighbor.Store(&other.reads) }

// Busy reports whether an operation or a read is in progress.
func (w *Watchdog) Busy() bool {
	reading := false
	w.reads.each(func(*read) { reading = true })

	w.mu.Lock()
	defer w.mu.Unlock()
	return reading || len(w.operations) > 0
}

// overdue returns the operation or read that has used the most of Deadline, if one has used at least the given time.
func (w *Watchdog) overdue(atLeast time.Duration) (worst operation, allowed time.Duration, found bool) {
	most := atLeast
	consider := func(o operation, used time.Duration) {
		if used > most || (used == most && o.what > worst.what) {
			worst, allowed, found, most = o, o.taken-used+Deadline, true, used
		}
	}

	w.reads.each(func(r *read) {
		if used := r.unexplained(); used >= most {
			consider(operation{r.verb + " " + r.name, r.taken}, used)
		}
	})

	w.mu.Lock()
	defer w.mu.Unlock()
	for o := range w.operations {
		consider(*o, o.taken)
	}
	return worst, allowed, found
}

// Slow describes an operation or a read that has already used a third of Deadline, or returns "".
func (w *Watchdog) Slow() string {
	if o, _, found := w.overdue(Deadline / 3); found {
		return fmt.Sprintf("%s has taken %v", o.what, o.taken)
	}
	return ""
}

// Run returns an error when an operation takes longer than Deadline, or the sync of a directory has failed. It returns
// nil when ctx ends.
func (w *Watchdog) Run(ctx context.Context) error {
	tick := time.Tick(checkEvery)
	for wait.For(ctx, tick) {
		if err := w.check(); err != nil {
			return err
		}
	}
	return nil
}

// check counts one check for each operation and read, and returns the error for Run, or nil.
func (w *Watchdog) check() error {
	w.reads.check()

	w.mu.Lock()
	for o := range w.operations {
		o.taken += checkEvery
	}
	failedSync := w.failedSync
	w.mu.Unlock()

	if failedSync != nil {
		return fmt.Errorf("the disk has failed: %w", failedSync)
	}
	if o, allowed, found := w.overdue(Deadline + checkEvery); found {
		return fmt.Errorf("the disk hangs: %s has taken %v, at most %v is allowed", o.what, o.taken, allowed)
	}
	return nil
}

// noteSync takes the result of a directory's sync, and returns the one for the caller. The first failure is final.
//
// A file whose sync fails is written again, but all tasks share the directories. For example, a purge fails to sync the
// one with the segments, and retries. The sync for the next segment could then succeed without making it durable, and
// the log would drop its messages.
func (w *Watchdog) noteSync(err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failedSync == nil && disk.IsFailedSync(err) {
		w.failedSync = err
	}
	return cmp.Or(w.failedSync, err)
}

// Files wraps f and watches each call. Don't use it for an object store, whose outage is no fault of this node.
func (w *Watchdog) Files(f disk.FS) disk.FS { return watchedFS{f, w} }

type watchedFS struct {
	disk.FS
	watchdog *Watchdog
}

// Create implements disk.FS.
func (f watchedFS) Create(name string) (disk.File, error) {
	defer f.watchdog.Begin("creating " + name)()
	file, err := f.FS.Create(name)
	return watchedFile{file, f.watchdog, name}, err
}

// Append implements disk.FS.
func (f watchedFS) Append(name string) (disk.File, error) {
	defer f.watchdog.Begin("opening " + name)()
	file, err := f.FS.Append(name)
	return watchedFile{file, f.watchdog, name}, err
}

// Open implements disk.FS.
func (f watchedFS) Open(name string) (disk.File, error) {
	defer f.watchdog.BeginRead("opening", name).End()
	file, err := f.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return watchedFile{file, f.watchdog, name}, nil
}

// List implements disk.FS.
func (f watchedFS) List(dir string) ([]fs.FileInfo, error) {
	defer f.watchdog.BeginRead("listing", dir).End()
	return f.FS.List(dir)
}

// MkdirAll implements disk.FS.
func (f watchedFS) MkdirAll(dir string) error {
	defer f.watchdog.Begin("creating directory " + dir)()
	return f.FS.MkdirAll(dir)
}

// Rename implements disk.FS.
func (f watchedFS) Rename(oldName, newName string) error {
	defer f.watchdog.Begin("renaming " + oldName)()
	return f.FS.Rename(oldName, newName)
}

// Remove implements disk.FS.
func (f watchedFS) Remove(name string) error {
	defer f.watchdog.Begin("removing " + name)()
	return f.FS.Remove(name)
}

// SyncDir implements disk.FS.
func (f watchedFS) SyncDir(dir string) error {
	defer f.watchdog.Begin("syncing directory " + dir)()
	return f.watchdog.noteSync(f.FS.SyncDir(dir))
}

type watchedFile struct {
	disk.File
	watchdog *Watchdog
	name     string
}

// Write implements disk.File.
func (f watchedFile) Write(b []byte) (int, error) {
	defer f.watchdog.Begin("writing " + f.name)()
	return f.File.Write(b)
}

// Sync implements disk.File.
func (f watchedFile) Sync() error {
	defer f.watchdog.Begin("syncing " + f.name)()
	return f.File.Sync()
}

var _ disk.Buffered = watchedFile{} // otherwise each piece would be synced

// WriteBehind implements disk.Buffered.
func (f watchedFile) WriteBehind() error {
	defer f.watchdog.Begin("syncing " + f.name)()
	return disk.WriteBehind(f.File)
}

// ReadAt implements disk.File.
func (f watchedFile) ReadAt(b []byte, off int64) (int, error) {
	defer f.watchdog.BeginRead("reading", f.name).End()
	return f.File.ReadAt(b, off)
}

// ReadIfCached implements disk.Impatient.
func (f watchedFile) ReadIfCached(b []byte, off int64) bool {
	defer f.watchdog.BeginRead("reading", f.name).End()
	return disk.ReadIfCached(f.File, b, off)
}

// Size implements disk.File.
func (f watchedFile) Size() (int64, error) {
	defer f.watchdog.BeginRead("getting the size of", f.name).End()
	return f.File.Size()
}

// Close implements disk.File.
func (f watchedFile) Close() error {
	defer f.watchdog.BeginRead("closing", f.name).End()
	return f.File.Close()
}

// ReadAhead implements disk.Cached. The call blocks while the device's queue is full.
func (f watchedFile) ReadAhead(off, n int64) {
	defer f.watchdog.BeginRead("reading ahead in", f.name).endReadAhead()
	disk.ReadAhead(f.File, off, n)
}

// Forget implements disk.Cached.
func (f watchedFile) Forget() {
	defer f.watchdog.BeginRead("dropping the cached pages of", f.name).End()
	disk.Forget(f.File)
}
