package main

import (
	"slices"
	"strings"
	"testing"
)

func TestPublishAlone(t *testing.T) {
	root, only := copyPages(t), figures{"large": exampleFigures(t)["large"]}
	if err := only.publishAlone(root, []string{"large", "live"}); err == nil {
		t.Error("no error for a part without results")
	}
	for _, commit := range []string{"earlier", "later"} {
		only["large"].Setup.Commit = commit
		if err := only.publishAlone(root, []string{"large"}); err != nil {
			t.Fatal(err)
		}
	}

	// withoutLarge returns the lines of a page that must stay as they are.
	withoutLarge := func(page string) []string {
		page = strings.Replace(page, allFromOneCommit, mostFromOneCommit, 1)
		if emptied, err := replaceBlock([]byte(page), "large", ""); err == nil {
			page = string(emptied)
		}
		isRowOfLarge := func(line string) bool { return strings.Contains(line, "#one-large-recovery)") }
		return slices.DeleteFunc(strings.Split(page, "\n"), isRowOfLarge)
	}

	for page, want := range map[string]string{
		readmePage:     "with TLS on 1 Gbit/s (commit later) | 1 | ",
		benchmarksPage: only.blocks()["large"] + " These figures are from commit later, ",
	} {
		got := read(t, root, page)
		if !strings.Contains(got, want) {
			t.Errorf("%s lacks %q", page, want)
		}
		if strings.Contains(got, "commit earlier") || strings.Contains(got, allFromOneCommit) {
			t.Errorf("%s names a wrong commit:\n%s", page, got)
		}
		if !slices.Equal(withoutLarge(got), withoutLarge(read(t, repository, page))) {
			t.Errorf("%s has changed beyond the part:\n%s", page, got)
		}
	}
}

// TestPublishRowsAlone fails if the title of a row in the README differs from the one in summaryRows.
func TestPublishRowsAlone(t *testing.T) {
	root := copyPages(t)
	if err := exampleFigures(t).publishAlone(root, []string{"recover", "large", "loads", "failover"}); err != nil {
		t.Fatal(err)
	}
	if got := read(t, root, readmePage); strings.Count(got, "\n") != strings.Count(read(t, repository, readmePage), "\n") {
		t.Errorf("the README has got new rows:\n%s", got)
	}
}

func TestNewRowEndsTheTable(t *testing.T) {
	before, after := "| another table |\n\n"+beginMarker(summaryBlock)+"\n| old | 1 |\n", "\nText.\n\n| a third |\n\n"
	page := []byte(before + after)
	for _, commit := range []string{"earlier", "later"} {
		var err error
		page, err = replaceRow(page, summaryRow{title: "new", cells: []string{"2"}}, commit)
		if want := before + "| new (commit " + commit + ") | 2 |\n" + after; err != nil || string(page) != want {
			t.Fatalf("got %q and the error %v, want %q", page, err, want)
		}
	}
}
