package holds

import (
	"math"
	"testing"
)

func TestNeeds(t *testing.T) {
	needs := NeedsOf([]Hold{
		{Kind: Service, Filters: []string{"a/**", "b"}, Passed: 30, Since: 10},
		{Kind: Service, Filters: []string{"*/x"}, Since: 20},
		{Kind: Service, Filters: []string{"overdue"}, Passed: 19},
		{Kind: Mirror, Filters: []string{"**"}, Passed: 25},
	}, nil, 20)
	const none = math.MaxUint64
	for name, want := range map[string]uint64{
		"a": 31, "a/y/z": 31, "a/x": 21, "b": 31, "b/y": none, "c/x": 21, "_retained/x": none, "overdue": none,
	} {
		if got := needs.First(name); got != want {
			t.Errorf("%s: got %d, want %d", name, got, want)
		}
	}
}
