package messagefile

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"

	"chorale/internal/message"

	"github.com/klauspost/compress/snappy"
	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/compress"
	"github.com/parquet-go/parquet-go/encoding/thrift"
	"github.com/parquet-go/parquet-go/format"
)

// A reader has a page and the dictionary of each column in memory, and a few bytes can unpack to gigabytes. So this
// file adds up the sizes in the pages' headers first. The library refuses a page that is larger than its header says.

const (
	maxPageBytes     = 128 << 20 // DuckDB ends a page at 100 MiB
	maxOpenPageBytes = 320 << 20 // of all columns together
	columnBytes      = 8 << 10   // the buffers of a column's reader

	smallerPages = "write the file again with smaller row groups, as with row_group_size in pyarrow, Polars or DuckDB"
)

// checkPages refuses a file whose pages need too much memory.
func checkPages(file *parquet.File, root *column) error {
	columns := root.leaves()
	headers := bufio.NewReaderSize(nil, 256)
	for _, group := range file.Metadata().RowGroups {
		if group.NumRows == 0 {
			continue
		}

		total := int64(0)
		for i, c := range columns {
			size, err := c.openBytes(file, &group.Columns[i].MetaData, headers)
			if err != nil {
				return fmt.Errorf("in the column %s, %w", c.path(), err)
			}
			total += columnBytes + size
		}
		if total > maxOpenPageBytes {
			return fmt.Errorf("a page of each column needs %s together, but at most %s are allowed: leave out columns, or %s",
				message.Size(int(total)), message.Size(maxOpenPageBytes), smallerPages)
		}
	}
	return nil
}

// chunkStart returns the offset of a column's first page in a row group.
func chunkStart(m *format.ColumnMetaData) int64 {
	return cmp.Or(m.DictionaryPageOffset, m.DataPageOffset)
}

// openBytes returns the memory for a column's dictionary and its largest page in a row group.
func (c *column) openBytes(file io.ReaderAt, m *format.ColumnMetaData, headers *bufio.Reader) (int64, error) {
	var dictionary, largest int64
	for at, end := chunkStart(m), chunkStart(m)+m.TotalCompressedSize; at < end; {
		headers.Reset(io.NewSectionReader(file, at, end-at))
		r := new(thrift.CompactProtocol).NewReader(headers)
		var h format.PageHeader
		if err := thrift.NewDecoder(r).Decode(&h); err != nil || h.CompressedPageSize < 0 {
			return 0, fmt.Errorf("the header of a page is damaged: %w", cmp.Or(err, parquet.ErrCorrupted))
		}
		body := io.NewSectionReader(file, at+int64(r.BytesRead()), int64(h.CompressedPageSize))
		at += int64(r.BytesRead()) + body.Size()

		values := int64(max(h.DataPageHeader.V.NumValues, h.DataPageHeaderV2.V.NumValues, h.DictionaryPageHeader.V.NumValues))
		encoding := max(h.DataPageHeader.V.Encoding, h.DataPageHeaderV2.V.Encoding)
		size := max(body.Size(), int64(h.UncompressedPageSize), values*c.width(encoding))
		if size <= maxPageBytes && encoding == format.DeltaByteArray && values*size > columnBytes {
			texts, err := c.prefixedBytes(&h, body, parquet.LookupCompressionCodec(m.Codec))
			if err != nil {
				return 0, fmt.Errorf("a page is damaged: %w", err)
			}
			size = max(size, texts)
		}

		switch {
		case size > maxPageBytes:
			return 0, fmt.Errorf("a page unpacks to %s, but at most %s are allowed: %s",
				message.Size(int(size)), message.Size(maxPageBytes), smallerPages)
		case h.Type == format.DictionaryPage:
			dictionary += size
		default:
			largest = max(largest, size+2*values) // each value has two levels
		}
	}
	return dictionary + largest, nil
}

// width returns the bytes of an unpacked value. Text has an offset, and a dictionary's value has an index.
func (c *column) width(e format.Encoding) int64 {
	//lint:ignore SA1019 DuckDB still writes PlainDictionary.
	isIndex := e == format.PlainDictionary || e == format.RLEDictionary
	if isIndex || c.Type().Kind() == parquet.ByteArray {
		return 4
	}
	return int64(max(4, c.Type().EstimateSize(1)))
}

// prefixedBytes returns the size of a page's texts if each refers to a prefix of the one before. No header has it.
func (c *column) prefixedBytes(h *format.PageHeader, body *io.SectionReader, codec compress.Codec) (int64, error) {
	data := make([]byte, body.Size())
	_, err := io.ReadFull(body, data)
	v2 := h.DataPageHeaderV2.V // it is zero in version 1, whose levels are compressed, too
	data = data[v2.RepetitionLevelsByteLength+v2.DefinitionLevelsByteLength:]
	if err == nil && len(data) > 0 && (!v2.IsCompressed.Valid || v2.IsCompressed.V) {
		data, err = codec.Decode(make([]byte, h.UncompressedPageSize), data)
	}
	if err != nil {
		return 0, err
	}

	for _, level := range []int{c.MaxRepetitionLevel(), c.MaxDefinitionLevel()} {
		if h.DataPageHeader.Valid && level > 0 {
			data = data[4+binary.LittleEndian.Uint32(data):]
		}
	}
	return int64(parquet.DeltaByteArray.EstimateDecodeByteArraySize(data)), nil
}

// javaSnappy accepts no bytes at all for empty data, which Java's writer has in a page of only nulls.
type javaSnappy struct{ compress.Codec }

// Decode gets a dst of the size in the page's header. The library enforces that size only for its own codecs.
func (s javaSnappy) Decode(dst, src []byte) ([]byte, error) {
	if len(src) == 0 {
		return dst[:0], nil
	}
	if size, _ := snappy.DecodedLen(src); size > len(dst) {
		return nil, fmt.Errorf("the page is larger than its header says: %w", parquet.ErrCorrupted)
	}
	return s.Codec.Decode(dst, src)
}
