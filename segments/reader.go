package segments

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"chorale/message"
	"chorale/segments/files"
	"chorale/segments/scan"
	"chorale/topic"
)

// Reader reads the wanted messages of the history in order. Not safe for concurrent use.
type Reader struct {
	h    *History
	q    *scan.Query
	pos  uint64 // the last seq that was returned or skipped
	stop uint64 // see StopAt

	early *scan.Early // see openTwoRanges; may be nil

	// These fields locate the next message: r.serial identifies its memtable, and r.at is its position there. The reader
	// holds no pointer to the memtable, because an idle reader would then prevent it from being freed.
	serial uint64
	at     recordPos

	fromMemory int64 // bytes examined in memtables

	scan  *scan.Scan // reads the range that contains seq pos+1; nil unless files are being read
	ahead ahead
}

// NewReader returns a reader of the selected messages, starting at seq after+1. The caller must call Close.
func (h *History) NewReader(sel *topic.Selection, after uint64) *Reader {
	return &Reader{h: h, q: scan.NewQuery(sel), pos: after, stop: math.MaxUint64}
}

// StopAt tells Read to stop at seq. Read may still return later messages that it has already loaded.
func (r *Reader) StopAt(seq uint64) { r.stop = seq }

// Wanted is a set with at most one message per topic.
type Wanted = scan.Wanted

// Only narrows the selection to the messages in w. It has no effect on memtables, from which the reader still returns all
// selected messages. Call this method before Read.
func (r *Reader) Only(w Wanted) { r.q.Only = w }

// YieldWith sets a function that Read calls between short steps while it reads files. One Read can take tens of milliseconds.
func (r *Reader) YieldWith(yield func()) { r.q.Yield = yield }

// Skip moves the reader forward, so that it continues after seq. It does nothing if the reader is scanning a range of files
// that ends after seq.
func (r *Reader) Skip(seq uint64) {
	if seq > r.pos && (r.scan == nil || seq >= r.scan.Last()) {
		r.closeScan()
		r.pos, r.serial = seq, 0
	}
}

// BytesRead returns how many bytes this reader has read from files.
func (r *Reader) BytesRead() int64 { return r.q.BytesRead }

// BytesExamined returns how many bytes of indexes and records this reader has examined, from files or from memory.
func (r *Reader) BytesExamined() int64 { return r.q.BytesExamined + r.fromMemory }

// scanBudget limits the bytes that one Read examines. So even if nothing matches, Read returns regularly, and the caller can
// check its context and report progress.
const scanBudget = 16 << 20

// Read appends the wanted messages to dst as padded records. Only the first record may exceed the byte limit. Read may
// append nothing even if there is more to read. The reader is at the end if Progress.Scanned equals History.End.
//
// Errors are ErrExpired, ErrNotHere, ErrCorrupt and disk errors. dst and Progress are valid even after an error. After
// ErrCorrupt, the damaged file counts as missing, so Read can return ErrNotHere until the node has a good copy.
func (r *Reader) Read(dst []byte, limit int) ([]byte, message.Progress, error) {
	out := scan.Output{Bytes: dst, Limit: len(dst) + limit}
	var err error
	for spent := int64(0); err == nil && spent < scanBudget && !out.Full && r.pos < r.stop; {
		var n int64
		if n, err = r.step(&out); n == 0 {
			break
		}
		spent += n
		if r.q.Only != nil && out.Count > 0 && r.scan == nil { // return now: reading the next range may be slow and yield only a few messages
			break
		}
	}
	return out.Bytes, message.Progress{Count: out.Count, Scanned: r.pos}, err
}

// step reads the next messages from a memtable or from files. It returns roughly how many bytes it has examined. A result of
// 0 tells Read to stop.
func (r *Reader) step(out *scan.Output) (int64, error) {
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
		return r.stepMemory(out, m, last), nil
	}
	if v.manifest.Find(next) == len(v.files) {
		return 0, nil // a Restore is in progress
	}
	if r.q.Only != nil && r.h.o.Go != nil {
		return r.openTwoRanges(v)
	}
	return r.openRange(v)
}

func (r *Reader) stepMemory(out *scan.Output, m *memtable, last uint64) int64 {
	if r.serial != m.serial {
		r.serial, r.at = m.serial, m.seek(r.pos+1)
	}
	if r.q.Only != nil { // readers without Only ignore r.stop here; otherwise their short reads might never catch up with the tip
		last = min(last, r.stop)
	}
	spent := int64(0)
	for r.pos < last && spent < scanBudget {
		b, next := m.at(r.at)
		if r.q.Wants(message.Record(b).Topic()) && !out.Add(b) {
			break
		}
		r.at = next
		r.pos++
		spent += int64(len(b))
	}
	r.fromMemory += spent
	return spent
}

// openRange starts a scan of the files that have the next message.
func (r *Reader) openRange(v *view) (int64, error) {
	x, _, err := r.choose(v, r.pos+1)
	if err != nil {
		return 0, err
	}
	before, cost := r.q.BytesRead, int64(1)
	if slices.ContainsFunc(x.files, isRemote) {
		r.requestIndexes(v, false)
		r.requestBlocks()
		cost = scanBudget / 16 // a remote range can take long, even if it has few bytes
	}
	c, err := r.h.scanner.Open(r.q, x.first, x.last, r.pos, x.files)
	switch {
	case errors.Is(err, files.ErrDropped):
		return 1, nil // the next step uses a newer view
	case err != nil:
		return 0, err
	}
	r.scan = c
	return r.q.BytesRead - before + cost, nil
}

// choose picks the files of the range at seq that may contain wanted messages. It also returns the total number of files in
// the range. If a needed file isn't on this node, choose uses the old files from before the merge, or else the object store.
func (r *Reader) choose(v *view, seq uint64) (chosen fileRange, all int, err error) {
	i := v.manifest.Find(seq)
	list := v.filesAt(seq)
	x := fileRange{v.manifest.Files[i].First, v.manifest.Files[i].Last, make([]*file, 0, len(list))}
	for j := range list {
		m, f := v.manifest.Files[i+j], v.source(i+j)
		if !r.q.Concerns(m.Ancestor) {
			continue
		}
		if list[j] == nil {
			if old, ok := v.supersededAt(seq); ok {
				return old, len(old.files), nil
			}
		}
		if f == nil {
			return x, 0, &MissingError{Meta: m, Position: seq}
		}
		x.files = append(x.files, f)
	}
	return x, len(list), nil
}

// openTwoRanges is like openRange, but also starts to open the following range in the background. This pays off for a reader
// that uses Only, because its search of the indexes takes about half as long as reading the blocks. Remote ranges are left
// to openRange, which reads much further ahead.
func (r *Reader) openTwoRanges(v *view) (spent int64, err error) {
	if r.early != nil {
		before := r.q.BytesRead
		r.scan, r.early = r.early.Take(r.q, r.pos), nil
		spent = r.q.BytesRead - before + 1
	}
	if r.scan == nil {
		if spent, err = r.openRange(v); r.scan == nil {
			return spent, err
		}
	}
	if next := r.scan.Last() + 1; v.manifest.Find(next) < len(v.files) {
		if x, _, err := r.choose(v, next); err == nil && !slices.ContainsFunc(x.files, isRemote) {
			r.early = r.h.scanner.OpenEarly(r.h.o.Go, r.q, x.first, x.last, x.files)
		}
	}
	return spent, nil
}

// stepFile appends the remaining messages of the scan's current window, or loads the next window.
func (r *Reader) stepFile(out *scan.Output) (int64, error) {
	c := r.scan
	if r.pos < c.End() {
		before := len(out.Bytes)
		r.pos = c.Emit(out)
		return int64(len(out.Bytes)-before) + 1, nil
	}
	if c.Done() {
		r.closeScan()
		return 1, nil
	}
	n, err := c.Load()
	if err != nil {
		r.closeScan()
		return 0, err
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
	r.closeScan()
	if r.early != nil {
		r.early.Discard()
		r.early = nil
	}
}
