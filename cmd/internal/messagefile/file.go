// Package messagefile reads messages from files as people have them: JSON, CSV, TSV and Parquet.
//
// A file has either messages, with the fields of an export, or records with fields of their own. A record becomes a
// JSON payload, and gets its topic from a Template. Nothing is guessed: a file that can be read in two ways is refused.
package messagefile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"slices"
	"time"
	"unicode/utf8"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/message"
	"chorale/internal/textfile"
	"chorale/internal/topic"
	"chorale/internal/tsv"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Entry is a message that was read from a file.
type Entry struct {
	client.Message
	Number uint64 // of its line, row or record, from 1
	Time   string // as the file has it, or ""
}

// Entries iterates over a file. For a malformed entry, it yields a *tsv.LineError and continues. It stops after any
// other error. A message is valid until the next one.
type Entries = iter.Seq2[Entry, error]

// Options say how to read a file. The zero value reads messages.
type Options struct {
	Topic     *Template // if it isn't nil, the file has records
	Separator rune      // of CSV; 0 takes it from the header

	// Quoting is QuotingCSV or QuotingNone. "" is like QuotingCSV, but refuses a row that makes sense in both ways.
	Quoting string
	// Encoding is that of text without a byte order mark. nil means UTF-8.
	Encoding encoding.Encoding
}

var errEncoding = errors.New("the text isn't valid in its encoding, which is UTF-8 by default: name the right one, " +
	"as in --encoding windows-1252, or save the file as UTF-8")

// checkEncoding fails for invalid text. That ends an import, because even the valid lines can be misread.
func (o Options) checkEncoding(text []byte) error {
	replaced := o.Encoding != nil && bytes.Contains(text, []byte("\ufffd")) // that is how a decoder reports it
	if replaced || !utf8.Valid(text) {
		return errEncoding
	}
	return nil
}

// File is a file whose format is known.
type File struct {
	Entries Entries // each loop starts at the beginning
	Unit    string  // what Entry.Number counts: "line", "row" or "record"
	Note    string  // what the user should know about how the file is read, or ""

	table *table // of CSV, or nil
}

// Dialect names the choices by which the same text could give other entries, or returns "". Call it after a loop over
// all entries. Imports store its hash, so it must not change for a file that an earlier version could read.
func (f File) Dialect() string {
	switch {
	case f.table == nil:
		return ""
	case f.table.keptQuotes:
		return fmt.Sprintf("separator %q, no quoting", f.table.Separator)
	}
	return fmt.Sprintf("separator %q", f.table.Separator)
}

// ErrSample means that the file is for Sample.
var ErrSample = cli.Usagef("this is a sample stream, not an export: to generate messages from it, add --sample")

// headBytes is how much of a file tells its format.
const headBytes = 1 << 20

var (
	textOutput   = regexp.MustCompile(`^\d+\t\d{4}-\d\d-\d\dT[\d:.]+Z\t`)
	sampleStream = regexp.MustCompile(`^\d+\t`)
	jsonArray    = regexp.MustCompile(`^\s*\[\s*[-{[\]"\d]`)
	jsonIndented = regexp.MustCompile(`^\s*\{[ \t]*[\r\n]\s*"`)
	jsonFirst    = regexp.MustCompile(`^\s*(\{|$)`)
	jsonLater    = regexp.MustCompile(`[\r\n]\{\s*"[^"]`)
	bzip2OrXZ    = regexp.MustCompile(`^(BZh\d1AY&SY|.7zXZ\x00)`)
	// firstRow includes its end, which can be CR CR LF from Python on Windows. A quoted cell can have other line ends.
	firstRow = regexp.MustCompile(`^(?:(?:^|[,;\t|])"(?:[^"]|"")*"|[^\r\n])*\r*\n?`)
)

// Open recognizes the format of a file by its content. Text can be compressed with gzip or zstd.
func Open(r *io.SectionReader, o Options) (File, error) {
	text := text{r: r, encoding: o.Encoding}
	head, err := text.head()
	if err != nil {
		return File{}, err
	}
	text.crOnly = bytes.HasSuffix(firstRow.Find(head), []byte("\r"))

	switch {
	case bytes.HasPrefix(head, []byte(ParquetMagic)):
		return openParquet(r, o)
	case bytes.HasPrefix(head, []byte("PK\x03\x04")), bytes.HasPrefix(head, []byte("\xd0\xcf\x11\xe0")):
		return File{}, errors.New("this is a workbook or a ZIP archive: save the sheet as CSV UTF-8, or unpack the archive")
	case bzip2OrXZ.Match(head):
		return File{}, errors.New("this is compressed with bzip2 or xz: unpack it first")
	case bytes.IndexByte(head[:min(len(head), 2)], 0) >= 0:
		return File{}, errors.New(
			"this is binary data, or UTF-16 without a byte order mark: try --encoding utf-16le or utf-16be")
	case textOutput.Match(head):
		return File{}, cli.Usagef("this is the text output of chorale subscribe, which has no headers: use chorale export")
	case sampleStream.Match(head) && o.Topic == nil:
		return File{}, ErrSample
	case jsonArray.Match(head), jsonIndented.Match(head):
		return File{Entries: text.entries(o.readJSONValues), Unit: "record"}, nil
	}

	if !jsonFirst.Match(head) {
		if named := separatorLine.FindSubmatch(head); named != nil && o.Separator == 0 {
			o.Separator, _ = utf8.DecodeRune(named[1])
		}
		table, err := openCSV(text, o)
		if err == nil || !jsonLater.Match(head) { // otherwise these are JSON lines, of which the first is malformed
			return table, err
		}
	}
	return File{Entries: text.entries(o.readJSONLines), Unit: "line"}, nil
}

// text is a file with text, which can be compressed.
type text struct {
	r        *io.SectionReader
	encoding encoding.Encoding // or nil
	crOnly   bool              // the first line ends with CR alone
}

// read calls f with the text as UTF-8.
func (t text) read(f func(io.Reader) error) error {
	plain, err := tsv.Decompress(io.NewSectionReader(t.r, 0, t.r.Size()))
	if err != nil {
		return err
	}
	defer plain.Close()

	var decoded io.Reader
	if t.encoding == nil {
		decoded = textfile.Decode(plain)
	} else {
		decoded = transform.NewReader(plain, unicode.BOMOverride(t.encoding.NewDecoder()))
	}
	if t.crOnly {
		decoded = transform.NewReader(decoded, crToLF{})
	}
	return f(decoded)
}

// crToLF changes each CR that no LF follows. Unlike the transformers of package runes, it keeps invalid UTF-8.
type crToLF struct{ transform.NopResetter }

func (crToLF) Transform(dst, src []byte, atEOF bool) (written, read int, err error) {
	written, read, err = transform.Nop.Transform(dst, src, atEOF)
	for i, b := range src[:read] {
		switch {
		case b != '\r':
		case i+1 == len(src) && !atEOF:
			return i, i, transform.ErrShortSrc
		case i+1 == len(src) || src[i+1] != '\n':
			dst[i] = '\n'
		}
	}
	return written, read, err
}

func (t text) head() (head []byte, err error) {
	err = t.read(func(r io.Reader) error {
		head, err = io.ReadAll(io.LimitReader(r, headBytes))
		return err
	})
	return head, err
}

// entries returns the entries that a function yields, and then its error.
func (t text) entries(read func(io.Reader, func(Entry, error) bool) error) Entries {
	return func(yield func(Entry, error) bool) {
		if err := t.read(func(r io.Reader) error { return read(r, yield) }); err != nil {
			yield(Entry{}, err)
		}
	}
}

// Sample reads a sample stream, and pads its payloads up to a size.
func Sample(r *io.SectionReader, size int64) File {
	return File{Unit: "line", Entries: func(yield func(Entry, error) bool) {
		var payload []byte
		for line, err := range tsv.Lines(io.NewSectionReader(r, 0, r.Size())) {
			if err == nil {
				payload = line.Payload(payload[:0], size)
			}
			m := client.Message{Topic: line.Topic, Payload: payload}
			if !yield(Entry{m, line.Number, FormatTime(time.Unix(line.Time, 0))}, err) {
				return
			}
		}
	}}
}

// FormatTime returns a time as Entry.Time has it.
func FormatTime(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

// Malformed returns the error for a malformed entry, or nil if err is nil.
func Malformed(number uint64, err error) error {
	if err == nil {
		return nil
	}
	return &tsv.LineError{Number: number, Reason: err.Error()}
}

// check returns an error if no cluster would store a message.
func check(m client.Message) (err error) {
	// An export can have such records. They aren't malformed: the commands leave them out later.
	if !topic.Builtin(m.Topic) {
		err = topic.CheckPublishable(m.Topic)
	}
	return cmp.Or(err, message.Draft{Headers: m.Headers, Payload: m.Payload}.Validate(message.MaxPayloadBytes))
}

// checkMessageColumns fails unless a table has topics, and payloads as text or in the column binary.
func checkMessageColumns(names []string, binary string) error {
	if find(names, "topic") >= 0 && (find(names, "payload") >= 0 || find(names, binary) >= 0) {
		return nil
	}

	return fmt.Errorf("want the columns topic and payload, but there is only %s. "+
		"To store each row as a JSON payload, add a template with a column's name, "+
		"as in chorale import --topic 'data/{account}'", list(names))
}

// noteUnusedColumns names the columns of a table that an export doesn't have, or returns "".
func noteUnusedColumns(names []string, binary string) string {
	unused := slices.Clone(names)
	for _, name := range []string{"topic", "payload", binary, "headers", "time", "seq", "prev", "publisher"} {
		if i := find(unused, name); i >= 0 {
			unused = slices.Delete(unused, i, i+1)
		}
	}
	if len(unused) == 0 {
		return ""
	}
	return fmt.Sprintf("A message has no place for other columns, so these are left out: %s. "+
		"To store whole rows, use --topic.", list(unused))
}

// eitherForm returns a part of a message that a file has as text or in binary. nil stands for an absent form.
// An export has both forms for some values.
func eitherForm(name string, text, binary []byte) ([]byte, error) {
	switch {
	case text != nil && len(binary) > 0 && !bytes.Equal(text, binary):
		return nil, fmt.Errorf("the %s is given both as text and in binary, and they differ: leave out one of them", name)
	case text != nil:
		return text, nil
	case binary == nil:
		return nil, fmt.Errorf(`the %s is missing: use "" for an empty one`, name)
	}
	return binary, nil
}
