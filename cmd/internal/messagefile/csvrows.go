package messagefile

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"chorale/cmd/internal/cli"
	"chorale/internal/message"
)

// Values of Options.Quoting.
const (
	QuotingCSV  = "csv"  // quotes enclose a cell, as in RFC 4180
	QuotingNone = "none" // quotes are text, so a cell has no separator and no line break
)

const (
	// maxRowBytes leaves room for the largest payload, with all its quotes doubled.
	maxRowBytes = 2 * message.MaxRecordBytes
	// maxSeparators limits a row's memory, because encoding/csv takes 40 bytes for each cell.
	maxSeparators = 1 << 20
)

// separatorLine can precede the header, to tell Excel the separator.
var separatorLine = regexp.MustCompile(`^"?sep=([^\r\n])"?(?:[\r\n]|$)`)

var errQuote = errors.New("a quote isn't closed, or is within a cell. " +
	"If the file has no quoting, add --quoting none. " +
	`Otherwise put the whole cell in quotes, and double the quotes within it, as Spark does with escape='"'`)

// rows reads the rows of a table with encoding/csv. It hands the library one line at a time, because the library has no
// limits, and drops the CR of a line break within a cell.
type rows struct {
	Options
	csv    *csv.Reader
	lines  *cli.LineReader
	unread []byte // the end of text, which the library hasn't read yet

	// Of the current row:
	first              uint64 // its first line
	text               []byte
	separators, quotes int
}

func newRows(r io.Reader, o Options) *rows {
	rs := &rows{Options: o, lines: cli.NewLineReader(r, maxRowBytes)}
	rs.csv = csv.NewReader(rs)
	rs.csv.Comma, rs.csv.FieldsPerRecord, rs.csv.ReuseRecord = o.Separator, -1, true
	return rs
}

// next returns the next row that isn't empty.
func (r *rows) next() ([]string, error) {
	for {
		r.text, r.separators, r.quotes = r.text[:0], 0, 0
		cells, err := r.csv.Read()
		switch {
		case err == nil && !slices.ContainsFunc(cells, func(c string) bool { return strings.TrimSpace(c) != "" }):
			continue
		case err == nil && r.Quoting == QuotingNone:
			for i, cell := range cells {
				cells[i] = strings.ReplaceAll(cell, hiddenQuote, `"`)
			}
		case errors.Is(err, csv.ErrQuote), errors.Is(err, csv.ErrBareQuote):
			err = errQuote
		}
		return cells, err
	}
}

// hiddenQuote stands for a quote that the library must take as text. Valid UTF-8 never has this byte.
const hiddenQuote = "\xff"

// Read is for the library.
func (r *rows) Read(p []byte) (int, error) {
	for len(r.unread) == 0 {
		begins := len(r.text) == 0
		line, err := r.lines.Next()
		if begins {
			r.first, line = r.lines.Number, trimMark(line)
		}
		if err := cmp.Or(err, r.checkEncoding(line)); err != nil {
			return 0, err
		}
		if begins && (isBlank(line) || (r.first == 1 && separatorLine.Match(line))) {
			continue
		}
		if r.Quoting == QuotingNone {
			line = bytes.ReplaceAll(line, []byte(`"`), []byte(hiddenQuote))
		}

		r.quotes += bytes.Count(line, []byte(`"`))
		r.separators += bytes.Count(line, []byte(string(r.Separator)))
		if len(r.text)+len(line) > maxRowBytes || r.separators > maxSeparators {
			return 0, fmt.Errorf("a row can have at most %s and %s separators: check that each quote is closed, "+
				"or add --quoting none", message.Size(maxRowBytes), cli.Count(maxSeparators))
		}

		end := "\n"
		if withinCell := r.quotes%2 == 1; withinCell && r.lines.HadCR {
			end = "\r\r\n" // the library removes one CR
		}
		start := len(r.text)
		r.text = append(append(r.text, line...), end...)
		r.unread = r.text[start:]
	}

	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// joinsRows reports whether the lines of the current row could each be a row of a table of this width that has no
// quoting. A line with "Best of and a later one with Vinyl 12" look like one cell.
func (r *rows) joinsRows(cells []string, width int) bool {
	if r.lines.Number == r.first {
		return false
	}

	hidesRows := func(cell string) bool { return strings.Contains(cell, "\t") && strings.Contains(cell, "\n") }
	lines := slices.Collect(bytes.Lines(r.text))
	endsAreRows := r.isWholeRow(lines[0], width) && r.isWholeRow(lines[len(lines)-1], width)
	return endsAreRows || (r.Separator == '\t' && slices.ContainsFunc(cells, hidesRows))
}

func (r *rows) isWholeRow(line []byte, width int) bool {
	return bytes.Count(line, []byte(string(r.Separator))) == width-1
}

// hasNeedlessQuotes reports whether a row of TSV has quotes like those of "Heroes", which are suspect because TSV often
// has no quoting. Writers do quote a cell that has a quote or a CR, is empty, or begins with a blank.
func (r *rows) hasNeedlessQuotes(cells []string, width int) bool {
	if r.Separator != '\t' || r.quotes == 0 || r.lines.Number > r.first || !r.isWholeRow(r.text, width) {
		return false
	}

	for i, cell := range cells {
		_, column := r.csv.FieldPos(i)
		needsQuotes := strings.ContainsAny(cell, "\"\r") || cell == "" || cell[0] == ' '
		if r.text[column-1] == '"' && !needsQuotes {
			return true
		}
	}
	return false
}
