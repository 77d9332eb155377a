package messagefile

import (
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
			end = max(end, chunkStart(m)+m.TotalCompressedSize, m.BloomFilterOffset+int64(m.BloomFilterLength),
				c.ColumnIndexOffset+int64(c.ColumnIndexLength), c.OffsetIndexOffset+int64(c.OffsetIndexLength))
		}
	}

	var b [8]byte
	surplus := r.Size() - 8 - footerSize(r) - end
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

// checkDataFrame refuses a file of pandas that has the values of a named index only in its metadata.
func checkDataFrame(file *parquet.File) error {
	var pandas struct {
		Indexes []any `json:"index_columns"` // the name of a column, or a range
	}
	text, _ := file.Lookup("pandas")
	_ = json.Unmarshal([]byte(text), &pandas) // the rows are valid without it

	for _, index := range pandas.Indexes {
		span, _ := index.(map[string]any)
		name, _ := span["name"].(string)
		if name != "" && file.Root().Column(name) == nil {
			return fmt.Errorf("pandas has left the index %.80q out of the rows: save them with index=True", name)
		}
	}
	return nil
}
