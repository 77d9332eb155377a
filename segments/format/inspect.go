package format

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"text/tabwriter"
	"time"

	"chorale/internal/disk"
)

// This file implements chorale inspect, with which an operator checks a data file without a running node. Examine
// verifies the checksums and the indexes.

// Inspect examines a data file and prints a Report, as text or as JSON. The topics flag adds the topic list to the text
// form. Inspect returns the first problem that it found in the file, or an I/O error.
func Inspect(fsys disk.FS, name string, w io.Writer, asJSON, topics bool) error {
	f, err := fsys.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}

	r := Examine(f, size, name)
	// A name has the file's seqs and hash. So it reveals a file that is intact, but isn't the one that it should be.
	base := strings.TrimSuffix(path.Base(name), QuarantinedSuffix)
	if _, _, ok := RangeOf(base); ok && r.Err() == nil && base != FileName(r.First, r.Last, r.Hash) {
		r.add(fmt.Errorf("%s: %w: the contents are those of %s", name, ErrCorrupt, FileName(r.First, r.Last, r.Hash)))
	}

	if asJSON {
		enc := json.NewEncoder(w)
		enc.SetIndent("", "  ")
		err = enc.Encode(r)
	} else {
		err = r.print(w, topics)
	}
	return errors.Join(err, r.Err())
}

func (r *Report) print(w io.Writer, topics bool) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	row := func(cells ...any) {
		for i, c := range cells {
			if i > 0 {
				fmt.Fprint(tw, "\t")
			}
			fmt.Fprint(tw, c)
		}
		fmt.Fprintln(tw)
	}

	row("file", r.Path)
	row("size", r.Bytes)
	row("sha256", r.Hash)
	if r.First > 0 {
		row("seqs", fmt.Sprintf("%d to %d, %d messages", r.First, r.Last, r.Messages))
		row("times", r.FirstTime.Format(time.RFC3339Nano)+" to "+r.LastTime.Format(time.RFC3339Nano))
		row("blocks", fmt.Sprintf("%d, %d bytes, %d bytes uncompressed", r.Blocks, r.Footer.Blocks, r.Records))
		if r.Projected > 0 {
			row("projection", fmt.Sprintf("%d bytes of these blocks are a second copy of scattered topics", r.Projected))
		}
		for i, s := range r.Footer.Sections {
			row(Section(i), fmt.Sprintf("%d bytes at %d", s.Bytes, s.Off))
		}
	}

	for _, f := range r.Findings {
		row("finding", f)
	}
	if len(r.Findings) == 0 {
		row("checks", "intact")
	}
	if err := tw.Flush(); err != nil { // the tables below have their own columns
		return err
	}

	if topics && len(r.Topics) > 0 {
		row()
		row("topic", "id", "messages", "bytes", "first seq", "last seq")
		for _, t := range r.Topics {
			row(t.Name, t.ID, t.Messages, t.Bytes, t.First, t.Last)
		}
	}
	return tw.Flush()
}
