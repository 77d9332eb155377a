package main

import (
	"bufio"
	"cmp"
	"io"
	"time"

	"chorale/client"

	"github.com/parquet-go/parquet-go"
)

// This file writes the formats of "chorale export". A row group here is Parquet's.

const (
	// rowGroupBytes is how much an export buffers before it writes a row group, counted before compression.
	rowGroupBytes = 64 << 20
	// sampledLines is how many JSON lines Polars reads to guess the types. Other engines read more.
	sampledLines = 100
)

// batchWriter writes messages in one format. It doesn't keep them after writeBatch. Close doesn't close the output.
type batchWriter interface {
	writeBatch([]client.Delivery) error
	io.Closer
}

// exportRow is a message in an export. Bytes that are UTF-8 go into a text field, so that other tools can query them
// directly. Other bytes go into a binary field. A field without a value is nil.
//
// Each field that can be null must be a pointer, because parquet-go 0.32 writes some nulls of other types as empty.
type exportRow struct {
	Seq           int64          `json:"seq" parquet:"seq,delta"`
	Prev          int64          `json:"prev" parquet:"prev,delta"`
	Time          time.Time      `json:"time" parquet:"time,delta,timestamp(microsecond)"` // Spark refuses nanoseconds
	Topic         string         `json:"topic" parquet:"topic,dict"`
	Publisher     *string        `json:"publisher" parquet:"publisher,optional,dict"`
	Headers       []exportHeader `json:"headers" parquet:"headers,list"`
	Payload       *string        `json:"payload" parquet:"payload,optional"`
	PayloadBinary *[]byte        `json:"payload_base64" parquet:"payload_binary,optional"`
}

type exportHeader struct {
	Key         *string `json:"key" parquet:"key,optional"`
	KeyBinary   *[]byte `json:"key_base64" parquet:"key_binary,optional"`
	Value       *string `json:"value" parquet:"value,optional"`
	ValueBinary *[]byte `json:"value_base64" parquet:"value_binary,optional"`
}

func toExportRow(d client.Delivery) exportRow {
	row := exportRow{Seq: int64(d.Seq), Prev: int64(d.Prev), Time: d.Time.UTC(), Topic: d.Topic}
	if publisher := d.Publisher(); publisher != "" {
		row.Publisher = new(publisher)
	}
	row.Payload, row.PayloadBinary = textOrBinary(d.Payload)

	row.Headers = make([]exportHeader, len(d.Headers))
	for i, h := range d.Headers {
		out := &row.Headers[i]
		out.Key, out.KeyBinary = textOrBinary([]byte(h.Key))
		out.Value, out.ValueBinary = textOrBinary(h.Value)
	}
	return row
}

func textOrBinary(b []byte) (*string, *[]byte) {
	if text, _ := jsonBytes(b); text != nil {
		return text, nil
	}
	return nil, new(b)
}

// jsonWriter writes JSON lines.
//
// Query engines take a field's type from the first lines. If it is null or absent in all of them, DuckDB and Polars
// silently read its later values as null. So the publisher and the binary fields are "" instead of null. The text
// fields stay null for binary data, because "" is a value that they can have.
type jsonWriter struct {
	lines      *bufio.Writer
	compressor io.Closer // or nil

	written             uint64
	payload, key, value jsonField
}

// jsonField is what has been written to a text field and its binary field.
type jsonField struct {
	firstText   uint64 // a line, or 0
	binaryFirst bool
}

// binaryForm returns the value of the binary field in a line. If the first lines have only binary values, it repeats
// the text, which an engine may then read as null.
func (f *jsonField) binaryForm(line uint64, text *string, binary *[]byte) *[]byte {
	if text == nil {
		f.binaryFirst = f.binaryFirst || f.firstText == 0
		return binary
	}

	f.firstText = cmp.Or(f.firstText, line)
	if f.binaryFirst && f.firstText > sampledLines {
		return new([]byte(*text))
	}
	return &[]byte{}
}

func (w *jsonWriter) writeBatch(messages []client.Delivery) error {
	for _, d := range messages {
		w.written++
		row := toExportRow(d)
		row.Publisher = new(d.Publisher())
		row.PayloadBinary = w.payload.binaryForm(w.written, row.Payload, row.PayloadBinary)
		for i := range row.Headers {
			h := &row.Headers[i]
			h.KeyBinary = w.key.binaryForm(w.written, h.Key, h.KeyBinary)
			h.ValueBinary = w.value.binaryForm(w.written, h.Value, h.ValueBinary)
		}

		if err := printJSONLine(w.lines, &row); err != nil {
			return err
		}
	}
	return w.lines.Flush()
}

// typedAfter returns how many lines a reader must sample to see a value of each field that has any.
func (w *jsonWriter) typedAfter() uint64 {
	return max(w.payload.firstText, w.key.firstText, w.value.firstText)
}

func (w *jsonWriter) Close() error {
	if w.compressor == nil {
		return nil
	}
	return w.compressor.Close()
}

// parquetWriter writes a Parquet file.
type parquetWriter struct {
	rows     *parquet.GenericWriter[exportRow]
	batch    []exportRow
	buffered int // bytes in the current row group
}

func newParquetWriter(out io.Writer) *parquetWriter {
	return &parquetWriter{rows: parquet.NewGenericWriter[exportRow](out,
		parquet.Compression(&parquet.Zstd), parquet.DictionaryMaxBytes(1<<20),
		// Bounds are whole values, so they would copy payloads into the file's footer.
		parquet.DataPageStatistics(false), parquet.SkipPageBounds("payload"), parquet.SkipPageBounds("payload_binary"),
	)}
}

func (p *parquetWriter) writeBatch(messages []client.Delivery) error {
	p.batch = p.batch[:0]
	for _, d := range messages {
		p.batch = append(p.batch, toExportRow(d))
		p.buffered += 3*8 + len(d.Topic) + len(d.Payload) // 3*8 for seq, prev and time
		for _, h := range d.Headers {
			p.buffered += len(h.Key) + len(h.Value)
		}
	}

	if _, err := p.rows.Write(p.batch); err != nil || p.buffered < rowGroupBytes {
		return err
	}
	p.buffered = 0
	return p.rows.Flush()
}

func (p *parquetWriter) Close() error { return p.rows.Close() }
