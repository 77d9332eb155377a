package layout

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"chorale/compactor"
)

func compare(t *testing.T, volumes []compactor.Volume, budget string) Comparison {
	t.Helper()
	tree := compactor.NewTree(volumes)
	n, err := ParseBudget(budget, tree)
	if err != nil {
		t.Fatal(err)
	}
	c, err := Compare(t.Context(), "sample", tree, n, func(string) {})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// TestJSON checks the names that other programs read.
func TestJSON(t *testing.T) {
	text, err := json.Marshal(compare(t, []compactor.Volume{
		{Topic: "a/b/c/x", Bytes: 1_000_000, Messages: 1}, {Topic: "a/b/c/y", Bytes: 2_000_000, Messages: 2},
		{Topic: "a/b/d", Bytes: 20, Messages: 1}, {Topic: "z", Messages: 1},
	}, Fixed3))
	if err != nil {
		t.Fatal(err)
	}
	var out struct {
		Stream     string
		Algorithms []map[string]any
	}
	if err := json.Unmarshal(text, &out); err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, a := range out.Algorithms {
		names = append(names, a["name"].(string))
		for _, key := range []string{
			"stores", "sum_waste_bytes", "max_waste_bytes", "worst_ratio", "byte_weighted_amplification",
		} {
			if _, ok := a[key]; !ok {
				t.Errorf("%s lacks %s", a["name"], key)
			}
		}
	}
	if got := strings.Join(names, " "); got != "fixed3 partition topic adaptive" || out.Stream != "sample" {
		t.Errorf("stream %q, algorithms %q", out.Stream, got)
	}
	subtrees := out.Algorithms[0]["subtrees"].(map[string]any)
	for _, key := range []string{
		"readers", "sum_waste_bytes", "max_waste_of", "p99_ratio", "byte_weighted_amplification",
	} {
		if _, ok := subtrees[key]; !ok {
			t.Errorf("subtrees lack %s: %v", key, subtrees)
		}
	}
}

func TestPicture(t *testing.T) {
	c := compare(t, []compactor.Volume{
		{Topic: "a/b/c", Bytes: 30}, {Topic: "a/b/c/x", Bytes: 60}, {Topic: "a/b/c/y", Bytes: 1}, {Topic: "a-z", Bytes: 9},
	}, "1")
	// The splits are fixed3, partition, topic and adaptive. The cells a/b/c/y and a-z are too small.
	const subtree = "3 91 [182 182 0 209]"
	want := "{ 4 100 [182 182 0 300] [{a " + subtree + " [{a/b " + subtree + " [{a/b/c " + subtree +
		" [{a/b/c/x 1 60 [31 31 0 40] []}]}]}]}]}"
	if got := fmt.Sprint(c.Picture(10).Root); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
