package segments

import (
	"errors"

	"chorale/segments/files"
	"chorale/segments/scan"
)

// A reader first assumes that it wants little, and reads its next ranges together, with one direct read
// (scan/direct.go). That takes as many of them as it can. If one range alone has too much, the reader opens a scan for
// each range from then on.

// ErrMustWait is returned to an impatient owner; see Owner.
var ErrMustWait = scan.ErrMustWait

// readDirect tries to set r.scan to a direct read of the next ranges. Its results are those of step, but 0 without an
// error means that the next range needs a scan of its own.
func (r *Reader) readDirect(v *view) (int64, error) {
	mayBeSmall := !r.large && r.h.scanner.Direct > 0 && !r.q.WantsAll()
	if !mayBeSmall || len(r.ahead.ranges) > 0 {
		return 0, nil
	}
	x, ranges := r.localRanges(v)
	if ranges == 0 {
		return 0, nil
	}

	before := r.q.BytesExamined
	c, err := r.h.scanner.ReadDirect(r.q, x, r.pos)
	switch {
	case err == nil:
		r.scan, r.loaded, r.serial = c, c.End(), 0
		return r.q.BytesExamined - before + 1, nil
	case errors.Is(err, files.ErrDropped):
		return 1, nil // the next step uses a newer view
	case errors.Is(err, scan.ErrTooLarge):
		r.q.BytesExamined = before // the scans examine the same indexes
	case ranges == 1:
		return 0, err
	}
	return r.leaveDirect(err)
}

// leaveDirect makes the reader continue with scans if they can get further than a direct read that has failed. After
// damage, they deliver the ranges before the damaged file. Its results are those of step.
func (r *Reader) leaveDirect(err error) (int64, error) {
	if !errors.Is(err, scan.ErrTooLarge) && !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNotHere) {
		return 0, err
	}
	r.large = true
	return 1, nil
}

// localRanges joins the next ranges up to r.stop, as long as their wanted files are on this disk, and not too many. It
// also returns their number.
func (r *Reader) localRanges(v *view) (all scan.Range, n int) {
	for seq := r.pos + 1; seq <= r.stop && v.manifest.Find(seq) < len(v.files); n++ {
		x, _, err := r.choose(v, seq)
		if err != nil || x.Remote() || len(all.Files)+len(x.Files) > scan.DirectFiles {
			break
		}

		if n == 0 {
			all = x
		} else if x.First == seq {
			all.Files = append(all.Files, x.Files...)
		} else { // it mixes the inputs and the output of a merge, which have the same messages
			break
		}
		all.Last, seq = min(x.Last, r.stop), x.Last+1
	}
	return all, n
}
