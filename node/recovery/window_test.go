package recovery_test

import (
	"context"
	"fmt"
	"testing"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/recovery"
)

// TestInterruptedWindow reads a window that takes several steps to load, with a context that has ended. Each step must
// count as examined, and the next call must continue the work.
func TestInterruptedWindow(t *testing.T) {
	const topics, messages, payload = 2000, 6000, 4100 // three messages of a topic are too few for slices
	w := newWorld(t, 64<<10, 16<<20)
	var names []string
	for i := range messages {
		names = append(names, fmt.Sprint("t/", i%topics))
	}
	w.publish(names, func() int { return payload })
	w.build()
	w.install()

	c := recovery.NewCursor(w.source(), w.parsed("**"), 0)
	defer c.Close()

	// The interrupted call delivers nothing, but counts its work.
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, p, err := c.Next(ended, nil, 1); err != ended.Err() || p.Scanned > 0 || c.BytesExamined() < 8<<20 {
		t.Fatalf("got to seq %d with %d bytes examined, error %v", p.Scanned, c.BytesExamined(), err)
	}

	// The next calls deliver everything, without repeating that work.
	for seq := uint64(0); seq < messages; {
		records, _, err := c.Next(t.Context(), nil, 1<<20)
		must.OK(t, err)
		for r := range message.Records(records) {
			if seq++; r.Seq() != seq {
				t.Fatalf("got seq %d, want %d", r.Seq(), seq)
			}
		}
	}
	if n := c.BytesExamined(); n > messages*payload*11/10 {
		t.Errorf("examined %d bytes for %d", n, messages*payload)
	}
}
