package segments

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments/files"
	"chorale/segments/scan"
)

// Reader reads the wanted messages of the history in order. It is not safe for concurrent use.
//
// It takes the next message from a memtable if one has it. Otherwise it opens a scan.Scan on the files of that range.
// The scan loads one window at a time: the wanted messages of consecutive seqs, sorted in memory. A small reader gets
// one scan for many ranges; see direct.go. A reader that stalls gives its window and its files back, and loads them
// again at the next Read.
type Reader struct {
	h    *History
	q    *scan.Query
	pos  uint64 // the last seq that was returned or skipped
	stop uint64 // Read stops at this seq
	end  uint64 // the caller will probably close the reader after this seq

	// These fields locate the next message: r.serial identifies its memtable, and r.at is its position there. The reader
	// holds no pointer to the memtable, because an idle reader would then prevent it from being freed.
	serial uint64
	at     recordPos

	fromMemory int64  // bytes examined in memtables
	loaded     uint64 // last seq of the newest window
	detached   uint64 // History.detached at the last Read
	large      bool   // a direct read has given up

	// mu guards the remaining fields. It is held during Read. Reader.checkStall is the only other user.
	mu    sync.Mutex
	scan  *scan.Scan // reads the range that contains seq pos+1; nil unless files are being read
	ahead ahead
	stall stall
}

// NewReader returns a reader of the selected messages, starting at seq after+1. The caller must call Close.
func (h *History) NewReader(sel *topic.Selection, after uint64) *Reader {
	return &Reader{h: h, q: scan.NewQuery(sel), pos: after, stop: math.MaxUint64}
}

// StopAt tells Read to stop at seq. Read may still return later messages that it has already loaded.
func (r *Reader) StopAt(seq uint64) { r.stop = seq }

// EndAt says that the caller will probably close the reader after seq. That makes a short read of many topics
// cheap, but reading on costs more. It doesn't stop Read.
func (r *Reader) EndAt(seq uint64) { r.end = seq }

// Loaded returns the last seq of the newest window. Reading up to there adds nothing to BytesExamined, unless the
// reader stalls. A Read that begins inside a window ends with it, so the caller can pause there and waste nothing.
func (r *Reader) Loaded() uint64 { return r.loaded }

// Wanted is a set with at most one message per topic.
// A read of the latest values uses it to skip all other messages.
type Wanted = scan.Wanted

// Only narrows the selection to the messages in w. It has no effect on memtables, from which the reader still returns
// all selected messages. Call this method before Read.
func (r *Reader) Only(w Wanted) { r.q.Only = w }

// Owner tells a reader how it shares the node with other readers. The zero value is valid.
type Owner struct {
	// Tenant identifies the readers that share one place in the queue for memory.
	Tenant uint64
	// Yield, if not nil, is called between short steps while Read reads files. One Read can take tens of milliseconds.
	// If Yield fails, Read returns its error.
	Yield func() error
	// Queued, if not nil, reports whether the owner is waiting for its turn to call Read. The reader then doesn't count as
	// stalled. Any goroutine may call this function.
	Queued func() bool
	// Impatient makes Read fail with ErrMustWait unless a direct read finds the files' part in memory, and the memtables'
	// part is short.
	Impatient bool
	// TakesBlocks, if not nil, is asked during Read before each large window. If it returns true, one Read returns that
	// whole window, whatever its limit, with stubs for the messages of whole blocks. bytes estimates their stored size.
	TakesBlocks func(bytes int64) bool
}

// SetOwner sets the owner. Call it before Read.
func (r *Reader) SetOwner(o Owner) {
	r.q.Tenant = o.Tenant
	r.q.Yield = o.Yield
	r.q.Impatient = o.Impatient
	r.q.TakesBlocks = o.TakesBlocks
	r.stall.queued = o.Queued
}

// Skip moves the reader forward, so that it continues after seq.
func (r *Reader) Skip(seq uint64) {
	if seq <= r.pos {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.pos = seq
	r.serial = 0 // r.at is no longer valid
	if r.scan != nil {
		r.scan.Skip(seq)
	}
}

// BytesRead returns how many bytes this reader has read from files.
func (r *Reader) BytesRead() int64 { return r.q.BytesRead }

// BytesExamined returns how many bytes of indexes and records this reader has examined, from files or from memory.
func (r *Reader) BytesExamined() int64 { return r.q.BytesExamined + r.fromMemory }

// Bytes returns the memory of the loaded messages, unless they count against Options.WindowBytes.
func (r *Reader) Bytes() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.scan == nil {
		return 0
	}
	return r.scan.Unreserved()
}

// scanBudget limits the bytes that one Read examines. So even if nothing matches, Read returns regularly, and the
// caller can check its context and report progress.
const scanBudget = 16 << 20

// Read appends the wanted messages to dst as padded records. Only the first record may exceed the byte limit. Read may
// append nothing even if there is more to read, and doesn't advance while it loads a large window. The reader is at the
// end if Progress.Scanned equals History.End. If Waiting is true afterwards, call Wait before the next Read.
//
// Errors are ErrExpired, ErrNotHere, ErrCorrupt and disk errors. dst and Progress are valid even after an error. After
// ErrCorrupt, the damaged file counts as missing, so Read can return ErrNotHere until the node has a good copy.
func (r *Reader) Read(dst []byte, limit int) ([]byte, message.Progress, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.watchStall()

	// An erasure has asked all readers to give back their files, which may have erased messages.
	if n := r.h.detached.Load(); n != r.detached {
		r.detached = n
		r.detach()()
	}
	if r.q.Only == nil { // a reader with Only stops often, but skips no wanted block
		r.q.Until = r.stop
	}

	stop := r.stop
	if r.pos < r.loaded {
		stop = min(stop, r.loaded)
	}

	out := scan.Output{Bytes: dst, Limit: len(dst) + limit}
	var err error
	for spent := int64(0); err == nil && spent < scanBudget && !out.Full && r.pos < stop; {
		var n int64
		if n, err = r.step(&out); n == 0 {
			break
		}
		spent += n

		// return now: reading the next range may be slow and yield only a few messages
		if r.q.Only != nil && out.Count > 0 && r.scan == nil {
			break
		}
	}
	return out.Bytes, message.Progress{Count: out.Count, Scanned: r.pos, Blocks: out.Blocks}, err
}

// step reads the next messages from a memtable or from files. It returns roughly how many bytes it has examined. A
// result of 0 tells Read to stop.
func (r *Reader) step(out *scan.Output) (n int64, err error) {
	if r.scan != nil {
		return r.stepFile(out)
	}

	end, v := r.h.visible()
	next := r.pos + 1
	switch {
	case next > end:
		return 0, nil
	case next < v.manifest.Oldest():
		return 0, fmt.Errorf("%w: position %d, the oldest message is %d", ErrExpired, next, v.manifest.Oldest())
	}

	if m, last := v.memtableAt(next, end); m != nil {
		if !m.use(func() { n, err = r.stepMemory(out, m, last) }) {
			return 1, nil // the next step uses a newer view
		}
		return n, err
	}
	if v.manifest.Find(next) == len(v.files) {
		return 0, nil // a Restore is in progress
	}

	if n, err := r.readDirect(v); n > 0 || err != nil {
		return n, err
	}
	if r.q.Impatient {
		return 0, ErrMustWait
	}
	return r.openRange(v, out)
}

// impatientMemoryBytes is how much of the memtables an impatient reader searches. They have no index, and can be far
// larger than the tip.
const impatientMemoryBytes = 1 << 20

func (r *Reader) stepMemory(out *scan.Output, m *memtable, last uint64) (int64, error) {
	budget := int64(scanBudget)
	if r.q.Impatient {
		if budget = impatientMemoryBytes - r.fromMemory; budget <= 0 {
			return 0, ErrMustWait
		}
	}

	if r.serial != m.serial {
		r.serial, r.at = m.serial, m.seek(r.pos+1)
	}

	// readers without Only ignore r.stop here; otherwise their short reads might never catch up with the tip
	if r.q.Only != nil {
		last = min(last, r.stop)
	}

	spent := int64(0)
	for r.pos < last && spent < budget {
		b, next := m.at(r.at)
		if r.q.Wants(message.Record(b).Topic()) && !out.Add(b) {
			break
		}
		r.at = next
		r.pos++
		spent += int64(len(b))
	}
	r.fromMemory += spent
	return spent, nil
}

// openRange sets r.scan to a scan of the files that have the next message, unless it must wait for the object store.
func (r *Reader) openRange(v *view, out *scan.Output) (int64, error) {
	before := r.q.BytesExamined
	r.q.End = r.end
	x, _, err := r.choose(v, r.pos+1)

	if early := r.openedAhead(); early != nil {
		if early.Remote() {
			r.readAhead(v, early.Last)
			if early.Waiting() != nil {
				r.ahead.awaited = early
				return 0, nil
			}
		}

		// If the reader hasn't waited for it, an error may be old. The range is then opened again.
		awaited := early == r.ahead.awaited
		var failed error
		r.scan, failed = r.ahead.pop().Take(r.q)
		if awaited && failed != nil {
			err = failed
		}
	}

	if r.scan == nil && err == nil {
		if len(x.Files) == 0 {
			r.pos = x.Last
			r.serial = 0
			return 1, nil
		}
		if x.Remote() {
			r.readAhead(v, x.Last)
			r.await(out, func() *scan.Early { return r.h.scanner.OpenRemote(r.q, x, r.pos) })
			return 0, nil
		}
		r.scan, err = r.h.scanner.Open(r.q, x, r.pos, scan.AheadBytes)
	}

	switch {
	case r.scan != nil:
	case errors.Is(err, files.ErrDropped):
		return 1, nil // the next step uses a newer view
	default:
		return 0, err
	}

	r.scan.Skip(r.pos)
	if isNewRange := r.ahead.adapted != x.Last; isNewRange {
		r.ahead.adapted = x.Last
		r.ahead.adapt(r.scan.Ahead() + int(r.q.BytesExamined-before))
	}
	r.readAheadInTime()
	return r.q.BytesExamined - before + 1, nil
}

// choose picks the files of the range at seq that may contain wanted messages. It also returns the total number of
// files in the range. If a needed file isn't on this node, choose uses the old files from before the merge, or else the
// object store.
func (r *Reader) choose(v *view, seq uint64) (chosen scan.Range, all int, err error) {
	i := v.manifest.Find(seq)
	list := v.filesAt(seq)
	x := scan.Range{First: v.manifest.Files[i].First, Last: v.manifest.Files[i].Last}
	for j := range list {
		m := &v.manifest.Files[i+j]
		if !r.q.Concerns(m) {
			continue
		}
		if list[j] == nil {
			if old, ok := v.supersededAt(seq); ok {
				unwanted := func(f *file) bool { return !r.q.Concerns(&f.Meta) }
				x = scan.Range{First: old.first, Last: old.last, Files: slices.DeleteFunc(slices.Clone(old.files), unwanted)}
				return x, len(old.files), nil
			}
		}

		f := v.source(i + j)
		if f == nil {
			return x, 0, &MissingError{Meta: *m, Position: seq}
		}
		x.Files = append(x.Files, f)
	}
	return x, len(list), nil
}

// stepFile appends the remaining messages of the scan's current window, or loads the next window.
func (r *Reader) stepFile(out *scan.Output) (int64, error) {
	c, before := r.scan, len(out.Bytes)
	if r.pos < c.End() {
		r.pos = c.Emit(out, r.pos)
		if c.Done() && r.pos == c.End() { // a small reader then holds no files when its Read returns
			r.closeScan()
		}
		return int64(len(out.Bytes)-before) + 1, nil
	}
	if c.Done() {
		r.closeScan()
		return 1, nil
	}

	r.q.End = r.end
	if r.pos < r.loaded { // a window that was given back ends where it did, as Loaded has promised
		r.q.End = r.loaded
	}

	if c.NeedsDownload() {
		r.await(out, c.Download)
		return 0, nil
	}

	end := c.End()
	n, err := c.Load()
	if err != nil {
		r.closeScan()
		if c.IsDirect() {
			return r.leaveDirect(err)
		}
		return 0, err
	}
	if c.Waiting() != nil {
		return 0, nil
	}

	r.stall.blocking = 0
	if isComplete := c.End() != end; isComplete {
		r.loaded = c.End()
		r.readAheadInTime()
	}
	return n + 1, nil
}

func (r *Reader) closeScan() {
	if r.scan != nil {
		r.scan.Close()
		r.scan = nil
	}
}

// Close releases files and memory.
func (r *Reader) Close() {
	r.mu.Lock()
	r.stall.stop()
	release := r.detach()
	r.mu.Unlock()
	release()
}

// detach takes the scans away from the reader, and returns a function that closes them. The next Read opens them again.
// The caller holds r.mu.
func (r *Reader) detach() (release func()) {
	c, early := r.scan, r.ahead.ranges
	r.scan = nil
	r.ahead = ahead{}
	return func() {
		if c != nil {
			c.Close()
		}
		for _, e := range early {
			e.Discard()
		}
	}
}
