package segments

import (
	"errors"
	"fmt"

	"chorale/internal/jump"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// After a restore or a quorum recovery, the seqs jump ahead, because clients may have seen seqs that the new cluster
// lacks. But the manifest allows no hole between its ranges. So a placeholder covers the skipped seqs: a data file with
// one record, which readers never see.

// Jumps returns the jumps of the stream. A jump is a range of seqs that was skipped, and never had messages here.
func (h *History) Jumps() jump.List { return h.view.Load().manifest.Jumps }

// JumpTo skips the seqs up to last, unless the history has reached that seq. It adds the files of all memtables to the
// manifest, and then a placeholder for the skipped seqs. So the ranges stay contiguous. The time must be that of the
// newest message.
//
// These edits are in no log. Call JumpTo only for the first snapshot of a new cluster, and while Build isn't running.
func (h *History) JumpTo(last uint64, time int64) error {
	if last < h.next {
		return nil
	}
	if err := h.flush(); err != nil {
		return err
	}

	header := format.Header{First: h.next, Last: last, FirstTime: time, LastTime: time}
	temp := fmt.Sprintf("%020d-%020d.seg", header.First, header.Last)
	// The tier is 1, because a file of tier 0 must have a message for each of its seqs.
	_, meta, err := h.writeFile(temp, 1, nil, placeholder(header, manifest.JumpTopic, header.First))
	if err != nil {
		return err
	}
	if err := h.o.FS.SyncDir(h.o.Dir); err != nil {
		return err
	}

	h.next = last + 1
	if err := errors.Join(h.Install(Edit{Add: []FileMeta{meta}})); err != nil {
		return err
	}
	h.Publish()
	return nil
}

// flush writes all memtables, and adds their files to the manifest.
func (h *History) flush() error {
	err := h.Cut()
	for more := true; more && err == nil; {
		more, err = h.BuildOne()
	}
	if err != nil {
		return err
	}
	return errors.Join(h.Install(Edit{Add: h.Proposals()}))
}
