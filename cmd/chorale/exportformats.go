package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"time"

	"chorale/client"
	"chorale/cmd/internal/messagefile"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/encoding/thrift"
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
// directly. Other bytes go into a binary field. A field without a value is null.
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

// filled returns a bit for each field that can be null, and has a value in this row or in one of its headers.
func (row *exportRow) filled() (fields uint8) {
	mark := func(first int, has ...bool) {
		for i := range has {
			if has[i] {
				fields |= 1 << (first + i)
			}
		}
	}

	mark(0, row.Publisher != nil, row.Payload != nil, row.PayloadBinary != nil)
	for _, h := range row.Headers {
		mark(3, h.Key != nil, h.KeyBinary != nil, h.Value != nil, h.ValueBinary != nil)
	}
	return fields
}

// jsonWriter writes JSON lines.
type jsonWriter struct {
	lines      *bufio.Writer
	compressor io.Closer // or nil

	written uint64
	filled  uint8 // the fields that have had a value
	// typedAfter is how many lines a reader must sample to see a value of each field that has any.
	typedAfter uint64
}

func (w *jsonWriter) writeBatch(messages []client.Delivery) error {
	for _, d := range messages {
		row := toExportRow(d)
		if err := printJSONLine(w.lines, &row); err != nil {
			return err
		}

		w.written++
		if filled := w.filled | row.filled(); filled != w.filled {
			w.filled, w.typedAfter = filled, w.written
		}
	}
	return w.lines.Flush()
}

func (w *jsonWriter) Close() error {
	if w.compressor == nil {
		return nil
	}
	return w.compressor.Close()
}

// parquetWriter writes a Parquet file.
type parquetWriter struct {
	out      io.Writer
	rows     *parquet.GenericWriter[exportRow]
	batch    []exportRow
	buffered int // bytes in the current row group
}

func newParquetWriter(out io.Writer) *parquetWriter {
	return &parquetWriter{out: out, rows: parquet.NewGenericWriter[exportRow](out,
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

// Close ends the file with a footer that names no page index.
//
// parquet-go 0.32 always writes that index, and claims in it that a column without bounds has only empty values.
// Engines such as DataFusion then skip rows that match.
// Readers use only the last footer, so a second one hides the index.
func (p *parquetWriter) Close() error {
	if err := p.rows.Close(); err != nil {
		return err
	}

	metadata := p.rows.File().Metadata()
	for _, group := range metadata.RowGroups {
		for i := range group.Columns {
			c := &group.Columns[i]
			c.ColumnIndexOffset, c.ColumnIndexLength, c.OffsetIndexOffset, c.OffsetIndexLength = 0, 0, 0, 0
		}
	}

	footer, err := thrift.Marshal(new(thrift.CompactProtocol), metadata)
	if err != nil {
		return err
	}
	footer = binary.LittleEndian.AppendUint32(footer, uint32(len(footer)))
	_, err = p.out.Write(append(footer, messagefile.ParquetMagic...))
	return err
}
