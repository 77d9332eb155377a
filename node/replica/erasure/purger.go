// Package erasure removes the bytes of deleted messages. The leader's Director has the data files rewritten, one batch
// of erasures at a time. Then each node's Purger removes the copies that the node still has. See
// internal/retention/DESIGN.md.
package erasure

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/node/consensus"
	"chorale/node/replica/offload"
	"chorale/node/replica/repair"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/go-hclog"
)

const (
	// markFile records the newest batch that this node has purged. Without the file, the node purges again.
	markFile = "erased.json"
	// The pause before a step is tried again doubles from minPause to maxPause.
	minPause, maxPause = 50 * time.Millisecond, 5 * time.Second
	// The pause for the object store grows more slowly, up to maxObjectPause. Each attempt lists all objects.
	maxObjectPause = 2 * time.Minute
)

// mark is the contents of markFile.
type mark struct {
	Batch uint64 `json:"batch"`
}

// Purger removes what one node has of the erasures whose files are rewritten. Set all exported fields, and call Load
// and then Run. It is safe for concurrent use.
type Purger struct {
	State     *raftfsm.FSM
	History   *segments.History
	Repairer  *repair.Repairer
	Offloader *offload.Offloader
	Raft      *consensus.Node
	Root      disk.FS // the data directory
	// PurgeTip empties the tip if it has messages up to a seq.
	PurgeTip func(seq uint64)
	// Barrier makes the leader commit an entry.
	Barrier func(context.Context) error
	// CaughtUp is closed when the node has caught up with its cluster after its start.
	CaughtUp <-chan struct{}
	Log      hclog.Logger

	// mu guards the fields below.
	mu      sync.Mutex
	local   uint64 // the newest batch that has left this node
	purged  uint64 // the newest one that has also left the object store
	blocker string // what the current step waits for, or ""
	current bool   // the node has had nothing to purge at some time since it caught up
}

// Load reads how far earlier starts of the node have purged.
func (p *Purger) Load() {
	var m mark
	if disk.ReadFile(p.Root, markFile, func(r io.Reader) error { return json.NewDecoder(r).Decode(&m) }) == nil {
		p.change(func() { p.local, p.purged = m.Batch, m.Batch })
	}
}

func (p *Purger) change(edit func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	edit()
}

// Progress returns the newest batch that this node has purged, and what keeps it from purging a later one, or "".
func (p *Purger) Progress() (purged uint64, blocker string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.purged, p.blocker
}

// Behind reports whether the node has caught up after its start, but still has bytes that were erased until then. Once
// it has returned false after that moment, it always does. Otherwise each batch would make all nodes unready at once.
func (p *Purger) Behind() bool {
	if !wait.Closed(p.CaughtUp) {
		return false
	}

	e, _ := p.State.Erasures()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.current = p.current || p.local >= e.Rewritten().Number
	return !p.current
}

// Run purges each batch that is rewritten, until ctx ends. It retries after all errors, and reports them in Progress.
func (p *Purger) Run(ctx context.Context) error {
	for wait.For(ctx, p.CaughtUp) && ctx.Err() == nil {
		p.Behind() // even if nobody else asks
		e, changed := p.State.Erasures()
		if purged, _ := p.Progress(); purged < e.Rewritten().Number {
			p.purge(ctx, e.Rewritten())
		} else {
			wait.For(ctx, changed)
		}
	}
	return nil
}

// purge removes a batch and all earlier ones. The order of its steps matters: a download can become a file, and the
// caches and the tip are filled from files. A node that uploads a file also keeps it on its disk.
func (p *Purger) purge(ctx context.Context, b raftfsm.ErasureBatch) {
	local := []step{
		{"downloads", p.Repairer.PurgeDownloads},
		{"data files", p.awaitStrays(b)},
		{"caches", func() error {
			p.PurgeTip(b.Seq)
			p.History.ClearCache()
			return p.Offloader.PurgeCache()
		}},
		{"Raft log and snapshots", p.purgeLog(ctx, b)},
	}
	if !p.take(ctx, local) {
		return
	}

	p.change(func() { p.local = b.Number })
	p.Behind()
	if p.purgeObjects(ctx, b) {
		p.finish(ctx, b.Number)
	}
}

// purgeObjects returns true when the object store is clean. That can take days, if a backup has pinned old objects or
// an operator must take over the store. So it returns false when a newer batch is rewritten, which must leave this
// node's disk meanwhile.
func (p *Purger) purgeObjects(ctx context.Context, b raftfsm.ErasureBatch) bool {
	for begun := time.Now(); ctx.Err() == nil; {
		e, changed := p.State.Erasures() // it also changes after a backup
		if e.Rewritten().Number > b.Number {
			return false
		}

		err := p.Offloader.PurgeObjects(ctx)
		if err == nil {
			return true
		}
		if pinned, ok := errors.AsType[*offload.PinnedError](err); ok {
			// The pinned objects have no messages of the batches up to pinned.Erasure, so those are done.
			p.finish(ctx, min(pinned.Erasure, b.Number-1))
		}

		p.change(func() { p.blocker = fmt.Sprintf("object store: %v", err) })
		pause, cancel := context.WithTimeout(ctx, min(minPause+time.Since(begun)/4, maxObjectPause))
		wait.For(pause, changed)
		cancel()
	}
	return false
}

// finish records that this node has purged all batches up to a number.
func (p *Purger) finish(ctx context.Context, batch uint64) {
	if purged, _ := p.Progress(); purged >= batch {
		return
	}

	save := func(w io.Writer) error { return json.NewEncoder(w).Encode(mark{batch}) }
	if p.take(ctx, []step{{markFile, func() error { return disk.WriteFile(p.Root, ".", markFile, save) }}}) {
		p.change(func() { p.purged = batch })
		p.Log.Info("this node has purged erased messages", "batch", batch)
	}
}

// step is a part of a purge. Its function is called until it returns nil.
type step struct {
	name string
	try  func() error
}

// take completes the steps one after the other. It returns false if ctx ends first.
func (p *Purger) take(ctx context.Context, steps []step) bool {
	defer p.change(func() { p.blocker = "" })
	for _, s := range steps {
		for pause := minPause; ; pause = min(2*pause, maxPause) {
			err := s.try()
			if err == nil {
				break
			}
			p.change(func() { p.blocker = fmt.Sprintf("%s: %v", s.name, err) })
			if !wait.Sleep(ctx, pause) {
				return false
			}
		}
	}
	return true
}

// awaitStrays returns a step that waits until the files from before the rewrite are deleted. A stray is a file that is
// on the disk, but not in the manifest. The step ignores those that appear after its first look, because ordinary
// compaction keeps producing them.
func (p *Purger) awaitStrays(b raftfsm.ErasureBatch) func() error {
	var old []string
	return func() error {
		now, err := p.History.Strays(b.Seq, b.Index)
		if err != nil {
			return err
		}
		if old != nil {
			now = slices.DeleteFunc(now, func(name string) bool { return !slices.Contains(old, name) })
		}

		if len(now) == 0 {
			return nil
		}
		old = now
		p.History.DetachReaders()
		return fmt.Errorf("%d old files, such as %s, can't be deleted yet: they still have readers, "+
			"or their replacements are missing", len(old), old[0])
	}
}

// purgeLog returns a step that removes the log entries and snapshots from before the end of the rewrite.
func (p *Purger) purgeLog(ctx context.Context, b raftfsm.ErasureBatch) func() error {
	purge := p.Raft.NewPurge(b.Index)
	return func() error {
		err := purge.Continue()
		if errors.Is(err, consensus.ErrNeedsEntry) {
			return errors.Join(err, p.Barrier(ctx))
		}
		return err
	}
}
