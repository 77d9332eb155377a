// Package wal stores Raft's log. It only appends to files, so storing entries takes one write and one sync.
//
// Each write is a frame of records with checksums. After the sync, the log appends a seal: 8 bytes which prove to a
// later start that the frame was durable. format.go has the layout. The locations of all entries are in memory, and
// Open rebuilds them by reading all files. A later record replaces the entries at and after its index.
package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/internal/disk"

	"github.com/hashicorp/raft"
)

// keepBytes is the capacity of the largest buffer that is kept for reuse. All entries that group commit keeps pending
// fit into it.
const keepBytes = 5 << 20

// Whenever a file has grown by uncachedBytes, the log drops the file's pages from the page cache. The log is rarely
// read, so keeping these pages would only push data files out of the cache.
const uncachedBytes = 256 << 10

// Limits holds the size limits of a log, in bytes.
type Limits struct {
	File  int64 // the log starts a new file when the current file reaches this size
	Cache int64 // memory for the newest entries
}

// ErrDamaged means that a part of the log that was durable is missing or has changed.
var ErrDamaged = errors.New("the raft log is damaged")

// Log implements raft.LogStore and raft.CommitTrackingLogStore. It is safe for concurrent use.
type Log struct {
	fsys      disk.FS
	dir       string
	limits    Limits
	committed atomic.Uint64

	deleting disk.IOLock // held during DeleteRange; lock it before l.writing

	writing disk.IOLock // guards the next seven fields, and is held during each write
	files   []*file
	tail    *file // the file to append to, or nil if the next write must start a new file
	rotate  bool  // the next write must start a new file, too; see Rotate
	failed  error // sticky error; all later writes return it
	buffer  []byte
	stored  uint64 // the commit index of the last frame
	written bool   // a frame was written since the last call to StoreCommitIndex

	mu      sync.RWMutex // guards the following fields; not held during I/O
	first   uint64       // index of entries[0]
	entries []entry
	cached  uint64 // no entry before this index is in memory
	bytes   int64  // memory used by cached entries
}

// entry is the location of a log entry on disk, plus its cached copy.
type entry struct {
	file *file
	at   int64
	size int
	log  *raft.Log // nil if it isn't in memory
}

// memory estimates how many bytes the entry uses in the cache.
func (e *entry) memory() int64 {
	if e.log == nil {
		return 0
	}
	return int64(e.size) + 128
}

// Open opens the log in a directory and verifies all of it. It returns ErrDamaged if durable data is missing or
// fails its checksum. An incomplete write at the end was never acknowledged, and is ignored.
func Open(fsys disk.FS, dir string, limits Limits) (*Log, error) {
	return OpenReaching(fsys, dir, limits, End{})
}

// OpenReaching is like Open, but also returns ErrDamaged if the log ends before a position that it once had.
func OpenReaching(fsys disk.FS, dir string, limits Limits, reached End) (*Log, error) {
	l := &Log{fsys: fsys, dir: dir, limits: limits, deleting: disk.NewIOLock(), writing: disk.NewIOLock()}
	if err := fsys.MkdirAll(dir); err != nil {
		return nil, err
	}
	// A killed process may have left directory entries and data that are readable but not durable.
	if err := fsys.SyncDir(dir); err != nil {
		return nil, err
	}

	numbers, err := fileNumbers(fsys, dir)
	if err != nil {
		return nil, err
	}
	for _, number := range numbers {
		if err := l.load(number); err != nil {
			return nil, errors.Join(err, l.closeFiles())
		}
	}

	switch n, end := len(l.files), l.End(); {
	case n > 0 && l.files[n-1].continued:
		err = l.missing(end.File + 1)
	case reached.File > end.File || (reached.File == end.File && reached.Size > end.Size):
		err = fmt.Errorf("%w: it ends at %v, but had reached %v", ErrDamaged, end, reached)
	case n == 0:
		err = l.begin() // create a file now, so that a later start can tell a lost log from a new one
	default:
		err = l.repeatUnsealed(l.files[n-1], l.buffer)
	}
	l.buffer = nil // it has grown to the size of a whole file
	if err != nil {
		return nil, errors.Join(err, l.closeFiles())
	}
	return l, nil
}

// fileNumbers lists the files of a log, oldest first.
func fileNumbers(fsys disk.FS, dir string) (numbers []uint64, err error) {
	infos, err := fsys.List(dir)
	for _, info := range infos {
		var number uint64
		if _, err := fmt.Sscanf(info.Name(), "%d.wal", &number); err == nil && info.Name() == fileName(number) {
			numbers = append(numbers, number)
		}
	}
	return numbers, err
}

// repeatUnsealed copies the last frame of the newest file to a new file, unless a seal proves that it is durable. The
// sync of that frame may have failed. The page cache then still has the frame, but no later sync writes it to the disk.
// The argument b holds the whole file.
func (l *Log) repeatUnsealed(f *file, b []byte) error {
	if f.last == 0 || f.sealed(b, f.last) { // a file gets its name only after its first frame is durable
		return nil
	}

	// The start record names both possible ends of the old file: without the frame, and with it.
	records := f.frame(b, f.last)
	first := []*raft.Log{{Type: startType, Index: uint64(f.last), Term: uint64(f.size)}}
	for i := range len(records) - 1 {
		first = append(first, &records[i])
	}
	if err := l.beginWith(first); err != nil {
		return err
	}

	// From now on, read these entries from the copy.
	at := int64(sealBytes + recordSize(first[0]))
	for _, r := range first[1:] {
		l.put(r.Index, entry{file: l.tail, at: at, size: recordSize(r)})
		at += int64(recordSize(r))
	}
	f.size = f.last
	return nil
}

func (l *Log) missing(number uint64) error {
	return fmt.Errorf("%w: %s is missing", ErrDamaged, path.Join(l.dir, fileName(number)))
}

// load opens and verifies a file, and adds its entries to the log.
func (l *Log) load(number uint64) error {
	f := &file{number: number}
	var err error
	f.File, err = l.fsys.Append(path.Join(l.dir, fileName(number)))
	if err != nil {
		return err
	}
	l.files = append(l.files, f)
	if err := f.Sync(); err != nil {
		return err
	}

	size, err := f.Size()
	if err != nil {
		return err
	}
	l.buffer = slices.Grow(l.buffer[:0], int(size))[:size]
	b := l.buffer
	if _, err := f.ReadAt(b, 0); err != nil && err != io.EOF {
		return err
	}

	if err := checkMagic(b); err != nil {
		return fmt.Errorf("%s: %w", path.Join(l.dir, fileName(number)), err)
	}
	if end := size - sealBytes; end >= 0 {
		f.salt = binary.LittleEndian.Uint64(b)
		f.continued = binary.LittleEndian.Uint64(b[end:]) == ^f.seal(end)
	}

	for records := f.frame(b, 0); records != nil; records = f.frame(b, f.size) {
		if err := l.replay(f, records); err != nil {
			return err
		}
	}
	if f.size == 0 || f.sealed(b, f.size) {
		return l.damaged(f, f.size)
	}
	return nil
}

// replay applies one frame of the file that is being loaded, and advances f.size past that frame.
func (l *Log) replay(f *file, records []raft.Log) error {
	at := f.size + sealBytes
	for i := range records {
		r := &records[i]
		switch r.Type {
		case startType:
			if err := l.checkPrevious(f, int64(r.Index), int64(r.Term)); err != nil {
				return err
			}
		case endType:
			l.StageCommitIndex(r.Index)
		default:
			l.put(r.Index, entry{file: f, at: at, size: recordSize(r)})
		}
		at += int64(recordSize(r))
	}

	f.last = f.size
	f.size = nextBlock(at)
	return nil
}

// checkPrevious checks that the file before f exists, and that its valid frames end at the offset recorded in f.
// If f repeats a frame, the disk may or may not have the original, which ends at repeatedEnd.
func (l *Log) checkPrevious(f *file, end, repeatedEnd int64) error {
	n := len(l.files)
	if n == 1 {
		return nil // older files were deleted
	}

	if previous := l.files[n-2]; previous.number+1 != f.number {
		return l.missing(f.number - 1)
	} else if previous.size != end && previous.size != repeatedEnd {
		return l.damaged(previous, min(previous.size, end))
	}
	return nil
}

func (l *Log) damaged(f *file, at int64) error {
	return fmt.Errorf("%w: %s at byte %d", ErrDamaged, path.Join(l.dir, fileName(f.number)), at)
}

// write appends a frame and syncs it. It returns the position of the first record.
func (l *Log) write(records []*raft.Log) (f *file, at int64, err error) {
	if l.failed != nil {
		return nil, 0, l.failed
	}
	defer func() {
		if err != nil && !disk.IsShortage(err) {
			l.failed = err
		}
	}()

	if l.tail == nil || l.rotate || l.tail.size >= l.limits.File {
		if err := l.begin(); err != nil {
			return nil, 0, err
		}
	}

	f = l.tail
	l.stored = l.committed.Load()
	l.written = true
	frame := f.appendFrame(l.buffer[:0], f.size, l.stored, records)
	if cap(frame) <= keepBytes {
		l.buffer = frame
	}

	// The file already ends with this frame's seal.
	if _, err := f.Write(frame[sealBytes:]); err != nil {
		l.tail = nil
		return nil, 0, err
	}
	if err := f.Sync(); err != nil {
		return nil, 0, err
	}

	if f.size%uncachedBytes+int64(len(frame)) >= uncachedBytes {
		disk.Forget(f.File)
	}
	at = f.size + sealBytes
	f.size += int64(len(frame))

	// Write the seal that starts the next frame. It proves that this frame was synced. If the frame is damaged later,
	// Open reports the damage instead of ignoring the frame as an incomplete write.
	if _, err := f.Write(binary.LittleEndian.AppendUint64(nil, f.seal(f.size))); err != nil {
		l.tail = nil
	}
	return f, at, nil
}

// begin starts a new file.
func (l *Log) begin() error {
	start := &raft.Log{Type: startType}
	if n := len(l.files); n > 0 {
		start.Index = uint64(l.files[n-1].size)
	}
	return l.beginWith([]*raft.Log{start})
}

// beginWith starts a new file with the records of its first frame.
func (l *Log) beginWith(records []*raft.Log) error {
	// The new file records the size of the old file, so no more frames may go to the old file. This holds even if begin
	// fails, because the new file may already be on disk.
	l.tail = nil
	l.rotate = false

	f := &file{number: 1, salt: newSalt()}
	if n := len(l.files); n > 0 {
		f.number = l.files[n-1].number + 1
	}

	frame := f.appendFrame(nil, 0, l.committed.Load(), records)
	f.size = int64(len(frame))
	frame = binary.LittleEndian.AppendUint64(frame, f.seal(f.size))
	err := disk.WriteBytes(l.fsys, l.dir, fileName(f.number), frame)
	if err != nil {
		return err
	}

	f.File, err = l.fsys.Append(path.Join(l.dir, fileName(f.number)))
	if err != nil {
		return err
	}

	if n := len(l.files); n > 0 {
		l.files[n-1].markContinued()
	}
	l.files = append(l.files, f)
	l.tail = f
	return nil
}

// Rotate makes the next write start a new file, and returns the index of the last entry, or 0. When DeleteRange has
// deleted that entry, the disk has nothing that was written before the call.
func (l *Log) Rotate() (last uint64) {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.rotate = true
	last, _ = l.LastIndex() // it never fails
	return last
}

// StoreLog implements raft.LogStore.
func (l *Log) StoreLog(log *raft.Log) error { return l.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. It replaces all stored entries at or after logs[0].Index. If there is a gap
// before that index, all older entries are discarded.
func (l *Log) StoreLogs(logs []*raft.Log) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	f, at, err := l.write(logs)
	if err != nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, log := range logs {
		l.put(log.Index, entry{f, at, recordSize(log), log})
		at += int64(recordSize(log))
	}

	// Evict the oldest entries until the cache fits. The newest one always stays.
	for l.cached = max(l.cached, l.first); l.bytes > l.limits.Cache && l.cached < l.end()-1; l.cached++ {
		l.forget(l.cached, l.cached+1)
	}
	return nil
}

// End is the position after the last frame. It never decreases, because the log only appends.
type End struct {
	File uint64 // the number of the newest file
	Size int64  // the bytes of its frames
}

func (e End) String() string { return fmt.Sprintf("byte %d of %s", e.Size, fileName(e.File)) }

// End returns how far the log is durable. After Close, it returns the zero value.
func (l *Log) End() End {
	l.writing.Lock()
	defer l.writing.Unlock()
	if len(l.files) == 0 {
		return End{}
	}
	f := l.files[len(l.files)-1]
	return End{f.number, f.size}
}

// end returns the index after the last entry.
func (l *Log) end() uint64 { return l.first + uint64(len(l.entries)) }

// put makes e the last entry, at the given index. If that index doesn't connect to the log, e becomes the only entry.
func (l *Log) put(index uint64, e entry) {
	if index < l.first || index > l.end() {
		l.forget(l.first, l.end())
		l.first = index
		l.entries = nil
	}

	l.forget(index, l.end())
	l.entries = append(l.entries[:index-l.first], e)
	l.bytes += e.memory()
	l.cached = min(l.cached, index)
}

// forget evicts the entries [from, to) from the cache.
func (l *Log) forget(from, to uint64) {
	for i := from; i < to; i++ {
		e := &l.entries[i-l.first]
		l.bytes -= e.memory()
		e.log = nil
	}
}

// DeleteRange implements raft.LogStore, but only deletes entries from the start of the log. Use StoreLogs to replace
// entries at the end. Deleted entries can reappear after a crash, unless the call emptied the log.
//
// Deleting a large file can take 100 ms. StoreLogs doesn't wait for that.
func (l *Log) DeleteRange(first, last uint64) error {
	l.deleting.Lock()
	defer l.deleting.Unlock()
	needed, err := l.dropEntries(first, last)
	if needed == nil {
		return err
	}

	for f := l.markOldest(needed); f != nil; f = l.markOldest(needed) {
		if err := l.deleteOldest(f); err != nil {
			return err
		}
	}
	return nil
}

// dropEntries removes entries from memory, and returns the oldest file that is still needed. It returns nil if
// it has changed nothing.
func (l *Log) dropEntries(first, last uint64) (needed *file, err error) {
	l.writing.Lock()
	defer l.writing.Unlock()

	end := min(last+1, l.end()) // l.end() can't change while we hold l.writing
	switch {
	case l.failed != nil:
		return nil, l.failed
	case end <= l.first:
		return nil, nil
	case first > l.first:
		return nil, fmt.Errorf("delete entries %d to %d of the raft log: it starts at %d", first, last, l.first)
	case end == l.end(): // the log becomes empty; with a new file, all the old ones can be deleted
		if err := l.begin(); err != nil {
			return nil, err
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.forget(l.first, end)
	l.entries = l.entries[end-l.first:]
	l.first = end

	if len(l.entries) == 0 {
		return l.tail, nil
	}
	return l.entries[0].file, nil
}

// markOldest marks the oldest file as obsolete and returns it. It returns nil if that file is the needed one.
func (l *Log) markOldest(needed *file) *file {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.files[0] == needed {
		return nil
	}
	l.files[0].obsolete = true
	return l.files[0]
}

// deleteOldest deletes the file that markOldest has returned.
func (l *Log) deleteOldest(f *file) error {
	if err := l.fsys.Remove(path.Join(l.dir, fileName(f.number))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// Sync after each removal, so that a crash can't leave a gap in the file numbers.
	if err := l.fsys.SyncDir(l.dir); err != nil {
		return err
	}
	_ = f.Close() // it has been synced

	l.writing.Lock()
	defer l.writing.Unlock()
	l.files = l.files[1:]
	return nil
}

// CheckFiles calls undelete on each file, to restore files that another program has deleted. Each of these calls blocks
// writes to the log. CheckFiles returns ErrDamaged if a file was truncated.
func (l *Log) CheckFiles(undelete func(disk.File) (bool, error)) (all error) {
	for number := uint64(0); ; number++ {
		l.writing.Lock() // for one file at a time, so that new entries don't wait long
		i := slices.IndexFunc(l.files, func(f *file) bool { return f.number >= number && !f.obsolete })
		if i < 0 {
			l.writing.Unlock()
			return all
		}

		f := l.files[i]
		size, err := f.Size()
		if err == nil && size < f.size {
			err = l.damaged(f, size)
		} else if err == nil {
			_, err = undelete(f.File)
		}
		l.writing.Unlock()

		number = f.number
		all = errors.Join(all, err) // continue after an error, to restore the other files
	}
}

// FirstIndex implements raft.LogStore.
func (l *Log) FirstIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if len(l.entries) == 0 {
		return 0, nil
	}
	return l.first, nil
}

// LastIndex implements raft.LogStore.
func (l *Log) LastIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if len(l.entries) == 0 {
		return 0, nil
	}
	return l.end() - 1, nil
}

func (l *Log) entry(index uint64) (e entry, ok bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if index < l.first || index >= l.end() {
		return e, false
	}
	return l.entries[index-l.first], true
}

// GetLog implements raft.LogStore.
func (l *Log) GetLog(index uint64, log *raft.Log) error {
	e, ok := l.entry(index)
	if !ok {
		return raft.ErrLogNotFound
	}
	if e.log != nil {
		*log = *e.log
		return nil
	}

	b := make([]byte, e.size)
	_, err := e.file.ReadAt(b, e.at)
	if err == nil {
		*log, ok = e.file.record(b, e.at)
		if !ok {
			err = l.damaged(e.file, e.at)
		}
	}

	if _, ok := l.entry(index); !ok { // it was deleted meanwhile
		return raft.ErrLogNotFound
	}
	return err
}

// StageCommitIndex implements raft.CommitTrackingLogStore. The index becomes durable with the next write to the log.
func (l *Log) StageCommitIndex(index uint64) error {
	for old := l.committed.Load(); index > old && !l.committed.CompareAndSwap(old, index); {
		old = l.committed.Load()
	}
	return nil
}

// StoreCommitIndex writes the commit index if it has advanced and the log has been idle since the previous call.
// Without this write, an idle node that is killed would forget that its last entries are committed.
func (l *Log) StoreCommitIndex() (err error) {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.tail != nil && !l.written && l.committed.Load() > l.stored {
		_, _, err = l.write(nil)
	}
	l.written = false
	return err
}

// GetCommitIndex implements raft.CommitTrackingLogStore.
func (l *Log) GetCommitIndex() (uint64, error) { return l.committed.Load(), nil }

// Close stores the commit index and closes the files.
func (l *Log) Close() (err error) {
	l.deleting.Lock()
	defer l.deleting.Unlock()
	l.writing.Lock()
	defer l.writing.Unlock()

	if l.tail != nil && l.failed == nil {
		_, _, err = l.write(nil)
	}
	return errors.Join(err, l.closeFiles())
}

func (l *Log) closeFiles() (err error) {
	for _, f := range l.files {
		err = errors.Join(err, f.Close())
	}
	l.files = nil
	l.tail = nil
	l.failed = fs.ErrClosed
	return err
}
