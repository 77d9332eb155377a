package kcat

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"unicode/utf8"

	"pgregory.net/rapid"
)

const lineStart = `{"topic":"t","partition":2,"offset":7,`

// goldenLines maps the rest of a line to a part of its time and message, or of its error.
var goldenLines = [][2]string{
	{
		`"tstype":"create","ts":5,"broker":1,"key":"k` + "\xff" + `\u0000/","payload":"\u0000` + "\xff\xc3" + `\"\\\n"}`,
		`5 a/k%FF%00%2F [{"chorale-kafka-source" "t/2/7"} {"chorale-kafka-key" "k\xff\x00/"}] "\x00\xff\xc3\"\\\n"`,
	},
	{
		`"headers":["a","1","a","","n",null],"key":null,"payload":""}`,
		`-1 a/%null [{"a" "1"} {"a" ""} {"n" ""} {"chorale-kafka-source" "t/2/7"} {"chorale-kafka-null-headers" "2"}] ""`,
	},
	{`"headers":{ "a": "1", "a": ", " },"key":"","payload":""}`, `a/%empty [{"a" "1"} {"a" ", "} `},
	{`"headers":[],"key":"k","payload":null}`, `{"chorale-kafka-tombstone" "true"}] ""`},
	{`"tstype":"unknown","ts":0,"key":"\ud83d\ude00","payload":""}`, "-1 a/\U0001f600 "},

	{`"key":"\ud83d","payload":""}`, "surrogate"},
	{`"key":"k","payload":{"id":1}}`, "without -s"},
	{`"key":"k","payload":"text","value_schema_id":1}`, "without -s"},
	{`"key":"k","payload":null,"payload_error":"no schema"}`, "without -s"},
	{`"key":"k","payload":"te`, "cut off"},
	{`"key":"k","payload":"","other":1}`, "unknown field"},
	{`"key":"k"}`, "a record needs"},
	{`"headers":["a"],"key":"k","payload":""}`, "the headers must"},
	{`"headers":[["a","b"]],"key":"k","payload":""}`, "the headers must"},
	{`"headers":["chorale-kafka-key","x"],"key":null,"payload":""}`, "reserves"},
	{`"key":"` + strings.Repeat("/", 400) + `","payload":""}`, "without {key}"},
}

func describe(line string) string {
	r, err := Parse([]byte(line))
	if err != nil {
		return err.Error()
	}
	m, err := Template("a/{key}").Message(r)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d %s %q %q", r.Time, m.Topic, m.Headers, m.Payload)
}

func TestGoldenLines(t *testing.T) {
	for _, c := range goldenLines {
		if got := describe(lineStart + c[0]); !strings.Contains(got, c[1]) {
			t.Errorf("%q:\ngot  %s\nwant %s", c[0], got, c[1])
		}
	}
}

func TestInvalidTemplates(t *testing.T) {
	for _, template := range []Template{"", "a/{id}", "a/{key", "{key}-{partition}", "a/*", "_audit/{key}"} {
		if template.Check() == nil {
			t.Errorf("%q is accepted", template)
		}
	}
}

// FuzzParse compares Parse with encoding/json, for lines that are UTF-8.
func FuzzParse(f *testing.F) {
	for _, c := range goldenLines {
		f.Add([]byte(lineStart + c[0]))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		r, err := Parse(line)
		var want struct{ Payload *string }
		if err != nil || !utf8.Valid(line) || json.Unmarshal(line, &want) != nil {
			return
		}
		if (want.Payload == nil) != (r.Payload == nil) || (r.Payload != nil && string(r.Payload) != *want.Payload) {
			t.Fatalf("got the payload %q", r.Payload)
		}
	})
}

// FuzzKey checks that each key gets a valid level, from which it can be decoded. So no two keys share one.
func FuzzKey(f *testing.F) {
	for _, key := range strings.Fields("a/b a%2Fb %null * # a.> + _x $x .. {topic} \x00 \xff \u0080 \ufeff \ufffd é") {
		f.Add([]byte(key))
	}
	f.Fuzz(func(t *testing.T, key []byte) {
		if len(key) == 0 || len(key) > 300 {
			return
		}
		m, err := Template("{key}").Message(Record{Key: key})
		decoded, _ := url.PathUnescape(m.Topic)
		if err != nil || strings.Contains(m.Topic, "/") || !bytes.Equal([]byte(decoded), key) {
			t.Fatalf("the key %q has the topic %q: %v", key, m.Topic, err)
		}
	})
}

// TestProgress compares Progress with a set, while runs end at any moment. The offsets fit into maxRanges.
func TestProgress(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var checkpoints [][]byte
		var added []Record
		committed := 0
		p := NewProgress("a")
		restore := func(list [][]byte) {
			for _, c := range list {
				if err := p.Restore(c); err != nil {
					t.Fatal(err)
				}
			}
		}

		for step := range int64(80) {
			r := Record{
				Partition: rapid.Int32Range(0, 1).Draw(t, "partition"),
				Offset:    step/5 - rapid.Int64Range(0, step/5).Draw(t, "behind"),
			}
			var stored, passed bool
			for _, old := range added {
				stored = stored || (old.Partition == r.Partition && old.Offset == r.Offset)
				passed = passed || (old.Partition == r.Partition && old.Offset >= r.Offset)
			}
			if has, err := p.Has(r); has != stored || (err != nil) != (passed && !stored) {
				t.Fatalf("%+v: got %v and %v", r, has, err)
			}
			if !passed {
				p.Add(r)
				added = append(added, r)
			}

			switch rapid.SampledFrom([]string{"continue", "commit", "restart"}).Draw(t, "next") {
			case "commit":
				c, _ := p.Checkpoint()
				checkpoints, committed = append(checkpoints, c), len(added)
			case "restart":
				p, added = NewProgress("a"), added[:committed]
				restore(checkpoints[max(0, len(checkpoints)-1):])
			}
		}
	})
}

// TestManyHoles checks that a checkpoint stays small, and still reveals each record that the first run hasn't had.
func TestManyHoles(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		steps := rapid.SliceOfN(rapid.Int64Range(1, 5), 100, 300).Draw(t, "steps")
		leftOut := rapid.IntRange(-1, len(steps)-2).Draw(t, "left out") // -1 for none

		var input []Record
		var offset int64
		first := NewProgress("a")
		for i, step := range steps {
			offset += step
			input = append(input, Record{Offset: offset})
			if i != leftOut {
				first.Add(input[i])
			}
		}

		checkpoint, _ := first.Checkpoint()
		second := NewProgress("a")
		if err := second.Restore(checkpoint); err != nil || len(checkpoint) > 500 {
			t.Fatalf("a checkpoint of %d bytes: %v", len(checkpoint), err)
		}

		var refusals error
		for _, r := range append(input, input...) {
			has, err := second.Has(r)
			if !has && err == nil {
				t.Fatalf("offset %d would be stored again", r.Offset)
			}
			refusals = errors.Join(refusals, err)
		}
		if (refusals != nil) != (leftOut >= 0) {
			t.Fatalf("got the errors %v", refusals)
		}
	})
}
