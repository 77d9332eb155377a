package tip

import (
	"fmt"
	"testing"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// TestPlan checks that a reader of almost everything, or of a few new messages, scans, and that other
// readers use the indexes.
func TestPlan(t *testing.T) {
	for _, payload := range []int{32, 128, 512, 1024, 4096} {
		for _, capacity := range []int{40_000, 20_000} { // messages: more or fewer than are appended
			t.Run(fmt.Sprintf("%d bytes, ring of %d", payload, capacity), func(t *testing.T) {
				testPlan(t, payload, int64(capacity*(payload+48)))
			})
		}
	}
}

func testPlan(t *testing.T, payload int, ring int64) {
	table := topic.NewTable()
	tip := New(ring)
	seq := uint64(0)
	r := message.NewRecord(message.Draft{Payload: make([]byte, payload)}, 0, 1, 0, 1)
	add := func(n int) {
		for range n {
			id, _ := table.Intern(fmt.Appendf(nil, "t/%d/%d", seq%100, seq%300))
			seq++
			r.Stamp(id, seq, 0, 1)
			tip.Append(table.Partition(id), r, false)
		}
		tip.Publish()
	}
	add(30_000)
	for _, c := range []struct {
		filters []string
		after   uint64
		indexed bool
	}{
		{[]string{"t/7/**"}, 0, true},
		{[]string{"t/7/107", "t/9/9"}, 0, true},
		{[]string{"nothing/like/it"}, 0, true},
		{[]string{"t/**"}, 0, false},
		{[]string{"t/*/**"}, 0, false},
		{[]string{"t/7/**"}, 29_998, false},
	} {
		reader := tip.NewReader(selection(t, table, c.filters...), max(c.after, tip.First()-1))
		head, end := tip.current.Load().head()
		if err := reader.place(head, end); err != nil {
			t.Fatal(err)
		}
		if got := !reader.tooManyPartitions(head) && reader.indexed(head, end); got != c.indexed {
			t.Errorf("%v after %d: indexed %v, want %v (%+v)", c.filters, c.after, got, c.indexed, reader.plan)
		}
	}
	// The first estimate is wrong: all messages of the partitions match.
	reader := tip.NewReader(selection(t, table, "t/*/*"), tip.First()-1)
	for until := reader.scanned + 4*settled; reader.scanned < until; {
		if _, _, err := reader.Read(nil, 64<<10); err != nil {
			t.Fatal(err)
		}
	}
	if head, end := tip.current.Load().head(); reader.indexed(head, end) {
		t.Errorf("everything matches, but the reader still uses the indexes: %+v", reader.plan)
	}
}
