package mirror

import (
	"context"
	"time"

	"chorale/client"
)

const (
	// A commit is full at commitBytes or commitMessages. A larger chunk gets its own commit. The limits are far below
	// those of an atomic batch, because a commit becomes an atomic batch that the next mirror in a chain must copy.
	commitBytes    = 2 << 20
	commitMessages = 16_384

	// Without copies, a mirror stores a checkpoint after quietSeqs of the source or after quietTime. So retention doesn't
	// pass its position in the source. It must not store one for each new seq: a checkpoint takes a seq too, so mirrors in
	// opposite directions would keep each other busy.
	quietSeqs = 10_000
	quietTime = 10 * time.Minute
)

// chunk is copies that are stored atomically, and the position after them. It may have no copies.
type chunk struct {
	copies   []client.Message
	bytes    int       // an upper bound of their encoded size
	oldest   time.Time // the source's time of the first copy
	position client.Position
}

func (c *chunk) hasCapacityFor(next chunk) bool {
	fits := c.bytes+next.bytes <= commitBytes && len(c.copies)+len(next.copies) <= commitMessages
	return len(c.copies) == 0 || fits
}

func (c *chunk) add(next chunk) {
	if len(c.copies) == 0 {
		c.oldest = next.oldest
	}
	c.copies = append(c.copies, next.copies...)
	c.bytes += next.bytes
	c.position = next.position
}

// gather is the stage of a mirror between the reader of the source and the writer to the target. It merges chunks while
// the writer is busy (group commit). So commits are small if the target keeps up, and large if it doesn't. A full
// commit makes the reader wait (backpressure). gather returns when chunks is closed and the writer has got everything.
func gather(ctx context.Context, start client.Position, chunks <-chan chunk, commits chan<- chunk) error {
	quiet := time.NewTimer(quietTime)
	defer quiet.Stop()

	next := chunk{position: start}
	sentSeq := start.Seq() // the position of the last commit
	overdue := false       // quietTime has passed since then
	reset := func() {
		sentSeq = next.position.Seq()
		next = chunk{position: next.position}
		overdue = false
		quiet.Reset(quietTime)
	}

	for {
		var writer chan<- chunk // nil while there is no reason for a commit
		if len(next.copies) > 0 || next.position.Seq() >= sentSeq+quietSeqs || overdue {
			writer = commits
		}

		select {
		case writer <- next:
			reset()

		case c, more := <-chunks:
			if !more {
				if next.position.Seq() == sentSeq {
					return nil
				}
				return send(ctx, commits, next)
			}
			if !next.hasCapacityFor(c) {
				if err := send(ctx, commits, next); err != nil {
					return err
				}
				reset()
			}
			next.add(c)

		case <-quiet.C:
			overdue = true

		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func send(ctx context.Context, to chan<- chunk, c chunk) error {
	select {
	case to <- c:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
