package holds

import (
	"testing"

	"chorale/internal/retention"
)

func TestComparisonsAreLimited(t *testing.T) {
	var s Survey
	for seq := range uint64(1000) {
		n := &retention.Notice{Seq: seq + 1, Filter: "a/*/b"}
		s.Deletions, s.notices = append(s.Deletions, Deletion{Notice: n}), append(s.notices, []*retention.Notice{n})
	}
	h := s.add(Hold{Kind: Group, Filters: []string{"a/1/*", "a/2/*"}})
	s.compare(h, nil, 500)
	if h.Deletions == 0 || s.steps > 510 {
		t.Errorf("%d deletions await the group, after %d steps", h.Deletions, s.steps)
	}
}
