package compactor

import (
	"fmt"
	"slices"
)

// This file keeps rewrites of cold files from filling the disks. It applies to retention and to erasures alike.
//
// The problem: the rewrite of a local file frees its input, but a cold input is only in the object store. Each node
// writes the output to its disk, and can delete it only after the leader has uploaded it and the node has verified the
// object. So rewrites that are faster than those transfers would bring the whole history onto the disks.
//
// The rule is backpressure. A node's outgoing files are those that are too old for its local history, but are still on
// its disk. For each node on which a range is cold:
//
//  1. The rewrite waits while more than a full run of the outgoing files has yet to be uploaded. A longer queue
//     wouldn't make the uploads faster, and a node that is down or new would have to copy all of it. A leader
//     without the object store leaves out this rule, because its queue would never get shorter.
//  2. The outgoing files, including the rewrite's output, get at most half of the space that the node would have
//     without them. The other half is left to the publishers.
//
// For example, a node would have 10 GiB above its reserve, and stores have 1 GiB. While the bucket refuses uploads,
// an erasure rewrites five stores and then waits. It goes on with each store that leaves the disk.
//
// A new leader doesn't know yet on which nodes an uploaded range is cold, so its rewrite also waits for their reports.
// Otherwise each election would start the very rewrite that had been waiting for a small disk.
//
// Two exceptions prevent a deadlock. A node without outgoing files makes no rewrite wait for uploads, because they
// would free nothing. And if full disks stop the publishers, a rewrite that frees space on one of them goes ahead,
// even if its range is cold on a node with a shorter local history.

// Disk describes the disk of one member, which may be the leader or a non-voter.
type Disk struct {
	Node string
	// LocalFrom is the first seq of the node's local history. It is 0 if the node keeps all files.
	LocalFrom uint64
	// FreeBytes is how much the node can write without touching its reserve.
	FreeBytes int64
	// EvictableBytes is the size of the outgoing files that are uploaded already.
	EvictableBytes int64
}

// isTooOld reports whether a range lies before the node's local history.
func (d Disk) isTooOld(r Range) bool { return r.Files[0].Last < d.LocalFrom }

func (d Disk) isCold(r Range) bool { return r.Uploaded && d.isTooOld(r) }

// awaitedUploads returns, for each of State.Disks, the size of the outgoing files that have yet to be uploaded.
//
// It leaves out the windows whose upload may never come: the open one needs more messages, and a missing file may be
// lost forever. A range with cold files always counts, because one unreadable object makes all such ranges Missing.
func (p *planner) awaitedUploads() []int64 {
	mayBeLost := func(r Range) bool { return r.Missing && !r.Uploaded }

	bytes := make([]int64, len(p.Disks))
	for _, w := range p.windows {
		ranges := p.Ranges[w.from:w.to]
		if !w.closed || slices.ContainsFunc(ranges, mayBeLost) {
			continue
		}

		for _, r := range ranges {
			for i, d := range p.Disks {
				if d.isTooOld(r) {
					bytes[i] += r.NotUploadedBytes
				}
			}
		}
	}
	return bytes
}

// spaceForRewrite returns the state with the FreeBytes and RewriteBytes that the rewrite of a range may use. Or it
// says why the rewrite must wait, as the rest of a sentence about it.
func (p *planner) spaceForRewrite(r Range) (_ State, waitReason string) {
	s := p.State
	isFullAndHasRange := func(d Disk) bool { return d.FreeBytes == 0 && !d.isCold(r) }
	if s.FreeBytes == 0 && r.freedBytes() > 0 && slices.ContainsFunc(s.Disks, isFullAndHasRange) {
		return s, ""
	}

	if r.Uploaded && s.AwaitedReport != "" {
		return s, fmt.Sprintf("waits up to a minute until the new leader knows the free space of %s", s.AwaitedReport)
	}

	var largestStore int64
	for _, f := range r.Files {
		largestStore = max(largestStore, f.Bytes)
	}

	for i, d := range s.Disks {
		if !d.isCold(r) {
			continue
		}

		// A job takes half of FreeBytes (roomForStores), so this is rule 2.
		outgoing := p.notUploaded[i] + d.EvictableBytes
		free := max(d.FreeBytes-outgoing, 0)
		lacksSpace := outgoing > 0 && largestStore > free/2
		queueIsLong := float64(p.notUploaded[i]) > p.full.bytes && !s.LeaderCannotUpload

		switch {
		case queueIsLong || (lacksSpace && p.notUploaded[i] > d.EvictableBytes):
			return s, fmt.Sprintf("waits until the leader has uploaded more files to the object store, "+
				"so that the disk of %s doesn't fill up", d.Node)
		case lacksSpace:
			return s, fmt.Sprintf("waits until %s has verified more files in the object store and deleted its copies, "+
				"so that its disk doesn't fill up", d.Node)
		}

		// The rewrite makes no room on this disk, so it may not use the reserve. 0 would mean that half of that is taken.
		s.FreeBytes = min(s.FreeBytes, free)
		s.RewriteBytes = min(s.RewriteBytes, max(d.FreeBytes, 1))
	}
	return s, ""
}
