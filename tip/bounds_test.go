package tip

import (
	"fmt"
	"testing"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// TestStalled checks that a stalled reader keeps evicted chunks from being used again, and that they are
// freed after it has left, except for the spare ones.
func TestStalled(t *testing.T) {
	const rings = 6
	tip := New(1 << 20)
	h := tip.current.Load()
	r := message.NewRecord(message.Draft{Payload: make([]byte, 1000)}, 0, 1, 0, 1)
	seq := uint64(0)
	round := func() {
		for range (1 << 20) / message.Stride(len(r)) {
			seq++
			r.Stamp(0, seq, seq-1, 1)
			tip.Append(uint32(seq%7), r, false)
			tip.Publish()
		}
	}
	round()
	chunks := len(h.ring.slots)
	if rings*chunks < 2*spareChunks {
		t.Fatalf("%d chunks a ring are too few for this test", chunks)
	}
	side := h.grace.enter()
	for range rings {
		round()
	}
	waiting := len(h.young.chunks) + len(h.old.chunks)
	if waiting < (rings-1)*chunks {
		t.Errorf("%d chunks wait for the stalled reader; %d were used again", waiting, rings*chunks-waiting)
	}
	h.grace.leave(side)
	round()
	round()
	if n := len(h.young.chunks) + len(h.old.chunks) + len(h.ring.spare); n > spareChunks+chunks {
		t.Errorf("%d chunks are kept in addition to the ring's %d, want at most %d spare ones", n, chunks, spareChunks)
	}
}

// TestIdleCursors checks that a reader of many partitions drops its cursors at the head.
func TestIdleCursors(t *testing.T) {
	for _, partitions := range []int{idleCursors, idleCursors + 1} {
		table := topic.NewTable()
		tip := New(1 << 20)
		for i := range partitions + 1 {
			id, _ := table.Intern(fmt.Appendf(nil, "p%d/a/x", i))
			r := message.NewRecord(message.Draft{}, id, uint64(i+1), 0, 1)
			tip.Append(table.Partition(id), r, false)
		}
		tip.Publish()
		var filters []string
		for i := range partitions {
			filters = append(filters, fmt.Sprintf("p%d/a/**", i))
		}
		reader := tip.NewReader(selection(t, table, filters...), 0)
		reader.Force(Indexed)
		buf := make([]byte, 0, 1<<20)
		_, p, err := reader.Read(buf, cap(buf))
		if p.Count != partitions || err != nil {
			t.Fatalf("%d of %d messages: %v", p.Count, partitions, err)
		}
		_, _, err = reader.Read(buf, cap(buf))
		kept := partitions <= idleCursors
		if got := len(reader.cursors) > 0; got != kept || err != nil {
			t.Errorf("%d partitions: %d cursors are kept at the head, %v", partitions, len(reader.cursors), err)
		}
	}
}
