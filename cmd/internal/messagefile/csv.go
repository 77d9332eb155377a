package messagefile

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"chorale/cmd/internal/cli"
)

const (
	// separators are those that a header is tried with.
	separators = ",;\t|"
	// maxTitleRows is how far below a title the real header is looked for.
	maxTitleRows = 10
)

// table is a CSV or TSV file whose header is known. All its cells are text.
type table struct {
	Options
	line   uint64   // of the header
	header []string // without blanks around the names. Empty columns, and pandas' index, have the name "".
	names  []string // the header without those
	padded bool     // a blank follows each separator
	quoted bool     // the header has quotes, so the file has quoting
	chosen bool     // the user or the file has named the separator

	keptQuotes bool // a cell that was read begins with a quote, which QuotingNone has taken as text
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
		t := table{Options: o, chosen: o.Separator != 0}
		t.Separator = separator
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
		t := &fitting[0]
		return File{Entries: text.entries(t.read), Unit: "line", Note: t.note(), table: t}, nil
	}
	return File{}, fmt.Errorf("line %d: the separator could be %q or %q: choose one with --separator",
		fitting[0].line, fitting[0].Separator, fitting[1].Separator)
}

// note names unused columns, or shows the header, because a title such as "Account,4711" can pass for one.
func (t *table) note() string {
	if t.Topic == nil {
		return noteUnusedColumns(t.names, "payload_base64")
	}
	return fmt.Sprintf("Line %d is taken as the header, so each payload has the fields %s.", t.line, list(t.names))
}

func (t *table) readHeader(r io.Reader) error {
	rows := newRows(r, t.Options)
	cells, err := rows.next()
	if err == io.EOF {
		return errors.New("the file has only empty rows")
	}
	if err != nil {
		return fmt.Errorf("line %d: %w", rows.first, err)
	}

	t.line, t.quoted = rows.first, rows.quotes > 0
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
	rows := newRows(r, t.Options)
	if _, err := rows.next(); err != nil { // the header
		return err
	}
	rows.csv.TrimLeadingSpace = t.padded

	var reused record
	for number := 1; ; number++ {
		cells, err := rows.next()
		switch {
		case err == io.EOF:
			return nil
		case err != nil: // after a stray quote, nobody knows where the next row begins
			return fmt.Errorf("line %d: %w", rows.first, err)
		case t.Quoting == "" && t.ambiguous(rows, cells):
			return fmt.Errorf("line %d: the quotes could enclose a cell, or be text: add --quoting csv for the first, "+
				"or --quoting none for a file without quoting", rows.first)
		case number <= maxTitleRows && !t.repeatsHeader(cells) && t.couldBeHeader(cells):
			return fmt.Errorf("line %d could be the header as well as line %d: remove the title above it. "+
				"If it is data, rename the column whose name it contains", rows.first, t.line)
		}

		if t.Quoting == QuotingNone && slices.ContainsFunc(cells, func(c string) bool { return strings.HasPrefix(c, `"`) }) {
			t.keptQuotes = true
		}

		e, err := t.entry(cells, &reused)
		e.Number = rows.first
		if !yield(e, Malformed(e.Number, err)) {
			return nil
		}
	}
}

// ambiguous reports whether a row could as well be from a file without quoting.
func (t *table) ambiguous(r *rows, cells []string) bool {
	return r.joinsRows(cells, len(t.header)) || (!t.quoted && r.hasNeedlessQuotes(cells, len(t.header)))
}

func (t *table) repeatsHeader(cells []string) bool {
	return slices.EqualFunc(cells, t.header, func(cell, name string) bool {
		return strings.EqualFold(strings.TrimSpace(cell), name)
	})
}

// couldBeHeader reports whether a row names the needed columns. With a template such as bank/{account}, the title
// "Account,March" passes for a header, and only the real one below it shows that it isn't.
func (t *table) couldBeHeader(cells []string) bool {
	if len(cells) == 1 { // a title of one cell doesn't tell the separator
		cells = strings.FieldsFunc(cells[0], func(r rune) bool { return strings.ContainsRune(separators, r) })
	}
	var names []string
	for _, cell := range cells {
		names = append(names, strings.TrimSpace(cell))
	}

	if t.Topic == nil {
		return checkMessageColumns(names, "payload_base64") == nil
	}
	return len(t.Topic.fields) > 0 && t.Topic.checkFields(names) == nil
}

func (t *table) entry(cells []string, r *record) (Entry, error) {
	switch {
	case len(cells) != len(t.header):
		return Entry{}, fmt.Errorf("the row has %s, but the header in line %d has %d: quote a cell that contains %q, "+
			"write empty cells, too, and name each column. %s",
			cli.Plural(uint64(len(cells)), "cell"), t.line, len(t.header), t.Separator, wantHeader)
	case t.repeatsHeader(cells):
		return Entry{}, errors.New("this row repeats the header: remove it")
	}
	for i, cell := range cells {
		if i > 0 && t.header[i] == "" && cell != "" { // the first column can be pandas' index
			return Entry{}, fmt.Errorf("column %d has the value %.40q, but no name in line %d: name the column. %s",
				i+1, cell, t.line, wantHeader)
		}
	}
	if t.Topic == nil {
		return t.message(cells)
	}

	r.reset()
	for i, cell := range cells {
		if t.header[i] == "" && cell == "" {
			continue
		}
		err := r.add(t.header[i], func(b []byte) ([]byte, error) { return jsontext.AppendQuote(b, cell) })
		if err != nil {
			return Entry{}, err
		}
	}
	return t.Topic.entry(r)
}

// message returns the message in a row.
func (t *table) message(cells []string) (Entry, error) {
	cell := func(name string) string {
		if i := find(t.header, name); i >= 0 {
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
