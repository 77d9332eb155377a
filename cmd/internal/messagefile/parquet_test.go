package messagefile

import (
	"bytes"
	"io"
	"math"
	"os"
	"strings"
	"testing"

	"chorale/internal/must"

	"github.com/parquet-go/parquet-go"
)

func parquetOf[Row any](t *testing.T, rows ...Row) *bytes.Reader {
	var file bytes.Buffer
	must.OK(t, parquet.Write(&file, rows, parquet.MaxRowsPerRowGroup(2)))
	return bytes.NewReader(file.Bytes())
}

func readParquet[Row any](t *testing.T, template string, rows ...Row) string {
	file := parquetOf(t, rows...)
	return read(t, file, file.Len(), template, 0)
}

// TestParquetWithoutHeaders has what data frames write: columns that allow null, and no others.
func TestParquetWithoutHeaders(t *testing.T) {
	type row struct{ Topic, Payload *string }
	got := readParquet(t, "", row{new("a"), new("1")}, row{new("b"), new("")}, row{new("c"), nil})
	if want := `a=1|b=|malformed line 3: the payload is missing: use "" for an empty one`; got != want {
		t.Errorf("got %s", got)
	}
}

func TestUnusedColumnsAreNamed(t *testing.T) {
	for _, file := range []*bytes.Reader{
		parquetOf(t, struct{ Topic, Payload, Header, Seq string }{}),
		bytes.NewReader([]byte("Topic,Payload,Header,Seq\n")),
	} {
		f, err := Open(io.NewSectionReader(file, 0, file.Size()), Options{})
		if err != nil || !strings.Contains(f.Note, `left out: "Header".`) {
			t.Errorf("got %q and %v", f.Note, err)
		}
	}
}

func TestParquetNestedRecords(t *testing.T) {
	type item struct {
		Name *string `parquet:"name"`
		Tags []int32 `parquet:"tags,list"`
	}
	type row struct {
		ID    int64            `parquet:"id"`
		Items []item           `parquet:"items,list"`
		Main  *item            `parquet:"main"`
		Map   map[int32]string `parquet:"map"`
	}
	items := []item{{new("x"), []int32{1, 2}}, {}, {nil, []int32{3}}}
	got := readParquet(t, "a/{id}", row{1, items, &items[0], map[int32]string{7: "y"}}, row{ID: 2}, row{ID: 3})

	const want = `a/1={"id":1,"items":[{"name":"x","tags":[1,2]},{"name":null,"tags":[]},{"name":null,"tags":[3]}],` +
		`"main":{"name":"x","tags":[1,2]},"map":{"7":"y"}}|` +
		`a/2={"id":2,"items":[],"main":null,"map":{}}|a/3={"id":3,"items":[],"main":null,"map":{}}`
	if got != want {
		t.Errorf("got %s", got)
	}
}

// TestParquetOfOtherWriters reads the files of testdata/write.py.
func TestParquetOfOtherWriters(t *testing.T) {
	load := func(name string) string { return string(must.Get(os.ReadFile("testdata/" + name + ".parquet"))) }
	for name, want := range map[string]string{
		"far-apart": "cast the column to BIGINT",
		"close":     `a={"v":1999}`,
		"index":     `left the index "id" out`,
		"twice":     "the same name",
		"frame":     `a={"wait":3600000000,"month":672}`,
		"filtered":  `a={"v":3,"__index_level_0__":2}`,
	} {
		file := load(name)
		if got := readText(t, file, "a"); !strings.Contains(got, want) {
			t.Errorf("%s: got %.300s", name, got)
		}
		if got := readText(t, load("index")+file, "a"); !strings.Contains(got, "several files") {
			t.Errorf("%s after another file: got %.300s", name, got)
		}
	}
}

func TestParquetWithDamagedDictionary(t *testing.T) {
	type row struct {
		V string `parquet:"v,dict,uncompressed"`
	}
	file := must.Get(io.ReadAll(parquetOf(t, row{"alice"})))
	if got := readText(t, strings.Replace(string(file), "alice", "alicf", 1), "a"); !strings.Contains(got, "checksum") {
		t.Errorf("got %s", got)
	}
}

func TestParquetTypes(t *testing.T) {
	for _, c := range []struct {
		node  parquet.Node
		value any
		want  string
	}{
		{parquet.Uint(64), int64(-1), `:18446744073709551615}`},
		{parquet.Uint(32), int32(-1), `:4294967295}`},
		{parquet.Int(8), int32(-1), `:-1}`},
		{parquet.Leaf(parquet.BooleanType), true, `:true}`},
		{parquet.Leaf(parquet.FloatType), float32(0.1), `:0.1}`},
		{parquet.Leaf(parquet.DoubleType), 2.0, `:2.0}`},
		{parquet.Decimal(2, 18, parquet.Int64Type), int64(-150), `:-1.50}`},
		{parquet.Decimal(2, 4, parquet.FixedLenByteArrayType(2)), [2]byte{0xff, 0xfb}, `:-0.05}`},
		{parquet.Date(), int32(-1), `:"1969-12-31"}`},
		{parquet.Date(), int32(math.MaxInt32), "infinite time"},
		{parquet.Timestamp(parquet.Microsecond), int64(-math.MaxInt64), "infinite time"},
		{parquet.Time(parquet.Millisecond), int32(86_400_000), `:"24:00:00"}`},
		{parquet.Time(parquet.Millisecond), int32(1500), `:"00:00:01.5"}`},
		{parquet.Timestamp(parquet.Microsecond), int64(1), `:"1970-01-01T00:00:00.000001Z"}`},
		{parquet.TimestampAdjusted(parquet.Millisecond, false), int64(0), `:"1970-01-01T00:00:00"}`},
		{parquet.UUID(), [16]byte{15: 1}, `:"00000000-0000-0000-0000-000000000001"}`},
		{parquet.JSON(), `{"n": 1}`, `:{"n":1}}`},
		{parquet.JSON(), `1,"w":2`, "the column v has invalid JSON"},
		{parquet.String(), "\xff", "the column v has invalid UTF-8"},
		{parquet.Leaf(parquet.ByteArrayType), "x", "convert it to text"},
		{parquet.Leaf(parquet.DoubleType), math.NaN(), "the column v has the value NaN"},
	} {
		var file bytes.Buffer
		w := parquet.NewWriter(&file, parquet.NewSchema("", parquet.Group{"v": c.node}))
		_, err := w.WriteRows([]parquet.Row{{parquet.ValueOf(c.value).Level(0, 0, 0)}})
		must.OK(t, err)
		must.OK(t, w.Close())

		if got := read(t, bytes.NewReader(file.Bytes()), file.Len(), "a", 0); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.node.Type(), got, c.want)
		}
	}
}
