package messagefile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/deprecated"
	"github.com/parquet-go/parquet-go/encoding/thrift"
	"github.com/parquet-go/parquet-go/format"
)

// edited returns a file with another footer. The function can also append to the bytes before the footer.
func edited(t *testing.T, file *bytes.Reader, edit func(*format.FileMetaData, *bytes.Buffer)) string {
	footer := must.Get(parquet.OpenFile(file, file.Size())).Metadata()
	var out bytes.Buffer
	must.Get(file.WriteTo(&out))
	out.WriteString("padding")
	edit(footer, &out)

	encoded, err := thrift.Marshal(new(thrift.CompactProtocol), footer)
	must.OK(t, err)
	return out.String() + string(binary.LittleEndian.AppendUint32(encoded, uint32(len(encoded)))) + ParquetMagic
}

// withPage returns a file of two rows, in which each of three optional text columns has just this page.
func withPage(t *testing.T, codec format.CompressionCodec, h format.PageHeader, body []byte) string {
	type row struct{ A, B, C *string }
	h.CompressedPageSize = int32(len(body))
	page := append(must.Get(thrift.Marshal(new(thrift.CompactProtocol), &h)), body...)

	return edited(t, parquetOf(t, row{}, row{}), func(footer *format.FileMetaData, out *bytes.Buffer) {
		for i := range footer.RowGroups[0].Columns {
			m := &footer.RowGroups[0].Columns[i].MetaData
			m.Codec, m.DataPageOffset, m.TotalCompressedSize = codec, int64(out.Len()), int64(len(page))
			out.Write(page)
		}
	})
}

func TestParquetPageOfNulls(t *testing.T) {
	h := format.PageHeader{Type: format.DataPageV2, UncompressedPageSize: 2}
	h.DataPageHeaderV2 = thrift.New(format.DataPageHeaderV2{
		NumValues: 2, NumNulls: 2, NumRows: 2, DefinitionLevelsByteLength: 2,
	})
	for _, codec := range []format.CompressionCodec{format.Uncompressed, format.Snappy, format.Zstd, format.Lz4Raw} {
		got := readText(t, withPage(t, codec, h, []byte{2 << 1, 0}), "a") // a run of two zeros
		if want := `a={"A":null,"B":null,"C":null}`; got != want+"|"+want {
			t.Errorf("%s: got %s", codec, got)
		}
	}
}

func TestParquetPageLimits(t *testing.T) {
	v1 := func(size, values int32) format.PageHeader {
		return format.PageHeader{
			UncompressedPageSize: size, DataPageHeader: thrift.New(format.DataPageHeader{NumValues: values}),
		}
	}
	zeros := make([]byte, 1<<20)
	for name, c := range map[string]struct {
		header format.PageHeader
		want   string
	}{
		"large":        {v1(maxPageBytes+1, 2), "in the column A, a page unpacks to"},
		"many values":  {v1(10, 1<<30), "a page unpacks to 4"},
		"many columns": {v1(maxPageBytes, 2), "a page of each column needs 384"},
		"dictionary":   {format.PageHeader{Type: format.DictionaryPage, UncompressedPageSize: 1 << 30}, "unpacks to"},
		"version 2": {format.PageHeader{
			Type: format.DataPageV2, DataPageHeaderV2: thrift.New(format.DataPageHeaderV2{NumValues: 1 << 30}),
		}, "unpacks to"},
		"understated": {v1(10, 2), "larger than its header says"},
	} {
		file := withPage(t, format.Snappy, c.header, must.Get(parquet.Snappy.Encode(nil, zeros)))
		if got := readText(t, file, "a"); !strings.HasPrefix(got, "refused") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

// TestParquetSharedPrefixes has a page of 100 KB, whose texts each repeat all of the one before.
func TestParquetSharedPrefixes(t *testing.T) {
	const count, length = 2000, 100_000
	prefixes, suffixes := make([]int32, count), make([]int32, count)
	for i := range count - 1 {
		prefixes[i+1] = length
	}
	suffixes[0] = length
	levels := append(binary.AppendUvarint(nil, count<<1), 1) // a run of ones
	texts := must.Get(parquet.DeltaBinaryPacked.EncodeInt32(nil, prefixes))
	texts = append(texts, must.Get(parquet.DeltaBinaryPacked.EncodeInt32(nil, suffixes))...)
	texts = append(texts, make([]byte, length)...)

	v1 := format.PageHeader{UncompressedPageSize: int32(4 + len(levels) + len(texts))}
	v1.DataPageHeader = thrift.New(format.DataPageHeader{NumValues: count, Encoding: format.DeltaByteArray})
	plain := fmt.Appendf(binary.LittleEndian.AppendUint32(nil, uint32(len(levels))), "%s%s", levels, texts)
	v2 := format.PageHeader{Type: format.DataPageV2, UncompressedPageSize: int32(len(levels) + len(texts))}
	v2.DataPageHeaderV2 = thrift.New(format.DataPageHeaderV2{
		NumValues: count, Encoding: format.DeltaByteArray, DefinitionLevelsByteLength: int32(len(levels)),
	})

	for _, file := range []string{
		withPage(t, format.Zstd, v1, must.Get(parquet.Zstd.Encode(nil, plain))),
		withPage(t, format.Zstd, v2, append(levels, must.Get(parquet.Zstd.Encode(nil, texts))...)),
	} {
		if got := readText(t, file, "a"); !strings.Contains(got, "a page unpacks to 19") {
			t.Errorf("got %.200s", got)
		}
	}
}

func TestParquetFooterLimit(t *testing.T) {
	size := binary.LittleEndian.AppendUint32(nil, maxFooterBytes+1)
	if got := readText(t, ParquetMagic+string(size)+ParquetMagic, "a"); !strings.Contains(got, "its footer has") {
		t.Errorf("got %s", got)
	}
	if got := readText(t, ParquetMagic+string(size)+"half", "a"); strings.Contains(got, "its footer has") {
		t.Errorf("a file without its end: got %s", got)
	}
}

func TestParquetMapsWithOtherNames(t *testing.T) {
	type row struct {
		Topic, Payload string
		Headers        map[string]string
	}
	for _, names := range [][]string{{"k", "v"}, {"value", "key"}} {
		original := parquetOf(t, row{"a", "1", map[string]string{"x": "y"}})
		file := edited(t, original, func(footer *format.FileMetaData, _ *bytes.Buffer) {
			headers := footer.Schema[3:]
			headers[0].LogicalType, headers[0].ConvertedType = format.LogicalType{}, thrift.New(deprecated.MapKeyValue)
			headers[2].Name, headers[3].Name = names[0], names[1]
		})
		must.Equal(t, readText(t, file, "a"), `a={"Topic":"a","Payload":"1","Headers":{"x":"y"}}`)
		must.Equal(t, readText(t, file, ""), `a=1 [{x y}] `)
	}
}

// TestParquetRowLimits needs the row after a large one, for --skip-bad.
func TestParquetRowLimits(t *testing.T) {
	type row struct {
		Grid  [][]int32 `parquet:"grid,list"`
		Texts []string  `parquet:"texts,dict"`
		ID    int32     `parquet:"id"`
	}
	for name, large := range map[string]row{
		"values":  {Grid: [][]int32{make([]int32, maxRowValues), {1}}, Texts: []string{"a", "b"}},
		"bytes":   {Texts: slices.Repeat([]string{strings.Repeat("x", 1<<20)}, 33)},
		"escapes": {Texts: slices.Repeat([]string{strings.Repeat("\x01", 1<<20)}, 3)},
	} {
		got := readParquet(t, "a", large, row{[][]int32{{2}}, []string{"c"}, 3})
		if want := fmt.Sprintf(`malformed line 1: %v|a={"grid":[[2]],"texts":["c"],"id":3}`, errLargeRow); got != want {
			t.Errorf("%s: got %.300s", name, got)
		}
	}
}
