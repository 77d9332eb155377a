package main

import (
	"fmt"
	"slices"
	"time"

	"chorale/client"
	"chorale/internal/message"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/format"
)

// The cluster gives each message the time at which it is stored. So an import keeps the input's time in a header.

const originalTimeHeader = "chorale-original-time"

func formatOriginalTime(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

// headersWithTime returns the headers of an entry, with its original time if it has a time. If an import or a mirror
// has copied the message before, the entry's time is only that of the copy, so the one in the headers wins.
func (e entry) headersWithTime() []client.Header {
	imported := slices.ContainsFunc(e.Headers, func(h client.Header) bool { return h.Key == originalTimeHeader })
	if imported || e.time == "" {
		return e.Headers
	}

	original := e.time
	if origin, mirrored := (client.Delivery{Topic: e.Topic, Headers: e.Headers, Payload: e.Payload}).Origin(); mirrored {
		original = formatOriginalTime(origin.Time)
	}
	return append(slices.Clip(e.Headers), client.Header{Key: originalTimeHeader, Value: []byte(original)})
}

func checkHeaderLimits(headers []client.Header) error {
	return message.Draft{Headers: headers}.Validate(0)
}

// parquetTimes reads the column "time" of a Parquet file. It isn't a field of parquetContent, because each program
// writes it with another type.
type parquetTimes struct {
	format func(parquet.Value) string // nil if the file has no such column
	values parquet.ValueReader
}

func openParquetTimes(file *parquet.File) (parquetTimes, error) {
	column := file.Root().Column("time")
	if column == nil || file.NumRows() == 0 {
		return parquetTimes{}, nil
	}

	var times parquetTimes
	if column.Leaf() && !column.Repeated() {
		times.format = parquetTimeFormat(column.Type())
	}
	if times.format == nil {
		return times, fmt.Errorf("its column time has the type %s: convert it to timestamps or text, or leave it out",
			column.Type())
	}

	chunk := parquet.MultiRowGroup(file.RowGroups()...).ColumnChunks()[column.Index()]
	times.values = parquet.NewColumnChunkValueReader(chunk)
	return times, nil
}

// next returns the time of the next row, or "" if it has none.
func (p parquetTimes) next() (string, error) {
	if p.format == nil {
		return "", nil
	}

	var value [1]parquet.Value
	if n, err := p.values.ReadValues(value[:]); n == 0 {
		return "", fmt.Errorf("the column time ends early: %w", err)
	}
	if value[0].IsNull() {
		return "", nil
	}
	return p.format(value[0]), nil
}

// parquetTimeFormat returns a function that formats the values of a type, or nil unless they are timestamps or text.
func parquetTimeFormat(t parquet.Type) func(parquet.Value) string {
	switch {
	case t.Kind() == parquet.ByteArray:
		return func(v parquet.Value) string { return string(v.ByteArray()) }
	case t.Kind() == parquet.Int96:
		return formatInt96
	case t.LogicalType() == nil:
		return nil
	}

	timestamp, ok := t.LogicalType().Value.(*format.TimestampType)
	if !ok {
		return nil
	}
	return func(v parquet.Value) string {
		switch timestamp.Unit.Value.(type) {
		case *format.MilliSeconds:
			return formatOriginalTime(time.UnixMilli(v.Int64()))
		case *format.MicroSeconds:
			return formatOriginalTime(time.UnixMicro(v.Int64()))
		}
		return formatOriginalTime(time.Unix(0, v.Int64()))
	}
}

// formatInt96 formats the timestamp that Spark writes: 64 bits for the nanoseconds of the day, and a Julian day.
func formatInt96(v parquet.Value) string {
	const julianDayOf1970, secondsPerDay = 2_440_588, 24 * 60 * 60

	words := v.Int96()
	days := int64(words[2]) - julianDayOf1970
	return formatOriginalTime(time.Unix(days*secondsPerDay, int64(words[1])<<32|int64(words[0])))
}
