package compaction

import (
	"errors"

	"chorale/compactor"
	"chorale/segments"
)

// This file keeps compaction and the copy of a new node out of each other's way. There are two rules. They apply when a
// job is chosen, and for as long as it is active.
//
// A merge waits until the copying members have its inputs. They then build its stores themselves, and so fetch each
// byte of the history once, whatever the load. Suppose that a node had fetched seven of eight runs when the others
// merged them: it would have to begin again. The copy goes from the newest files to the oldest, so merges of new
// messages don't wait. Neither do rewrites: they free space or erase, and leave less to copy.
//
// No job runs unless a majority has its inputs. It would stay active until the copy had reached them, and keep the
// merges of new messages from running until their backlog stopped the publishers.

var (
	errBeingCopied = errors.New("a node is still copying the inputs of the merge")
	errTooFewHave  = errors.New("too few running voters have the files: start all voters, or wait until they have copies")
)

// Ranges returns the ranges of the manifest, and marks those that jobs must avoid.
func (l *Limits) Ranges() []compactor.Range {
	missing := l.MissingFiles()
	ranges := compactor.Ranges(l.History.Manifest(), l.History.Unusable()...)
	for i, r := range ranges {
		seqs := r.Files[0].Seqs()
		ranges[i].Missing = r.Missing || missing.PreventMajority(seqs)
		ranges[i].BeingCopied = missing.BeingCopied(seqs)
	}
	return ranges
}

// CheckInputs returns why a job must not be active now, or nil.
func (l *Limits) CheckInputs(job segments.Job) error {
	m, missing := l.History.Manifest(), l.MissingFiles()
	seqs := m.SeqsOf(job)
	if hasEnded := seqs == (segments.Seqs{}); hasEnded {
		return nil
	}

	isMerge := m.Files[m.Find(seqs.First)].Last < seqs.Last
	switch {
	case missing.PreventMajority(seqs):
		return errTooFewHave
	case isMerge && missing.BeingCopied(seqs):
		return errBeingCopied
	}
	return nil
}
