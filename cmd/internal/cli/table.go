package cli

import (
	"bytes"
	"io"
	"text/tabwriter"
)

// Width is the number of terminal columns that help texts fit into.
const Width = 100

// Table returns a writer that aligns columns, which are separated by tabs. Each row must end with a newline. A row is
// always one line, however long it is, so that grep and awk work.
func Table(w io.Writer) *tabwriter.Writer {
	return tabwriter.NewWriter(&trimmer{w: w}, 0, 0, 2, ' ', 0)
}

// trimmer removes the padding at the end of a row whose last cells are empty.
type trimmer struct {
	w    io.Writer
	line []byte
}

// Write implements io.Writer.
func (t *trimmer) Write(p []byte) (int, error) {
	for i, c := range p {
		if c != '\n' {
			t.line = append(t.line, c)
			continue
		}
		if _, err := t.w.Write(append(bytes.TrimRight(t.line, " "), '\n')); err != nil {
			return i, err
		}
		t.line = t.line[:0]
	}
	return len(p), nil
}
