package messagefile

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/format"
)

// This file finds out whether the rows of a Parquet file would be misread.

// checkSingleFile refuses files that cat has joined. The last footer would be applied to the data of the first file.
func checkSingleFile(r *io.SectionReader, footer *format.FileMetaData) error {
	end := int64(len(ParquetMagic)) // of what the footer describes
	for _, group := range footer.RowGroups {
		for _, c := range group.Columns {
			m := &c.MetaData
			start := m.DataPageOffset
			if m.DictionaryPageOffset > 0 {
				start = m.DictionaryPageOffset
			}
			end = max(end, start+m.TotalCompressedSize, m.BloomFilterOffset+int64(m.BloomFilterLength),
				c.ColumnIndexOffset+int64(c.ColumnIndexLength), c.OffsetIndexOffset+int64(c.OffsetIndexLength))
		}
	}

	var b [8]byte
	if _, err := r.ReadAt(b[:], r.Size()-8); err != nil { // the footer's size, and the magic
		return err
	}
	surplus := r.Size() - 8 - int64(binary.LittleEndian.Uint32(b[:])) - end
	if _, err := r.ReadAt(b[:], surplus-4); err == nil && string(b[:]) == ParquetMagic+ParquetMagic {
		return errors.New("it consists of several files: import them one at a time")
	}
	return nil
}

// checkDeltas refuses 32-bit columns whose differences DuckDB may have packed into 33 bits. The format doesn't allow
// that, and the library returns other numbers.
func checkDeltas(footer *format.FileMetaData) error {
	if !strings.HasPrefix(footer.CreatedBy, "DuckDB") {
		return nil
	}
	number := func(b []byte) int64 { return int64(int32(binary.LittleEndian.Uint32(b))) }

	for _, group := range footer.RowGroups {
		for _, c := range group.Columns {
			m, s := &c.MetaData, &c.MetaData.Statistics
			if m.Type != format.Int32 || !slices.Contains(m.Encoding, format.DeltaBinaryPacked) || len(s.MinValue) == 0 {
				continue
			}
			if span := number(s.MaxValue) - number(s.MinValue); span < 0 || span > math.MaxInt32 {
				return fmt.Errorf("DuckDB's PARQUET_VERSION v2 can write invalid data for numbers as far apart as in the "+
					"column %s: leave that option out, or cast the column to BIGINT", strings.Join(m.PathInSchema, "."))
			}
		}
	}
	return nil
}

// checkDictionaries reads the first page of each column with a dictionary. Only then does the library verify the
// dictionary's checksum, which it doesn't when it reads rows.
func checkDictionaries(file *parquet.File) error {
	for g, group := range file.RowGroups() {
		for c, chunk := range group.ColumnChunks() {
			if file.Metadata().RowGroups[g].Columns[c].MetaData.DictionaryPageOffset == 0 {
				continue
			}

			pages := chunk.Pages()
			page, err := pages.ReadPage()
			parquet.Release(page)
			pages.Close()
			if errors.Is(err, parquet.ErrCorrupted) {
				return err
			}
		}
	}
	return nil
}

// noteDataFrame names the columns whose meaning only the metadata of pandas or Arrow has. It fails if the values of a
// column are only there.
func noteDataFrame(file *parquet.File) (string, error) {
	var pandas struct {
		Indexes []any `json:"index_columns"` // the name of a column, or a range
		Columns []struct {
			Name string `json:"field_name"`
			Type string `json:"numpy_type"`
		} `json:"columns"`
	}
	text, _ := file.Lookup("pandas")
	_ = json.Unmarshal([]byte(text), &pandas) // the rows are valid without it

	for _, index := range pandas.Indexes {
		span, _ := index.(map[string]any)
		name, _ := span["name"].(string)
		if name != "" && file.Root().Column(name) == nil {
			return "", fmt.Errorf("pandas has left the index %.80q out of the rows: save them with index=True", name)
		}
	}

	notes := noteDurations(file)
	for _, c := range pandas.Columns {
		switch {
		case strings.HasPrefix(c.Type, "period["):
			notes = append(notes, fmt.Sprintf("The column %.80q becomes a number of periods since 1970.", c.Name))
		case strings.HasPrefix(c.Name, "__index_level_"):
			notes = append(notes, fmt.Sprintf("The index becomes the field %.80q, unless you save with index=False.", c.Name))
		}
	}
	return strings.Join(notes, " "), nil
}

// noteDurations names the unit of each column with durations, which Parquet has as plain integers. The numbers of the
// fields are those of Arrow's Message.fbs and Schema.fbs.
func noteDurations(file *parquet.File) (notes []string) {
	const prefixBytes, duration = 8, 18
	text, _ := file.Lookup("ARROW:schema")
	b, _ := base64.StdEncoding.DecodeString(text)

	_ = guarded(func() error { // the rows are valid without a schema, or with a damaged one
		columns := flat{b, prefixBytes}.follow().field(2).follow().field(1).follow()
		for i := range columns.int32() {
			column := flat{b, columns.at + 4 + 4*i}.follow()
			if b[column.field(2).at] != duration {
				continue
			}

			unit := "milliseconds"
			if given := column.field(3).follow().field(0); given.at > 0 {
				unit = []string{"seconds", "milliseconds", "microseconds", "nanoseconds"}[b[given.at]]
			}
			name := column.field(0).follow()
			notes = append(notes, fmt.Sprintf("The column %.80q becomes a number of %s.", b[name.at+4:][:name.int32()], unit))
		}
		return nil
	})
	return notes
}

// flat is a place in a FlatBuffer. Its methods panic if that is damaged.
type flat struct {
	bytes []byte
	at    int
}

func (f flat) int32() int   { return int(int32(binary.LittleEndian.Uint32(f.bytes[f.at:]))) }
func (f flat) follow() flat { return flat{f.bytes, f.at + f.int32()} }

// field returns the place of a table's field, which is 0 if the field has its default.
func (f flat) field(number int) flat {
	offsets := f.bytes[f.at-f.int32():]
	size, entry := int(binary.LittleEndian.Uint16(offsets)), 4+2*number
	if entry >= size || binary.LittleEndian.Uint16(offsets[entry:]) == 0 {
		return flat{f.bytes, 0}
	}
	return flat{f.bytes, f.at + int(binary.LittleEndian.Uint16(offsets[entry:]))}
}
