// Package tip keeps the newest messages in a ring buffer, so clients that fall behind can catch up from
// memory. Each topic partition has an index of its messages, and so has each filter with live subscribers. So a read
// costs what the client asked for rather than what the buffer holds. There is one writer. Reads are lock-free and never
// block it.
//
// The comment on the type generation explains why that is safe.
package tip

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// ErrEvicted means that the ring no longer has the next message. The reader must continue in the files.
var ErrEvicted = errors.New("the tip no longer has this position")

// Limits of a tip's capacity.
const (
	MinBytes = 4 << 10
	MaxBytes = 1 << 40
)

// Tip holds the newest messages of the stream. Only one goroutine may call Append, Publish, Reset and
// ReplaceWith. All other methods are safe for concurrent use.
type Tip struct {
	current  atomic.Pointer[generation]
	watchers watchers
}

// New returns an empty tip with a capacity of size bytes, which must be between MinBytes and MaxBytes.
// Memory is allocated as the ring fills. The first message appended must have seq 1; call Reset to
// start elsewhere.
func New(size int64) *Tip {
	if size < MinBytes || size > MaxBytes {
		panic(fmt.Sprintf("tip: capacity of %d bytes: %d to %d are allowed", size, MinBytes, int64(MaxBytes)))
	}

	t := &Tip{}
	t.current.Store(newGeneration(size))
	return t
}

// Append adds a stamped record, which must have the next seq. Readers see the record after Publish. The last
// argument says whether its topic is reserved.
func (t *Tip) Append(partition uint32, r message.Record, reserved bool) {
	position := t.current.Load().append(partition, r, reserved)
	t.watchers.appended = append(t.watchers.appended, appended{r.Topic(), position})
}

// Publish makes all appended messages visible. It wakes the goroutines in Wait, and the watchers
// that the messages match.
func (t *Tip) Publish() { t.watchers.publish(t.current.Load()) }

// Reset removes all messages. The next message appended must have the given seq.
// The state machine calls it when it restores a snapshot.
func (t *Tip) Reset(next uint64) {
	t.current.Load().reset(next)
	t.watchers.reset(next - 1)
}

// ReplaceWith replaces the contents of t with the contents of another tip. Don't use the other tip afterwards. If the
// tips end at different seqs, or if either has unpublished messages, ReplaceWith does nothing and returns false.
//
// A node uses it to install a tip that it has filled with older messages in the background. An erasure installs an
// empty one, because Reset would leave the erased bytes in the ring's memory.
func (t *Tip) ReplaceWith(other *Tip) bool {
	old, next := t.current.Load(), other.current.Load()
	if old.nextSeq != next.nextSeq || t.Head()+1 != old.nextSeq || other.Head()+1 != old.nextSeq {
		return false
	}

	next.filters.first.Store(next.ring.position()) // its messages weren't matched against this tip's filters
	t.current.Store(next)
	old.replaced.Store(true)
	old.wake()
	return true
}

// NewReader returns a reader of the selected messages, starting at seq after+1. The reader takes ownership of sel.
func (t *Tip) NewReader(sel *topic.Selection, after uint64) *Reader {
	return &Reader{tip: t, gen: t.current.Load(), sel: sel, scanned: after, plan: plan{density: unknown}}
}

// First returns the oldest seq in the tip, or Head+1 if it is empty.
func (t *Tip) First() uint64 { return t.current.Load().firstSeq.Load() }

// Head returns the newest published seq, or 0.
func (t *Tip) Head() uint64 { return t.current.Load().headEnd.Load() }

// Wait blocks until Head() > after. It returns an error if ctx ends first.
func (t *Tip) Wait(ctx context.Context, after uint64) error {
	for t.Head() <= after {
		g := t.current.Load()
		if err := g.wait(ctx, after); err != nil {
			return err
		}
	}
	return nil
}

// Stats describes the memory of a tip.
type Stats struct {
	First, Head        uint64
	Bytes, Capacity    int64
	Blocks, FreeBlocks int // used and free memory of the indexes, in 8 KiB blocks
	HighWater          int // the highest value that Blocks has reached
	Partitions         int // with messages in the ring
}

// Stats returns the current statistics.
func (t *Tip) Stats() Stats { return t.current.Load().stats() }
