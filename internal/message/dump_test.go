package message

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// TestDump explains each byte of records and batches, for docs/reference/formats.md. To update the dumps:
// go test ./internal/message -run Dump -rewrite
func TestDump(t *testing.T) {
	datadriven.RunTest(t, "testdata/dump", func(t *testing.T, d *datadriven.TestData) string {
		var out dump
		switch d.Cmd {
		case "record":
			var topic int
			var seq, prev, time uint64
			d.ScanArgs(t, "topic", &topic)
			d.ScanArgs(t, "seq", &seq)
			d.ScanArgs(t, "prev", &prev)
			d.ScanArgs(t, "time", &time)
			draft := parseEntry(t, d.Input).Draft
			out.record(AppendPadded(nil, NewRecord(draft, uint32(topic), seq, prev, int64(time))), false)
		case "batch":
			var producer string
			d.MaybeScanArgs(t, "producer", &producer)
			out.batch(buildBatch(t, producer, d.Input))
		default:
			d.Fatalf(t, "no command %s", d.Cmd)
		}
		return out.String()
	})
}

// buildBatch builds a batch from lines like "NUMBER TOPIC [expect=SEQ] [unchanged=SEQ,FILTER..] [KEY=VALUE..] PAYLOAD".
// Lines with the same number are one atomic batch.
func buildBatch(t testing.TB, producer, input string) []byte {
	var b Builder
	var entries []Entry
	var last uint64
	for line := range strings.SplitSeq(input, "\n") {
		number, rest, _ := strings.Cut(line, " ")
		n, err := strconv.ParseUint(number, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		if n != last && entries != nil {
			b.Add(last, entries...)
			entries = nil
		}
		topic, rest, _ := strings.Cut(rest, " ")
		e := parseEntry(t, rest)
		e.Topic = topic
		entries, last = append(entries, e), n
	}
	b.Add(last, entries...)
	var id ProducerID
	copy(id[:], producer)
	return b.Encode(nil, id)
}

func parseEntry(t testing.TB, line string) (e Entry) {
	for word := range strings.FieldsSeq(line) {
		key, value, pair := strings.Cut(word, "=")
		switch {
		case !pair:
			e.Draft.Payload = []byte(word)
		case key == "expect":
			seq, err := strconv.ParseUint(value, 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			e.Expected = &seq
		case key == "unchanged":
			parts := strings.Split(value, ",")
			seq, err := strconv.ParseUint(parts[0], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			e.Unchanged = &Unchanged{Filters: parts[1:], Since: seq}
		default:
			e.Draft.Headers = append(e.Draft.Headers, Header{key, []byte(value)})
		}
	}
	return e
}

// dump prints fields with their offset, bytes and meaning.
type dump struct {
	strings.Builder
	at int
}

func (d *dump) field(b []byte, n int, name string, value any) []byte {
	shown := hex.EncodeToString(b[:n])
	if n == 0 {
		shown = "-"
	}
	for i := 0; i < max(len(shown), 1); i += 16 {
		line := shown[i:min(i+16, len(shown))]
		if i == 0 {
			fmt.Fprintln(d, strings.TrimRight(fmt.Sprintf("%04x  %-16s  %-9s %v", d.at, line, name, value), " "))
		} else {
			fmt.Fprintf(d, "%04x  %s\n", d.at+i/2, line)
		}
	}
	d.at += n
	return b[n:]
}

func (d *dump) uint32(b []byte, name string) []byte {
	return d.field(b, 4, name, binary.LittleEndian.Uint32(b))
}

func (d *dump) uint64(b []byte, name, note string) []byte {
	return d.field(b, 8, name, fmt.Sprint(binary.LittleEndian.Uint64(b), note))
}

func (d *dump) sum(b []byte, name string) []byte {
	return d.field(b, 4, name, fmt.Sprintf("%08x", binary.LittleEndian.Uint32(b)))
}

// record prints the record at the start of b and returns the rest.
func (d *dump) record(b []byte, batched bool) []byte {
	r, _, err := Split(b)
	if err != nil {
		panic(err)
	}
	b = d.uint32(b, "size")
	b = d.uint32(b, "topic")
	if batched {
		b = d.uint64(b, "number", "")
		note := ": none"
		if seq, ok := r.Expected(); ok {
			note = fmt.Sprintf(": last seq must be %d", seq)
		}
		b = d.uint64(b, "expected", note)
		b = d.uint64(b, "left", "")
	} else {
		b = d.uint64(b, "seq", "")
		b = d.uint64(b, "prev", "")
		b = d.uint64(b, "time", "")
	}
	b = d.sum(b, "body sum")
	if batched {
		b = d.uint32(b, "condition")
	} else {
		b = d.sum(b, "head sum")
	}
	headers := len(r.Headers())
	b = d.field(b, uvarintLen(uint64(headers)), "headers", fmt.Sprint(headers, " bytes"))
	r.EachHeader(func(key string, value []byte) bool {
		b = d.field(b, uvarintLen(uint64(len(key))), "length", len(key))
		b = d.field(b, len(key), "key", key)
		b = d.field(b, uvarintLen(uint64(len(value))), "length", len(value))
		b = d.field(b, len(value), "value", string(value))
		return true
	})
	b = d.field(b, len(r.Payload()), "payload", string(r.Payload()))
	if pad := Stride(len(r)) - len(r); pad > 0 {
		b = d.field(b, pad, "padding", "")
	}
	return b
}

func (d *dump) batch(b []byte) {
	v, err := ParseBatch(b)
	if err != nil {
		panic(err)
	}
	b = d.field(b, 4, "magic", string(b[:4]))
	b = d.sum(b, "sum")
	b = d.uint32(b, "size")
	b = d.uint32(b, "count")
	b = d.field(b, 16, "producer", strings.TrimRight(string(v.Producer[:]), "\x00"))
	b = d.uint32(b, "topics")
	b = d.uint32(b, "table")
	b = d.uint64(b, "instance", "")
	b = d.uint64(b, "tenant", "")
	for _, name := range v.Topics {
		b = d.field(b, 2, "length", len(name))
		b = d.field(b, len(name), "topic", string(name))
	}
	if pad := Stride(d.at) - d.at; pad > 0 {
		b = d.field(b, pad, "padding", "")
	}
	for range v.Count {
		b = d.record(b, true)
	}
	for _, u := range v.Conditions {
		b = d.uint64(b, "since", "")
		b = d.field(b, 2, "filters", len(u.Filters))
		for _, filter := range u.Filters {
			b = d.field(b, 2, "length", len(filter))
			b = d.field(b, len(filter), "filter", filter)
		}
	}
	if len(b) > 0 {
		d.field(b, len(b), "padding", "")
	}
}
