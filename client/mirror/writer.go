package mirror

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chorale/client"
)

// writer is the last stage of a mirror. Each of its commits stores copies in the target, atomically with a checkpoint
// that says how far the source is copied. The seq of the previous checkpoint is the commit's condition, so no commit
// can be stored after one that the target has refused.
//
// That condition also fences this instance: a newer one takes over by storing a checkpoint of its own.
type writer struct {
	checkpoints *checkpoints
	stored      checkpoint
	storedAt    uint64 // its seq in the target

	mu       sync.Mutex
	progress Status
}

func (w *writer) run(ctx context.Context, commits <-chan chunk) error {
	for c := range commits {
		if err := w.commit(ctx, c); err != nil {
			return inTarget(err)
		}
	}
	return nil
}

// commit stores a chunk with its checkpoint. After an error, the instance must end: the chunk may be stored or not, and
// the next instance learns which from the checkpoint.
func (w *writer) commit(ctx context.Context, c chunk) error {
	w.mu.Lock()
	w.progress.Oldest = c.oldest
	w.mu.Unlock()

	next := w.stored
	next.Position = c.position
	seq, err := w.checkpoints.publish(ctx, c.copies, next, w.storedAt)
	if err != nil {
		return w.explain(err)
	}
	w.stored, w.storedAt = next, seq

	w.mu.Lock()
	defer w.mu.Unlock()
	w.progress.Position = c.position
	w.progress.Oldest = time.Time{}
	for _, m := range c.copies {
		w.progress.Messages++
		w.progress.Bytes += uint64(len(m.Payload))
	}
	return nil
}

// explain says what the error of a commit means for the mirror.
func (w *writer) explain(err error) error {
	name, copied := w.checkpoints.name, w.stored.Position.Seq()

	conflict, ok := errors.AsType[*client.ConditionError](err)
	switch {
	case !ok:
		return fmt.Errorf("%w (the source is copied up to seq %d)", err, copied)
	case conflict.LastSeq == 0:
		return fmt.Errorf("%w: the topic %s was deleted. This instance had copied the source up to seq %d",
			ErrNoCheckpoint, name, copied)
	case conflict.LastSeq < w.storedAt:
		return fmt.Errorf("the cluster has lost the newest checkpoints of %s: start the mirror again", name)
	default:
		return fmt.Errorf("%w: the topic %s has a newer message, at seq %d", ErrTakenOver, name, conflict.LastSeq)
	}
}

func (w *writer) status() Status {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.progress
}
