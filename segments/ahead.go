package segments

import "chorale/segments/scan"

// To open a range, a reader needs a directory, then pages of the topic index, then pages of the block index, and only
// then its first blocks. A reader of a quiet topic would spend its time waiting for these reads, so it opens the next
// ranges in the background. These are the limits on how many.
const localRangesAhead, remoteRangesAhead = 8, 64

// Opening a range in the background costs a goroutine and some system calls. That is more than it saves if the indexes
// are cached, and the reader wants fewer bytes than this from a local range.
const leastAheadBytes = 256 << 10

// ahead is the state of a reader's read-ahead.
type ahead struct {
	ranges []*scan.Early // ascending
	end    uint64        // last seq of the ranges that have been considered
	depth  int           // how many ranges to open early, or 0 before the reader has opened one
	// worthwhile is true if the newest range had to read indexes from files, or had leastAheadBytes. If it is false,
	// only ranges in the object store are opened early.
	worthwhile bool
}

// adapt sets the depth, given how many bytes of indexes and blocks the newest scan has read or requested. The depth
// grows fourfold with each range, as long as that many ranges of this size fit into scan.AheadBytes.
func (a *ahead) adapt(bytes int) {
	a.depth = max(min(max(4*a.depth, localRangesAhead), scan.AheadBytes/max(bytes, 1), remoteRangesAhead), 1)
}

// takeEarly returns the early scan that has the next message, or nil. It discards those that the reader has passed.
func (r *Reader) takeEarly() *scan.Early {
	for a := &r.ahead; len(a.ranges) > 0 && a.ranges[0].After <= r.pos; {
		e := a.ranges[0]
		a.ranges = a.ranges[1:]
		if e.Last > r.pos {
			return e
		}
		e.Discard()
	}
	return nil
}

// readAhead starts to open the ranges after a seq. It ignores errors, because the reader gets them when it reaches the
// range. It stops where the reader must stop, at the end of the manifest, or when a.depth ranges are open. Ranges
// without a file for the reader's topics cost nothing, and don't count.
func (r *Reader) readAhead(v *view, after uint64) {
	a := &r.ahead
	depth := max(a.depth, 1)
	for a.end = max(a.end, after); r.h.scanner.Go != nil && len(a.ranges) < depth && a.end < r.q.Until; {
		if v.manifest.Find(a.end+1) == len(v.files) {
			return
		}

		x, _, err := r.choose(v, a.end+1)
		enoughLocal := !a.worthwhile || len(a.ranges) >= localRangesAhead
		if err != nil || (enoughLocal && len(x.Files) > 0 && !x.Remote()) {
			return
		}

		if len(x.Files) > 0 {
			a.ranges = append(a.ranges, r.h.scanner.OpenEarly(r.q, x, a.end, scan.AheadBytes/depth))
		}
		a.end = x.Last
	}
}
