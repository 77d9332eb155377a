package expiry

import (
	"errors"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
)

// TestSizeAfterMerge asks for the size of a range that has just been merged with the next one. Counting that one too
// would make a size limit delete too much.
func TestSizeAfterMerge(t *testing.T) {
	topics := topic.NewTable()
	h, err := segments.Open(segments.Options{FS: disk.NewMem(1).Mount(), Dir: "segments", Topics: topics, MaxSealed: 2})
	must.OK(t, err)
	id, _ := topics.Intern([]byte("a"))
	for seq := uint64(1); seq <= 2; seq++ {
		h.Append(message.NewRecord(message.Draft{}, id, seq, seq-1, 1))
		h.Publish()
		must.OK(t, h.Cut())
		_, err := h.BuildOne()
		must.OK(t, err)
		must.OK(t, errors.Join(h.Install(segments.Edit{Add: h.Proposals()})))
	}
	m := h.Manifest()
	size := func() (int64, error) {
		e := Expirer{Options: Options{History: h, Topics: topics}, sizes: map[subtreeRange]int64{}}
		return e.size("a", m.Ranges()[0], new(retention.TrimPoints))
	}
	before, err := size()
	must.OK(t, err)
	stores, err := h.Merge(segments.MergeOptions{
		Inputs: m.Files, TrimPoint: func(uint32, string) uint64 { return 0 }, Pace: func(int64) error { return nil },
	})
	must.OK(t, err)
	must.OK(t, errors.Join(h.Install(m.Replace(1, []segments.Hash{m.Files[0].Hash, m.Files[1].Hash}, stores))))
	if after, err := size(); err == nil && after > before {
		t.Errorf("the range had %d bytes, and has %d after the merge", before, after)
	}
}
