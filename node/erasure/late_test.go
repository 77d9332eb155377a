package erasure

import (
	"testing"
	"time"

	"chorale/internal/retention"
	"chorale/node/holds"
	"chorale/raftfsm"
)

// TestWhenAMirrorIsLate uses the default settings, and a mirror that runs once per day.
func TestWhenAMirrorIsLate(t *testing.T) {
	const seq = 7
	first := raftfsm.Numbers{{1, 1}}
	for _, c := range []struct {
		applied bool
		age     time.Duration
		want    CopyState
	}{
		{applied: false, age: 23 * time.Hour, want: Awaited},
		{applied: false, age: 25 * time.Hour, want: Late},
		{applied: true, age: 25 * time.Hour, want: Awaited},
		{applied: true, age: 71 * time.Hour, want: Awaited},
		{applied: true, age: 73 * time.Hour, want: Late},
	} {
		mirror := &holds.Holder{Hold: holds.Hold{Kind: holds.Mirror, Concerned: first}}
		s := Status{Survey: &holds.Survey{Holders: []*holds.Holder{mirror}}, Now: int64(c.age)}
		s.Count, s.Batches = 1, []raftfsm.ErasureBatch{{Index: 1, Erasures: first, FirstSeq: seq, LastSeq: seq}}
		if c.applied {
			mirror.Erasing = []uint64{seq}
		} else {
			s.Survey.Deletions = []holds.Deletion{{Notice: &retention.Notice{Seq: seq, Erasure: 1}, Awaits: s.Survey.Holders}}
		}
		r := s.Reports(1)[0]
		if len(r.Copies) != 1 || r.Copies[0].State != c.want || r.Awaiting != (c.want == Awaited) {
			t.Errorf("%+v: got %+v", c, r)
		}
	}
}
