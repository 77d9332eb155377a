package tip

import (
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// TestReservedRecordsInLargeChunks has thousands of records in a chunk, where the model has a few.
func TestReservedRecordsInLargeChunks(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	for _, every := range []int{2, 40, 2000} {
		table, tip := topic.NewTable(), New(16<<20)
		reader := tip.NewReader(selection(t, table, "**"), 0)
		var got, want []uint64
		for tip.Head() < 40_000 {
			for i := range 1 + rnd.Uint64N(1<<rnd.IntN(14)) {
				name, seq := topic.Audit, tip.Head()+1+i
				if rnd.IntN(every) > 0 {
					name, want = "a", append(want, seq)
				}
				id, _ := table.Intern([]byte(name))
				tip.Append(table.Partition(id), message.NewRecord(message.Draft{}, id, seq, 0, 1), topic.Reserved(name))
			}
			tip.Publish()
			for reader.scanned < tip.Head() {
				records, progress, err := reader.Read(nil, 1<<rnd.IntN(20))
				had := len(got)
				for r := range message.Records(records) {
					got = append(got, r.Seq())
				}
				if err != nil || progress.Count != len(got)-had {
					t.Fatalf("got %d records with %+v, %v", len(got)-had, progress, err)
				}
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("one in %d is reserved: got %d records, want %d or others", every, len(got), len(want))
		}
	}
}
