package main

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// This file is all of `compare figures -write-alone`, except for the flag.

// mostFromOneCommit replaces allFromOneCommit in a page that has a part from another commit.
const mostFromOneCommit = "Unless they name another commit, the figures are from commit"

// publishAlone is like publish, but writes only the tables of some parts, and their rows in the README. The other
// figures stay, although they are from another commit. So each new table and row names its own.
func (f figures) publishAlone(root string, names []string) error {
	if err := f.checkComplete(names); err != nil {
		return err
	}
	files, err := f.filesToChange(root, names)
	if err != nil {
		return err
	}

	blocks, commit := f.blocks(), f.setup().Commit
	for _, name := range names {
		block := blocks[name] + " " + strings.Replace(f.setup().String(), "All figures", "These figures", 1)
		files[benchmarksPage], err = replaceBlock(files[benchmarksPage], name, block)
		if err != nil {
			return fmt.Errorf("%s: %w", benchmarksPage, err)
		}
	}

	for _, row := range f.summaryRows() {
		if !slices.Contains(names, row.part) {
			continue
		}
		files[readmePage], err = replaceRow(files[readmePage], row, commit)
		if err != nil {
			return fmt.Errorf("%s: %w", readmePage, err)
		}
	}

	for page := range blocksOfPages() {
		files[page] = bytes.Replace(files[page], []byte(allFromOneCommit), []byte(mostFromOneCommit), 1)
	}
	return writeFiles(root, files)
}

// replaceRow replaces the row of the README's table that has the same title, and adds the commit to the title. A row
// with a new title goes to the end of the table.
func replaceRow(page []byte, row summaryRow, commit string) ([]byte, error) {
	title := row.title + " (commit " + commit + ")"
	line := markdownRow(append([]string{title}, row.cells...)...) + "\n"

	if before, rest, found := strings.Cut(string(page), "| "+row.title+" "); found {
		_, after, _ := strings.Cut(rest, "\n")
		return []byte(before + line + after), nil
	}

	before, rest, _ := strings.Cut(string(page), beginMarker(summaryBlock))
	table, after, found := strings.Cut(rest, "|\n\n")
	if !found {
		return nil, errors.New("the table of figures is missing: use -write")
	}
	return []byte(before + beginMarker(summaryBlock) + table + "|\n" + line + "\n" + after), nil
}
