package main

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/plot"
	"chorale/jepsen/procs"
)

// TestHistory runs a tiny benchmark, and continues it in the same directory.
func TestHistory(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	dir := t.TempDir()
	binary := filepath.Join(dir, "chorale")
	file := filepath.Join(dir, "r.json")
	svg := filepath.Join(dir, "r.svg")
	if err := procs.Build(binary, ""); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	history := func(args ...string) error {
		common := []string{"-chorale", binary, "-work", filepath.Join(dir, "work"), "-json", file, "-plot", svg,
			"-topics", "2000", "-clients", "5", "-keep-free", "0", "-only", "."}
		serve := []string{"--", "--segment-size", "64KiB", "--tip-size", "1MiB", "--store-size", "64KiB",
			"--election-timeout", "200ms"}
		return run(t.Context(), slices.Concat(common, args, serve), &out)
	}
	if err := history("-steps", "30k", "-stalled", "3", "-stall-for", "0s"); err != nil {
		t.Fatal(err)
	}
	if err := history("-steps", "1G", "-random", "1"); err == nil || !strings.Contains(err.Error(), "another stream") {
		t.Fatalf("continued with another stream: %v", err)
	}
	// No disk has this much space, so the run must only measure again.
	if err := history("-steps", "1lap,1G", "-keep-free", "1000000000"); err != nil {
		t.Fatal(err)
	}
	t.Log(out.String())
	r, err := readResults(file)
	if err != nil || len(r.Steps) != 1 || !strings.Contains(out.String(), "Stopped before 1,000,000,000") {
		t.Fatalf("got %+v, %v", r, err)
	}
	s := r.Steps[0]
	if group := s.Recoveries[len(s.Recoveries)-1]; group.Messages != 30_000 {
		t.Errorf("got %+v", group)
	}
	all := s.Recoveries[slices.IndexFunc(s.Recoveries, func(r recovery) bool { return r.Name == "everything" })]
	if all.Messages != 30_000 || all.ReadBytes == 0 || all.DecodedBytes == 0 {
		t.Errorf("got %+v", all)
	}
	if s.Growth.Messages != 30_000 || s.Backlog != 0 || s.Layout.Files == 0 {
		t.Errorf("got %+v", s)
	}
	picture, err := os.ReadFile(svg)
	if err != nil || xml.Unmarshal(picture, new(struct{})) != nil || strings.Contains(string(picture), "NaN") ||
		!strings.Contains(string(picture), `r="3" fill="`+plot.Blue) {
		t.Errorf("bad plot: %v\n%s", err, picture)
	}
}

func TestLayout(t *testing.T) {
	var files []*api.FileCheck
	for _, seqs := range [][2]uint64{{1, 100}, {1, 100}, {101, 110}, {111, 150}, {111, 150}, {151, 155}} {
		files = append(files, &api.FileCheck{FirstSeq: seqs[0], LastSeq: seqs[1], Bytes: 10})
	}
	want := layout{Files: 6, Bytes: 60, Runs: 2, InStores: 140, Old: 110, OldInStores: 100}
	if got := layoutOf(files, 25); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
