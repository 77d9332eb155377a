package retention

import (
	"fmt"
	"testing"
)

func TestNoticeIndex(t *testing.T) {
	filters := []string{"**", "*/*", "a/**", "a/b", "*/b", "_retained/a/b", "_retained/**", "_audit/a/*"}
	for i := range 100 {
		filters = append(filters, fmt.Sprintf("a/*/%d/b", i))
	}
	var list []*Notice
	for i, f := range filters {
		list = append(list, &Notice{Seq: uint64(i + 1), Filter: f}, &Notice{Seq: uint64(i + 1), Filter: mask(f)})
	}
	x := IndexNotices(list)
	for _, name := range []string{"a", "c", "a/b", "c/b", "a/c/7/b", "_retained/a/b", "_retained/c", "_audit/a/b"} {
		for _, n := range list {
			is := func(other *Notice) bool { return other == n }
			if x.Any(name, n.Seq-1, is) != n.Overlaps(name) || x.Any(name, n.Seq, is) {
				t.Errorf("wrong answer for %s and %q", name, n.Filter)
			}
		}
	}
	for key, notices := range x {
		if len(notices) > 5 {
			t.Errorf("%d notices share the level %q", len(notices), key)
		}
	}
}
