package replica

import (
	"errors"
	"fmt"

	"chorale/segments"
	"chorale/segments/objects/cold"
)

// This file recognizes the data files that only an operator can bring back. A reader normally waits for a missing file,
// because another node has a copy. In a cluster of one node, that wait would never end.

// ErrFileLost means that a read needs a damaged or missing file, and that no other node exists that could supply it.
var ErrFileLost = errors.New("a data file is damaged or missing, and the cluster has no other node with a copy")

const restoreAdvice = "Copy the file from the segments directory of a backup into that of the node, which finds it " +
	`within half a minute. See "Damaged data files" in docs/how-to/operating.md`

// ExplainLoss returns an ErrFileLost if a read has failed with err because its file is lost. It returns other errors
// unchanged, or with advice.
func (r *Replica) ExplainLoss(err error) error {
	missing, isMissing := errors.AsType[*segments.MissingError](err)
	isDamaged := errors.Is(err, segments.ErrCorrupt)
	if !(isMissing || isDamaged) || !r.isOnlyMember() {
		return err
	}

	switch {
	case !isMissing: // the disk may have failed only once, so the reader may try again
		return fmt.Errorf("%w. %s", err, restoreAdvice)
	case r.history.Manifest().Index(missing.Meta) < 0: // an erasure may have deleted its object during the read
	case cold.IsBad(missing.Cause):
		return fmt.Errorf("%w: %v. Check the node's --object-store, or copy the object back from a full backup",
			ErrFileLost, missing)
	case r.files.NeedsCopy(missing.Meta):
		return fmt.Errorf("%w: %s. %s", ErrFileLost, describeFile(missing.Meta), restoreAdvice)
	}
	return err
}

// lostFiles describes the lost files that this node should have on its disk, with advice. It returns "" for none.
func (r *Replica) lostFiles() string {
	if !r.isOnlyMember() {
		return ""
	}

	var lost []segments.FileMeta
	for _, f := range r.history.Files() {
		if !f.Readable && r.files.NeedsCopy(f.FileMeta) {
			lost = append(lost, f.FileMeta)
		}
	}
	if len(lost) == 0 {
		return ""
	}

	text := "the cluster has no other node with a copy of " + describeFile(lost[0])
	if len(lost) > 1 {
		text += fmt.Sprintf(", nor of %d more that chorale verify lists", len(lost)-1)
	}
	return text + ". " + restoreAdvice
}

func (r *Replica) isOnlyMember() bool { return r.raft.Started() && len(r.raft.Servers()) == 1 }

func describeFile(f segments.FileMeta) string {
	return fmt.Sprintf("%s (messages %d to %d)", f.Name(), f.First, f.Last)
}
