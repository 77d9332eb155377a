package segments

import (
	"slices"

	"chorale/segments/scan"
)

// This file is a reader's read-ahead across ranges. A range is one segment or one sorted run, and a scan reads one
// range.
//
// To open a scan, a reader needs a file's directory, then pages of the topic index, then pages of the block index, and
// only then its first blocks. A reader that finds few messages in each range would spend its time waiting for these
// reads. So while it reads one range, other goroutines already open the scans of the next ones. The smallest readers
// need none of this for local files; see direct.go.
//
// A reader never waits for the object store inside Read. If it needs something from there, it hands its scan to another
// goroutine, puts it at the front of the ranges that are opened ahead, and returns. Reader.Waiting is then true.

// At most this many ranges are opened ahead. The limit is higher for ranges in the object store, whose reads are
// slower.
const localRangesAhead, remoteRangesAhead = 8, 64

// ahead is the state of a reader's read-ahead.
type ahead struct {
	ranges  []*scan.Early // the scans that have been opened ahead, or are being opened; ascending by seq
	awaited *scan.Early   // ranges[0] if the reader is waiting for it, or else nil
	end     uint64        // last seq of the ranges that have been considered
	depth   int           // how many ranges to open ahead, or 0 before the reader has opened one
	adapted uint64        // last seq of the range for which depth was set
}

// adapt sets the depth, given how many bytes of indexes and blocks the newest scan has read or requested. The depth
// grows fourfold with each range, as long as that many ranges of this size fit into scan.AheadBytes.
func (a *ahead) adapt(bytes int) {
	a.depth = max(min(max(4*a.depth, localRangesAhead), scan.AheadBytes/max(bytes, 1), remoteRangesAhead), 1)
}

// openedAhead returns the scan for the reader's next seq if that was opened ahead, or else nil. It discards the scans
// of the ranges that the reader has skipped.
func (r *Reader) openedAhead() *scan.Early {
	for a := &r.ahead; len(a.ranges) > 0 && a.ranges[0].After <= r.pos; a.pop().Discard() {
		if a.ranges[0].Last > r.pos {
			return a.ranges[0]
		}
	}
	return nil
}

func (a *ahead) pop() *scan.Early {
	e := a.ranges[0]
	a.ranges, a.awaited = a.ranges[1:], nil
	return e
}

// await calls start, and makes the reader wait for the result. It does nothing if this Read has messages to return. A
// slow client takes long for those, and the download would keep its memory meanwhile.
func (r *Reader) await(out *scan.Output, start func() *scan.Early) {
	if out.Count == 0 {
		r.ahead.awaited = start()
		r.ahead.ranges = slices.Insert(r.ahead.ranges, 0, r.ahead.awaited)
		r.scan = nil
	}
}

// readAheadInTime calls readAhead once the reader's scan is near its end. Opening a range in the background is work
// outside admission control. If each large reader of a crowd began with it, the last would wait longer for its first
// message.
func (r *Reader) readAheadInTime() {
	if last, near := r.scan.NearEnd(); near {
		r.readAhead(r.h.view.Load(), last)
	}
}

// readAhead starts to open the ranges after a seq. It ignores errors, because the reader gets them when it reaches the
// range. It stops where the reader must stop, at the end of the manifest, or when a.depth ranges are open. Ranges
// without a file for the reader's topics cost nothing, and don't count.
func (r *Reader) readAhead(v *view, after uint64) {
	a := &r.ahead
	a.end = max(a.end, after)
	depth := max(a.depth, 1)
	mayStartGoroutines := r.h.scanner.Go != nil

	for mayStartGoroutines && len(a.ranges) < depth && a.end < r.q.Until {
		if afterLastFile := v.manifest.Find(a.end+1) == len(v.files); afterLastFile {
			return
		}

		next, _, err := r.choose(v, a.end+1)
		isLocal := len(next.Files) > 0 && !next.Remote()
		if err != nil || (isLocal && len(a.ranges) >= localRangesAhead) {
			return
		}

		if len(next.Files) > 0 {
			a.ranges = append(a.ranges, r.h.scanner.OpenEarly(r.q, next, a.end, scan.AheadBytes/depth))
		}
		a.end = next.Last
	}
}
