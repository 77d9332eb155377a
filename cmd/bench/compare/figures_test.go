package main

import (
	"flag"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write testdata/figures.golden")

// exampleFigures returns complete results. They are from a run with -small, so their values mean nothing.
func exampleFigures(t *testing.T) figures {
	t.Helper()
	var all figures
	if err := readJSONFile("testdata/figures.json", &all); err != nil {
		t.Fatal(err)
	}
	return all
}

func TestTables(t *testing.T) {
	const golden = "testdata/figures.golden"
	got := exampleFigures(t).markdown()
	if *update {
		if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got != read(t, golden) {
		t.Errorf("the tables differ from %s; if that is intended, use -update:\n%s", golden, got)
	}
}

func TestWinnerIsBold(t *testing.T) {
	for _, c := range []struct {
		q      quantity
		values []float64
		want   string
	}{
		{higherWins(rounded), []float64{41_049, 78_260, 999.7}, "41,000; **78,300**; 1,000"},
		{lowerWins(seconds), []float64{0.0244, 9.96, 1}, "**0.024 s**; 10 s; 1.0 s"},
		{lowerWins(seconds), []float64{3.14, 3.06, 3.16}, "**3.1 s**; **3.1 s**; 3.2 s"},
		{lowerWins(seconds), []float64{1, math.NaN()}, "1.0 s; " + notMeasured},
		{lowerWins(byteSize), []float64{999_600}, "1.0 MB"},
		{noWinner(percent), []float64{100, 99.99}, "100 %; 99.9 %"},
	} {
		if got := strings.Join(c.q.cells(c.values...), "; "); got != c.want {
			t.Errorf("%v: got %q, want %q", c.values, got, c.want)
		}
	}
}

func TestArgumentsOfParts(t *testing.T) {
	for _, p := range parts {
		for _, small := range []bool{false, true} {
			if _, err := parseComparison(strings.Fields(p.arguments(small))); err != nil {
				t.Errorf("%s: %v", p.arguments(small), err)
			}
		}
	}
}

func TestReadmeHasMediansOfSeveralRounds(t *testing.T) {
	for _, row := range exampleFigures(t).summaryRows() {
		p := parts[slices.Index(partNames(), row.part)]
		if c, err := parseComparison(strings.Fields(p.args)); err != nil || c.rounds < 3 {
			t.Errorf("the row %q is from the part %s, which needs 3 rounds or more (error: %v)", row.title, p.name, err)
		}
	}
}

// TestPublish uses copies of the real pages, so it also finds a missing marker.
func TestPublish(t *testing.T) {
	root, all := copyPages(t), exampleFigures(t)
	for range 2 { // the second time replaces the tables
		if err := all.publish(root); err != nil {
			t.Fatal(err)
		}
	}

	blocks := all.blocks()
	for page, names := range blocksOfPages() {
		original, got := read(t, repository, page), read(t, root, page)
		for _, name := range names {
			if n := strings.Count(got, "-->\n\n"+blocks[name]+"\n\n<!--"); n != 1 {
				t.Errorf("%s has the block %s %d times, want once", page, name, n)
			}
		}
		if !slices.Equal(ownText(got), ownText(original)) {
			t.Errorf("%s has changed outside the markers:\n%s", page, got)
		}
	}
	if !strings.Contains(read(t, root, crowdPicture), "3,000 reads per second") {
		t.Error("the picture lacks the limited disk")
	}
}

func TestPublishRefuses(t *testing.T) {
	for name, spoil := range map[string]func(figures){
		"a missing part":  func(f figures) { delete(f, "tip") },
		"a failed part":   func(f figures) { f["live"].Failure = "exit status 1" },
		"a missing value": func(f figures) { delete(f["crowd"].Results.row(crowdTime).Values, "postgres") },
		"the small scale": func(f figures) {
			for _, r := range f {
				r.Setup.Small = true
			}
		},
	} {
		root, all := copyPages(t), exampleFigures(t)
		spoil(all)
		if err := all.publish(root); err == nil {
			t.Errorf("%s: no error", name)
		}
		for page := range blocksOfPages() {
			if read(t, root, page) != read(t, repository, page) {
				t.Errorf("%s: %s has changed", name, page)
			}
		}
	}
}

func TestCommitsAreNotMixed(t *testing.T) {
	dir := t.TempDir()
	for _, commit := range []string{"same", "other"} {
		for name, r := range exampleFigures(t) {
			r.Setup.Commit = "same"
			if name == "loads" {
				r.Setup.Commit = commit
			}
			if err := writeJSON(filepath.Join(dir, name+".json"), r); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := readFigures(dir); (err == nil) != (commit == "same") {
			t.Errorf("one part is from the %s commit: got the error %v", commit, err)
		}
	}
}

// ownText returns the lines of a page that are outside the markers.
func ownText(page string) (lines []string) {
	generated := false
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, "<!-- ") {
			generated = strings.HasPrefix(line, "<!-- begin figures")
		} else if !generated {
			lines = append(lines, line)
		}
	}
	return lines
}

// copyPages returns a directory with the pages of the repository.
func copyPages(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	for _, file := range []string{crowdPicture, benchmarksPage} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(root, file)), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for page := range blocksOfPages() {
		if err := os.WriteFile(filepath.Join(root, page), []byte(read(t, repository, page)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
