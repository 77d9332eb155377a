package messagefile

import (
	"bytes"
	"encoding/csv"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"chorale/cmd/internal/cli"
	"chorale/internal/message"
)

const (
	// separators are those that a header is tried with.
	separators = ",;\t|"
	// maxRowBytes leaves room for the largest payload, with all its quotes doubled.
	maxRowBytes = 2 * message.MaxRecordBytes
	// maxCells is Excel's limit. Without one, a line of separators would take 40 times its size in memory.
	maxCells = 16_384
)

// separatorLine can precede the header, to tell Excel the separator.
var separatorLine = regexp.MustCompile(`^"?sep=([^\r\n])"?(?:[\r\n]|$)`)

var errNotUTF8 = errors.New("invalid UTF-8: save the file as CSV UTF-8, or convert it with iconv")

// table is a CSV or TSV file whose header is known. All its cells are text.
type table struct {
	Options
	line   uint64   // of the header
	header []string // without blanks around the names. Spreadsheets add empty columns, whose name is "".
	names  []string // the header without those
	padded bool     // a blank follows each separator
	chosen bool     // the user or the file has named the separator
}

// openCSV finds the separator with which the first row is a header that has the needed columns.
func openCSV(text text, o Options) (File, error) {
	candidates := separators
	if o.Separator != 0 {
		candidates = string(o.Separator)
	}

	var fitting []table
	var widest table
	var why error // widest doesn't fit
	for _, separator := range candidates {
		t := table{Options: Options{o.Topic, separator}, chosen: o.Separator != 0}
		err := text.read(t.readHeader)
		if err == nil {
			err = t.checkHeader()
		}

		switch {
		case err == nil && (len(t.header) > 1 || len(fitting) == 0):
			fitting = append(fitting, t)
		case why == nil || len(t.header) > len(widest.header):
			widest, why = t, err
		}
	}

	switch len(fitting) {
	case 0:
		return File{}, why
	case 1:
		t := fitting[0]
		return File{Entries: text.entries(t.read), Unit: "line", Note: t.note(), Separator: t.Separator}, nil
	}
	return File{}, fmt.Errorf("line %d: the separator could be %q or %q: choose one with --separator",
		fitting[0].line, fitting[0].Separator, fitting[1].Separator)
}

// note names unused columns, or shows the header if nothing proves that it is one.
func (t *table) note() string {
	if t.Topic == nil {
		return noteUnusedColumns(t.names, "payload_base64")
	}
	if len(t.Topic.fields) > 0 {
		return ""
	}
	return fmt.Sprintf("Line %d is taken as the header, so each payload has the fields %s.", t.line, list(t.names))
}

func (t *table) readHeader(r io.Reader) error {
	rows := newRows(r, t.Separator)
	cells, err := rows.next()
	if err == io.EOF {
		return errors.New("the file has only empty rows")
	}
	if err != nil {
		return fmt.Errorf("line %d: %w", rows.first, err)
	}

	t.line = rows.first
	t.padded = t.Separator != '\t' && len(cells) > 1
	for i, cell := range cells {
		t.padded = t.padded && (i == 0 || strings.HasPrefix(cell, " "))
		name := strings.TrimSpace(cell)
		t.header = append(t.header, name)
		if name != "" {
			t.names = append(t.names, name)
		}
	}
	return nil
}

const wantHeader = "If that line is a title, remove it: the first row must name the columns"

func (t *table) checkHeader() error {
	var err error
	if t.Topic != nil {
		err = t.Topic.checkFields(t.names)
		if len(t.header) == 1 && len(t.Topic.fields) == 0 && !t.chosen {
			err = fmt.Errorf("there is only the column %s. If that is right, add --separator ,", list(t.names))
		}
	} else {
		err = checkMessageColumns(t.names, "payload_base64")
	}
	if err != nil {
		return fmt.Errorf("line %d: %w\n%s", t.line, err, wantHeader)
	}

	seen := map[string]bool{}
	for _, name := range t.names {
		if t.Topic == nil {
			name = strings.ToLower(name)
		}
		if seen[name] {
			return fmt.Errorf("line %d: two columns have the name %.80q: rename one", t.line, name)
		}
		seen[name] = true
	}
	return nil
}

func (t *table) read(r io.Reader, yield func(Entry, error) bool) error {
	rows := newRows(r, t.Separator)
	if _, err := rows.next(); err != nil { // the header
		return err
	}
	rows.csv.TrimLeadingSpace = t.padded

	var reused record
	for {
		var e Entry
		cells, err := rows.next()
		switch {
		case err == io.EOF:
			return nil
		case err == nil && t.Separator == '\t' && !t.chosen && slices.ContainsFunc(cells, betweenDittoMarks):
			return fmt.Errorf("line %d: a cell is only a quote, so the next rows would become its text: replace it. "+
				`If it does begin a cell of several lines, add --separator $'\t'`, rows.first)
		case err == nil:
			e, err = t.entry(cells, &reused)
		case err != errNotUTF8: // after a stray quote, nobody knows where the next row begins
			return fmt.Errorf("line %d: %w", rows.first, err)
		}

		e.Number = rows.first
		if !yield(e, Malformed(e.Number, err)) {
			return nil
		}
	}
}

// betweenDittoMarks reports whether a quoted cell could also be the rows between two cells that are only a quote.
// Many programs write TSV without quoting.
func betweenDittoMarks(cell string) bool {
	const ends = "\t\r\n"
	return strings.Contains(cell, "\n") && strings.Contains(cell, "\t") &&
		strings.IndexByte(ends, cell[0]) >= 0 && strings.IndexByte(ends, cell[len(cell)-1]) >= 0
}

func (t *table) entry(cells []string, r *record) (Entry, error) {
	named := make([]string, 0, len(t.names))
	for i, cell := range cells {
		switch {
		case i < len(t.header) && t.header[i] != "":
			named = append(named, cell)
		case i == 0 && cell != "":
			return Entry{}, fmt.Errorf("column 1 has no name in line %d: name it, or remove it, as pandas does with "+
				"index=False. %s", t.line, wantHeader)
		case cell != "":
			return Entry{}, fmt.Errorf("column %d has the value %.40q, but no name in line %d: name the column, "+
				"or quote a cell that contains %q. %s", i+1, cell, t.line, t.Separator, wantHeader)
		}
	}

	switch {
	case len(named) < len(t.names):
		return Entry{}, fmt.Errorf("the row ends before the column %.80q: complete it, or remove it", t.names[len(named)])
	case slices.EqualFunc(named, t.names, strings.EqualFold):
		return Entry{}, errors.New("this row repeats the header: remove it")
	case t.Topic == nil:
		return t.message(named)
	}

	r.reset()
	for i, cell := range named {
		err := r.add(t.names[i], func(b []byte) ([]byte, error) { return jsontext.AppendQuote(b, cell) })
		if err != nil {
			return Entry{}, err
		}
	}
	return t.Topic.entry(r)
}

// message returns the message in the cells of the named columns.
func (t *table) message(cells []string) (Entry, error) {
	cell := func(name string) string {
		if i := find(t.names, name); i >= 0 {
			return cells[i]
		}
		return ""
	}

	j := jsonMessage{Topic: cell("topic"), Time: cell("time"), PayloadBase64: jsonText(cell("payload_base64"))}
	if payload := cell("payload"); payload != "" { // a table can't tell an empty cell from an absent one
		j.Payload = jsonText(payload)
	}
	if headers := []byte(cell("headers")); len(headers) > 0 && json.Unmarshal(headers, &j.Headers, strict) != nil {
		return Entry{}, errors.New(`the headers must be a JSON list such as [{"key": "k", "value": "v"}]`)
	}
	if cell("payload_binary") != "" { // it would become an empty payload
		return Entry{}, errors.New("text can't hold the column payload_binary: import Parquet, or use payload_base64")
	}
	if err := checkName("topic", j.Topic); err != nil {
		return Entry{}, err
	}
	return j.entry()
}

// rows reads the rows of a table. It hands the library one line at a time, so that it can limit the size of a row.
type rows struct {
	csv   *csv.Reader
	lines *cli.LineReader

	line           []byte // the last one
	buffer, unread []byte // that line with its end, and what the library hasn't read of it
	first          uint64 // the line in which the row begins
	bytes, cells   int    // of the row so far
	quoted         bool   // the row so far ends within quotes
}

func newRows(r io.Reader, separator rune) *rows {
	rs := &rows{lines: cli.NewLineReader(r, maxRowBytes)}
	rs.csv = csv.NewReader(rs)
	rs.csv.Comma, rs.csv.FieldsPerRecord, rs.csv.ReuseRecord = separator, -1, true
	return rs
}

// next returns the next row that isn't empty.
func (r *rows) next() ([]string, error) {
	for {
		r.bytes, r.cells, r.quoted = 0, 0, false
		cells, err := r.csv.Read()
		// A quote within a cell means nothing, as in 5" or {"id": 1}. The library's LazyQuotes would allow that too, but
		// would also let a quote that is never closed swallow the following rows.
		if errors.Is(err, csv.ErrBareQuote) && r.first == r.lines.Number {
			cells = r.splitLine()
			if !slices.ContainsFunc(cells, func(c string) bool { return strings.HasPrefix(strings.TrimSpace(c), `"`) }) {
				err = nil
			}
		}

		switch {
		case errors.As(err, new(*csv.ParseError)):
			return nil, errors.New("a quote isn't closed, or is misplaced: put the whole cell in quotes, " +
				"and double the quotes within it")
		case err != nil:
			return nil, err
		case slices.ContainsFunc(cells, func(c string) bool { return !utf8.ValidString(c) }):
			return nil, errNotUTF8
		case slices.ContainsFunc(cells, func(c string) bool { return strings.TrimSpace(c) != "" }):
			return cells, nil
		}
	}
}

// splitLine returns the cells of the last line, without regard to quotes.
func (r *rows) splitLine() []string {
	cells := strings.Split(strings.TrimRight(string(r.line), "\r"), string(r.csv.Comma))
	if r.csv.TrimLeadingSpace {
		for i := range cells {
			cells[i] = strings.TrimLeftFunc(cells[i], unicode.IsSpace)
		}
	}
	return cells
}

// Read is for the library.
func (r *rows) Read(p []byte) (int, error) {
	for len(r.unread) == 0 {
		begins := r.bytes == 0
		line, err := r.lines.Next()
		if begins {
			r.first, line = r.lines.Number, trimMark(line)
		}
		if err != nil {
			return 0, err
		}
		if begins && (isBlank(line) || (r.first == 1 && separatorLine.Match(line))) {
			continue
		}

		if err := r.count(line); err != nil {
			return 0, err
		}

		end := "\n"
		if r.quoted && r.lines.HadCR { // this CR belongs to a cell, and the library removes one
			end = "\r\r\n"
		}
		r.line = line
		r.buffer = append(append(r.buffer[:0], line...), end...)
		r.unread = r.buffer
	}

	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// count adds a line to the size of the row.
func (r *rows) count(line []byte) error {
	r.bytes += len(line) + 1
	separator := []byte(string(r.csv.Comma))
	for part := range bytes.SplitSeq(line, []byte(`"`)) {
		if !r.quoted {
			r.cells += bytes.Count(part, separator)
		}
		r.quoted = !r.quoted
	}
	r.quoted = !r.quoted // no quote follows the last part

	if r.bytes > maxRowBytes || r.cells >= maxCells {
		return fmt.Errorf("a row can have at most %s and %d cells: check that each quote is closed",
			message.Size(maxRowBytes), maxCells)
	}
	return nil
}
