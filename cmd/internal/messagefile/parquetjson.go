package messagefile

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"time"

	"chorale/internal/message"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/format"
)

// This file writes the values of a Parquet row as JSON. It refuses those that JSON can't hold exactly.

// appendJSON appends an assembled value.
func appendJSON(b []byte, value any) (_ []byte, err error) {
	switch v := value.(type) {
	case cell:
		if v.Kind() == parquet.ByteArray && len(b)+len(v.ByteArray()) > message.MaxPayloadBytes {
			return nil, errLargeRow
		}
		if b, err = v.appendJSON(b); err != nil {
			return nil, fmt.Errorf("the column %s %w", v.column.path(), err)
		}
		return b, nil

	case []any:
		return appendEach(b, "[]", v, func(b []byte, i int) ([]byte, error) { return appendJSON(b, v[i]) })

	case fields:
		return appendEach(b, "{}", v.values, func(b []byte, i int) ([]byte, error) {
			b, err := jsontext.AppendQuote(b, v.names[i])
			if err != nil {
				return nil, err
			}
			return appendJSON(append(b, ':'), v.values[i])
		})

	case pairs:
		return appendEach(b, "{}", v, func(b []byte, i int) ([]byte, error) {
			pair, _ := v[i].(fields)
			key, err := appendJSON(nil, pair.get("key"))
			if err != nil {
				return nil, err
			}
			if key[0] != '"' { // a name must be a string
				key, _ = jsontext.AppendQuote(nil, key)
			}
			return appendJSON(append(append(b, key...), ':'), pair.get("value"))
		})
	}
	return append(b, "null"...), nil
}

// appendEach appends an item for each value, with commas between them and brackets around them.
func appendEach(b []byte, brackets string, values []any, item func([]byte, int) ([]byte, error)) (_ []byte, err error) {
	b = append(b, brackets[0])
	for i := range values {
		if i > 0 {
			b = append(b, ',')
		}
		if b, err = item(b, i); err != nil {
			return nil, err
		}
		if len(b) > message.MaxPayloadBytes {
			return nil, errLargeRow
		}
	}
	return append(b, brackets[1]), nil
}

// isBytes reports whether a cell has text or binary data.
func (c cell) isBytes() bool {
	_, isDecimal := c.column.logical.(*format.DecimalType)
	return c.Kind() == parquet.ByteArray && !isDecimal
}

const localTime = "2006-01-02T15:04:05.999999999"

// isInfinite reports whether a cell has DuckDB's date or timestamp "infinity" or "-infinity".
func (c cell) isInfinite() bool {
	switch c.column.logical.(type) {
	case *format.DateType:
		return max(c.integer(), -c.integer()) == math.MaxInt32
	case *format.TimestampType:
		return max(c.integer(), -c.integer()) == math.MaxInt64
	}
	return false
}

func (c cell) appendJSON(b []byte) ([]byte, error) {
	if c.isInfinite() {
		return nil, errors.New("has an infinite time, which ISO 8601 lacks: replace it with null")
	}
	if at, zoned, ok := c.timestamp(); ok {
		if zoned {
			return jsontext.AppendQuote(b, FormatTime(at))
		}
		return jsontext.AppendQuote(b, at.UTC().Format(localTime))
	}

	switch t := c.column.logical.(type) {
	case *format.StringType, *format.EnumType:
		b, err := jsontext.AppendQuote(b, c.ByteArray())
		if err != nil {
			return nil, errors.New("has invalid UTF-8: repair it")
		}
		return b, nil
	case *format.JsonType:
		b, err := appendCompact(b, c.ByteArray())
		if err != nil {
			return nil, errors.New("has invalid JSON: repair it")
		}
		return b, nil
	case *format.UUIDType:
		id := c.ByteArray()
		return fmt.Appendf(b, `"%x-%x-%x-%x-%x"`, id[:4], id[4:6], id[6:8], id[8:10], id[10:]), nil
	case *format.DateType:
		return jsontext.AppendQuote(b, time.Unix(c.integer()*secondsPerDay, 0).UTC().Format(time.DateOnly))
	case *format.TimeType:
		at := since1970(c.integer(), t.Unit).UTC()
		if at.Unix() == secondsPerDay {
			return append(b, `"24:00:00"`...), nil
		}
		return jsontext.AppendQuote(b, at.Format("15:04:05.999999999"))
	case *format.DecimalType:
		return append(b, c.decimal(int(t.Scale))...), nil
	case *format.IntType:
		if !t.IsSigned && c.Kind() == parquet.Int32 {
			return strconv.AppendUint(b, uint64(c.Uint32()), 10), nil
		}
		if !t.IsSigned {
			return strconv.AppendUint(b, c.Uint64(), 10), nil
		}
	}

	switch c.Kind() {
	case parquet.Boolean:
		return strconv.AppendBool(b, c.Boolean()), nil
	case parquet.Int32, parquet.Int64:
		return strconv.AppendInt(b, c.integer(), 10), nil
	case parquet.Float:
		return appendFloat(b, float64(c.Float()), 32)
	case parquet.Double:
		return appendFloat(b, c.Double(), 64)
	}
	return nil, fmt.Errorf("has the type %s, which JSON lacks: convert it to text", c.column.Type())
}

func (c cell) integer() int64 {
	if c.Kind() == parquet.Int32 {
		return int64(c.Int32())
	}
	return c.Int64()
}

// appendFloat writes 2.0 rather than 2, which many parsers would read as an integer.
func appendFloat(b []byte, f float64, bits int) ([]byte, error) {
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return nil, fmt.Errorf("has the value %v, which JSON lacks: replace it with null", f)
	}

	start := len(b)
	b = jsontext.AppendFloat(b, f, bits)
	if !bytes.ContainsAny(b[start:], ".e") {
		b = append(b, ".0"...)
	}
	return b, nil
}

// decimal returns all digits of a decimal, which is stored as an integer or as big-endian bytes in two's complement.
func (c cell) decimal(scale int) string {
	n := new(big.Int)
	if c.Kind() == parquet.Int32 || c.Kind() == parquet.Int64 {
		n.SetInt64(c.integer())
	} else if digits := c.ByteArray(); len(digits) > 0 {
		n.SetBytes(digits)
		if digits[0] >= 0x80 {
			n.Sub(n, new(big.Int).Lsh(big.NewInt(1), uint(8*len(digits))))
		}
	}

	unit := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(scale)), nil)
	return new(big.Rat).SetFrac(n, unit).FloatString(scale)
}

const secondsPerDay = 24 * 60 * 60

// timestamp returns the time in a cell, if it has one. A time without a zone is returned as if it were in UTC.
func (c cell) timestamp() (at time.Time, zoned, ok bool) {
	if t, ok := c.column.logical.(*format.TimestampType); ok {
		return since1970(c.Int64(), t.Unit), t.IsAdjustedToUTC, true
	}
	if c.Kind() != parquet.Int96 {
		return at, false, false
	}

	// Spark writes 64 bits for the nanoseconds of the day, and a Julian day.
	const julianDayOf1970 = 2_440_588
	words := c.Int96()
	days := int64(words[2]) - julianDayOf1970
	return time.Unix(days*secondsPerDay, int64(words[1])<<32|int64(words[0])), true, true
}

func since1970(n int64, unit format.TimeUnit) time.Time {
	switch unit.Value.(type) {
	case *format.MilliSeconds:
		return time.UnixMilli(n)
	case *format.MicroSeconds:
		return time.UnixMicro(n)
	}
	return time.Unix(0, n)
}
