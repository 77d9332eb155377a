package tip

import (
	"testing"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// TestCursorsStayInTheWindow checks that a reader skips no index entry after the end of its window. The writer may have
// added such entries meanwhile, for a selected topic that didn't exist when the window began.
func TestCursorsStayInTheWindow(t *testing.T) {
	tip, table := New(64<<20), topic.NewTable()
	publish := func(name string, messages int) {
		id, _ := table.Intern([]byte(name))
		for range messages {
			tip.Append(table.Partition(id), message.NewRecord(message.Draft{}, id, tip.Head()+1, 0, 1), false)
			tip.Publish()
		}
	}
	filters, err := topic.ParseFilters("a/b/old", "a/b/new")
	if err != nil {
		t.Fatal(err)
	}
	publish("a/b/old", 1)
	publish("a/b/other", 20_000)
	r := tip.NewReader(topic.NewSelection(table, filters), tip.Head()-1)
	head, end := r.gen.head()
	if err := r.place(head, end); err != nil {
		t.Fatal(err)
	}
	publish("a/b/other", 2000) // fills the block in which the window ends
	r.gatherPartitions(head, end)
	if c := r.cursors[0]; c.block.position(int(c.i)) != end {
		t.Errorf("the cursor is at %d, want the end of the window, %d", c.block.position(int(c.i)), end)
	}
}

// TestPlaceAfterReset checks that a reader that loaded the head before a Reset stays out of the chunks added after it.
func TestPlaceAfterReset(t *testing.T) {
	tip := New(1 << 20)
	for seq := range uint64(10) {
		tip.Append(0, message.NewRecord(message.Draft{}, 0, seq+1, 0, 1), false)
	}
	tip.Publish()
	r := tip.NewReader(selection(t, topic.NewTable(), "**"), 5)
	head, end := r.gen.head()
	tip.Reset(1)
	tip.Append(0, message.NewRecord(message.Draft{}, 0, 1, 0, 1), false)
	if err := r.place(head, end); err != nil || r.placed {
		t.Errorf("placed %v at %d with the end at %d, error %v; want the reader to wait", r.placed, r.at, end, err)
	}
}
