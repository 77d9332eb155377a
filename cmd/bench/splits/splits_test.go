package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestSplits runs a tiny benchmark, and checks that the splits differ as they should.
func TestSplits(t *testing.T) {
	file := filepath.Join(t.TempDir(), "splits.json")
	args := "-topics 200 -length 20k -segment-size 256 -fan-out 4 -store-size 64 -readers 2 -latency 0s -json"
	var out strings.Builder
	if err := run(t.Context(), append(strings.Fields(args), file), &out); err != nil {
		t.Fatal(err)
	}
	t.Log(out.String())
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var results []result
	if err := json.Unmarshal(text, &results); err != nil {
		t.Fatal(err)
	}
	adaptive := results[0]
	three := results[1]
	one := results[2]
	if one.Files != one.Runs || adaptive.Files <= one.Files || three.Files <= adaptive.Files {
		t.Errorf("got %d, %d and %d files", adaptive.Files, three.Files, one.Files)
	}
	for _, r := range results {
		single, all := r.Classes[0].Readers[0], r.Classes[len(r.Classes)-1].Readers[0]
		if single.Files != int64(r.Runs) || all.Files != int64(r.Files) || single.Fetched >= all.Fetched {
			t.Errorf("%s: %d runs, %d files, costs %+v and %+v", r.Split, r.Runs, r.Files, single, all)
		}
	}
}
