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

// copyPatience is how long the copying of an offered file may fail before the leader is told.
const copyPatience = 5 * time.Second

// Offer says which files the leader wants to add to the manifest. Repair copies those that this node has built with the
// same content but other bytes; see segments.History.WantsCopy. Each call replaces the previous offer.
func (k *Keeper) Offer(leader raft.ServerID, files []segments.FileMeta) {
	k.mu.Lock()
	before := k.offered
	k.leader, k.offered = leader, files
	k.mu.Unlock()
	if !slices.Equal(before, files) && slices.ContainsFunc(slices.Concat(before, files), k.o.History.WantsCopy) {
		k.requests.Notify()
	}
}

// CopyFailure returns why this node has been unable to copy an offered file for some seconds, or nil.
func (k *Keeper) CopyFailure(m segments.FileMeta) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if a := k.missing[m.Hash]; a != nil && a.err != nil && a.failed.Sub(a.since) >= copyPatience {
		return a.err
	}
	return nil
}

// wantedCopies returns the offered files that Repair must copy.
func (k *Keeper) wantedCopies() []segments.FileMeta {
	k.mu.Lock()
	offered := slices.Clone(k.offered)
	k.mu.Unlock()
	return slices.DeleteFunc(offered, func(m segments.FileMeta) bool { return !k.o.History.WantsCopy(m) })
}

// copyOffered fetches an offered file from the leader. Options.FetchRate doesn't apply to a segment, because publishers
// may be waiting for it. A store takes only spare space, like the job that has built it.
func (k *Keeper) copyOffered(ctx context.Context, m segments.FileMeta) (err error) {
	k.mu.Lock()
	leader := k.leader
	k.mu.Unlock()
	limit := disk.NewLimiter(0)
	if m.Tier > 0 {
		limit, err = k.fetcher.limit, k.o.Spare()
	}
	if err == nil {
		err = k.fetcher.fetchFrom(ctx, m, []raft.ServerID{leader}, limit)
	}
	if err != nil {
		return fmt.Errorf("the leader's file with messages %d to %d can't be copied: %w", m.First, m.Last, err)
	}
	return nil
}
