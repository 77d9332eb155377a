package cli

import (
	"io"
	"strings"
	"text/tabwriter"
	"unicode/utf8"
)

// Width is the number of terminal columns that tables fit into.
const Width = 100

// Table returns a writer that aligns columns, which are separated by tabs. Each row must end with a newline. A row
// that exceeds Width continues on an indented line. Words are never cut, so that users can copy names and addresses.
func Table(w io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(&folder{w: w}, 0, 0, 2, ' ', 0) }

// folder applies fold to each line.
type folder struct {
	w    io.Writer
	line []byte
}

// Write implements io.Writer.
func (f *folder) Write(p []byte) (int, error) {
	for i, c := range p {
		if c != '\n' {
			f.line = append(f.line, c)
			continue
		}
		if _, err := io.WriteString(f.w, fold(string(f.line))+"\n"); err != nil {
			return i, err
		}
		f.line = f.line[:0]
	}
	return len(p), nil
}

// fold breaks a line that is too long. It breaks between two columns if the rest then fits on one line. Otherwise it
// breaks between words.
func fold(line string) string {
	const indent = "    "
	fits := func(s string) bool { return utf8.RuneCountInString(s) <= Width }
	if line = strings.TrimRight(line, " "); fits(line) {
		return line
	}

	line = string([]rune(line)) // replaces invalid UTF-8, so that head is a prefix
	head := string([]rune(line)[:Width+1])
	rest := func(at int) string { return indent + strings.TrimLeft(line[at:], " ") }

	at := strings.LastIndex(head, "  ")
	if at < 0 || !fits(rest(at)) {
		at = strings.LastIndex(head, " ")
	}
	if at < 0 || strings.TrimSpace(line[:at]) == "" {
		return line
	}
	return strings.TrimRight(line[:at], " ") + "\n" + fold(rest(at))
}
