package messagefile

import (
	"cmp"
	"encoding/binary"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"

	"chorale/client"
	"chorale/internal/message"

	"github.com/parquet-go/parquet-go"
)

const (
	// ParquetMagic begins and ends a Parquet file.
	ParquetMagic = "PAR1"
	// maxFooterBytes is enough for about 100,000 columns in all row groups together.
	maxFooterBytes = 10 << 20
)

// parquetFile reads rows with the file's own schema. The library can convert them to a Go type, but then it makes up
// values for absent columns, and converts those of other types.
type parquetFile struct {
	Options
	file *parquet.File
	root *column
}

func openParquet(r *io.SectionReader, o Options) (File, error) {
	file, root, err := readFooter(r)
	if err == nil {
		err = guarded(func() error {
			return cmp.Or(checkSingleFile(r, file.Metadata()), checkDeltas(file.Metadata()), checkPages(file, root))
		})
	}
	if err != nil {
		return File{}, fmt.Errorf("can't read the Parquet file: %w", err)
	}

	p := parquetFile{o, file, root}
	f := File{Entries: p.entries, Unit: "row"}
	if o.Topic != nil {
		return f, cmp.Or(checkDataFrame(file), o.Topic.checkFields(p.root.names))
	}

	f.Note = noteUnusedColumns(p.root.names, "payload_binary")
	return f, checkMessageColumns(p.root.names, "payload_binary")
}

// footerSize returns the number before the magic at the end of a file, or 0 if the file has no such end.
func footerSize(r *io.SectionReader) int64 {
	var end [8]byte
	if _, err := r.ReadAt(end[:], r.Size()-8); err != nil || string(end[4:]) != ParquetMagic {
		return 0
	}
	return int64(binary.LittleEndian.Uint32(end[:]))
}

func readFooter(r *io.SectionReader) (file *parquet.File, root *column, err error) {
	if size := footerSize(r); size > maxFooterBytes {
		return nil, nil, fmt.Errorf("its footer has %s, but at most %s are allowed: "+
			"write it again with larger row groups, or as several files", message.Size(int(size)), message.Size(maxFooterBytes))
	}

	err = guarded(func() (err error) {
		file, err = parquet.OpenFile(r, r.Size(), parquet.SkipPageIndex(true), parquet.SkipBloomFilters(true),
			parquet.FileCompressionCodecs(javaSnappy{&parquet.Snappy}))
		if err == nil {
			root, _ = newColumn(file.Root(), file.Metadata().Schema)
		}
		return err
	})
	return file, root, err
}

// guarded turns a panic into an error. The Parquet library panics if a file's columns have unexpected types.
func guarded(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()
	return f()
}

func (p parquetFile) entries(yield func(Entry, error) bool) {
	var reused record
	number := uint64(0)
	for _, group := range p.file.RowGroups() {
		rows := newRowReader(group)
		for range group.NumRows() {
			var row fields
			if err := guarded(func() (err error) { row, err = rows.next(p.root); return err }); err != nil {
				yield(Entry{}, fmt.Errorf("can't read the Parquet file after row %d: %w", number, err))
				return
			}

			e, err := Entry{}, errLargeRow
			if !rows.tooLarge() {
				e, err = p.entry(row, &reused)
			}
			number++
			e.Number = number
			if !yield(e, Malformed(number, err)) {
				return
			}
		}
		rows.close()
	}
}

func (p parquetFile) entry(row fields, r *record) (e Entry, err error) {
	if p.Topic != nil {
		r.reset()
		for i, value := range row.values {
			if err := r.add(row.names[i], func(b []byte) ([]byte, error) { return appendJSON(b, value) }); err != nil {
				return e, err
			}
		}
		e, err = p.Topic.entry(r)
		if err == nil && !jsontext.Value(e.Payload).IsValid() {
			err = errors.New("two columns, fields or keys of a map have the same name: rename one")
		}
		return e, err
	}

	name, badTopic := row.bytes("topic")
	e.Topic = string(name)
	var badPayload, badHeaders, badTime error
	e.Payload, badPayload = row.eitherForm("payload")
	e.Headers, badHeaders = parquetHeaders(row.get("headers"))
	e.Time, badTime = parquetTime(row.get("time"))
	return e, cmp.Or(badTopic, badPayload, badHeaders, badTime, check(e.Message))
}

// get returns the value of a field, or nil if it is null or absent.
func (f fields) get(name string) any {
	if i := find(f.names, name); i >= 0 {
		return f.values[i]
	}
	return nil
}

// bytes returns a field with text or binary data, or nil if it is null or absent.
func (f fields) bytes(name string) ([]byte, error) {
	value := f.get(name)
	if value == nil {
		return nil, nil
	}
	if c, ok := value.(cell); ok && c.isBytes() {
		return append([]byte{}, c.ByteArray()...), nil
	}
	return nil, fmt.Errorf("the column %s is neither text nor binary: convert it, or store whole rows with --topic", name)
}

func (f fields) eitherForm(name string) ([]byte, error) {
	text, badText := f.bytes(name)
	binary, badBinary := f.bytes(name + "_binary")
	value, err := eitherForm(name, text, binary)
	return value, cmp.Or(badText, badBinary, err)
}

var errHeaders = errors.New("the headers must be a map, or a list of structs with key and value: " +
	"convert the column, or leave it out")

func parquetHeaders(value any) (headers []client.Header, _ error) {
	if m, ok := value.(pairs); ok {
		value = []any(m)
	}
	elements, ok := value.([]any)
	if !ok && value != nil {
		return nil, errHeaders
	}

	for _, element := range elements {
		h, ok := element.(fields)
		if !ok {
			return nil, errHeaders
		}
		key, badKey := h.eitherForm("key")
		value, badValue := h.eitherForm("value")
		if err := cmp.Or(badKey, badValue); err != nil {
			return nil, fmt.Errorf("in the headers, %w", err)
		}
		headers = append(headers, client.Header{Key: string(key), Value: value})
	}
	return headers, nil
}

func parquetTime(value any) (string, error) {
	c, isCell := value.(cell)
	switch {
	case value == nil:
		return "", nil
	case isCell && c.isBytes():
		return string(c.ByteArray()), nil
	case isCell && !c.isInfinite():
		if at, _, ok := c.timestamp(); ok {
			return FormatTime(at), nil
		}
	}
	return "", errors.New("the column time has neither timestamps nor text: convert it, or leave it out")
}
