package repair

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chorale/internal/disk"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// A file enters the manifest only when a majority has exactly its bytes. Nodes of different versions may compress the
// same messages differently. So the leader offers its own files in its health requests, and such a node copies them.

// copyPatience is how long the copying of an offered file may fail before the leader is told.
const copyPatience = 5 * time.Second

// Offer says which files the leader wants to add to the manifest. Repair copies those that this node has built with the
// same content but other bytes; see segments.History.WantsCopy. Each call replaces the previous offer.
func (rp *Repairer) Offer(leader raft.ServerID, files []segments.FileMeta) {
	rp.mu.Lock()
	before := rp.offered
	rp.leader = leader
	rp.offered = files
	rp.mu.Unlock()

	if !slices.Equal(before, files) && slices.ContainsFunc(slices.Concat(before, files), rp.o.History.WantsCopy) {
		rp.requests.Notify()
	}
}

// CopyFailure returns why this node has been unable to copy an offered file for some seconds, or nil.
func (rp *Repairer) CopyFailure(m segments.FileMeta) error {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if a := rp.missing[m.Hash]; a != nil && a.err != nil && a.failed.Sub(a.since) >= copyPatience {
		return a.err
	}
	return nil
}

// wantedCopies returns the offered files that Repair must copy.
func (rp *Repairer) wantedCopies() []segments.FileMeta {
	rp.mu.Lock()
	offered := slices.Clone(rp.offered)
	rp.mu.Unlock()
	return slices.DeleteFunc(offered, func(m segments.FileMeta) bool { return !rp.o.History.WantsCopy(m) })
}

// copyOffered fetches an offered file from the leader. Options.FetchRate doesn't apply to a segment, because publishers
// may be waiting for it. A store takes only spare space, like the job that has built it.
func (rp *Repairer) copyOffered(ctx context.Context, m segments.FileMeta) (err error) {
	rp.mu.Lock()
	leader := rp.leader
	rp.mu.Unlock()

	// Tier 0 is a segment, and a rate of 0 means no limit.
	limit := disk.NewLimiter(0)
	if m.Tier > 0 {
		limit = rp.fetcher.limit
		err = rp.o.Spare()
	}
	if err == nil {
		err = rp.fetcher.fetchFrom(ctx, m, sources{nodes: []raft.ServerID{leader}}, limit)
	}
	if err != nil {
		return fmt.Errorf("the leader's file with messages %d to %d can't be copied: %w", m.First, m.Last, err)
	}
	return nil
}
