package main

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/client"
	"chorale/cmd/internal/messagefile"
	"chorale/node/choraletest"

	"github.com/parquet-go/parquet-go"
	"pgregory.net/rapid"
)

// content describes what an import must preserve.
func content(m client.Message) string { return fmt.Sprintf("%q %q %q", m.Topic, m.Headers, m.Payload) }

// randomMessage has empty, text and binary parts.
var randomMessage = rapid.Custom(func(t *rapid.T) client.Message {
	text := rapid.Map(rapid.String(), func(s string) []byte { return []byte(s) })
	anyBytes := rapid.OneOf(text, rapid.SliceOf(rapid.Byte()))
	m := client.Message{
		Topic:   rapid.StringMatching(`[a-c"\\<{é ]{1,2}(/[a-c\x{2028}]){0,2}`).Draw(t, "topic"),
		Payload: anyBytes.Draw(t, "payload"),
	}
	for range rapid.IntRange(0, 3).Draw(t, "headers") {
		key := anyBytes.Filter(func(b []byte) bool { return len(b) > 0 && len(b) < 256 }).Draw(t, "key")
		m.Headers = append(m.Headers, client.Header{Key: string(key), Value: anyBytes.Draw(t, "value")})
	}
	return m
})

// fileOf returns a file with these messages.
func fileOf(format string, messages []client.Message) []byte {
	var file bytes.Buffer
	e := exportCmd{}
	e.format.Value = format
	w := e.newWriter(&file)
	for batch := range slices.Chunk(messages, 7) {
		var list []client.Delivery
		for _, m := range batch {
			list = append(list, client.Delivery{Topic: m.Topic, Headers: m.Headers, Payload: m.Payload})
		}
		_ = w.writeBatch(list)
	}
	_ = w.Close()
	return file.Bytes()
}

func entriesIn(file []byte) messagefile.Entries {
	f, err := messagefile.Open(io.NewSectionReader(bytes.NewReader(file), 0, int64(len(file))), messagefile.Options{})
	if err != nil {
		return func(yield func(messagefile.Entry, error) bool) { yield(messagefile.Entry{}, err) }
	}
	return f.Entries
}

func TestFormatsRoundTrip(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		format := rapid.SampledFrom([]string{formatJSON, formatParquet}).Draw(t, "format")
		messages := rapid.SliceOfN(randomMessage, 0, 40).Draw(t, "messages")
		n := 0
		for e, err := range entriesIn(fileOf(format, messages)) {
			if err != nil || content(e.Message) != content(messages[n]) {
				t.Fatalf("message %d: got %s and %v, want %s", n+1, content(e.Message), err, content(messages[n]))
			}
			n++
		}
		if n != len(messages) {
			t.Fatalf("got %d of %d messages", n, len(messages))
		}
	})
}

// TestExportImport copies random bytes from one cluster to empty ones, in each way that there is.
func TestExportImport(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	seed := rand.IntN(1 << 30)
	t.Log("seed:", seed)
	messages := rapid.SliceOfN(randomMessage, 300, 300).Example(seed)
	noise := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{byte(seed)}).Read(noise)
	messages = append(messages,
		client.Message{Topic: "large", Payload: noise}, client.Message{Topic: "large", Payload: make([]byte, 1<<20)})
	source := choraletest.Start(t)
	pub, err := source.Client().Publisher(client.PublisherOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var want []string
	for _, m := range messages {
		pub.Publish(t.Context(), m)
		want = append(want, content(m))
	}
	if err := pub.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, way := range []string{"a.jsonl.zst", "a.parquet", "pipe"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			target, file := choraletest.Start(t), filepath.Join(t.TempDir(), way)
			if way == "pipe" {
				lines := runAt(t, source, nil, "subscribe", "**", "--until-tip", "--json", "--report-live")
				runAt(t, target, lines, "publish")
			} else {
				runAt(t, source, nil, "export", "**", "--file", file)
				runAt(t, target, nil, "import", file)
			}
			sub, err := target.Client().Subscribe(t.Context(), client.SubscribeOptions{
				Filters: []string{"**"}, Until: client.AtTip(),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer sub.Close()
			var got []string
			for d, err := range sub.Messages(t.Context()) {
				if err != nil {
					t.Fatal(err)
				}
				if way != "pipe" { // an import adds the original time
					d.Headers = d.Headers[:len(d.Headers)-1]
				}
				got = append(got, content(client.Message{Topic: d.Topic, Headers: d.Headers, Payload: d.Payload}))
			}
			if !slices.Equal(got, want) {
				t.Errorf("the copy has %d messages, and differs from the original with %d", len(got), len(want))
			}
		})
	}
}

// runAt runs chorale for a cluster, and returns its stdout.
func runAt(t *testing.T, c *choraletest.Cluster, in io.Reader, args ...string) io.Reader {
	t.Helper()
	var out, errs bytes.Buffer
	if code := run(append(args, "--addr", c.Addresses()[0]), in, &out, &errs); code != exitOK {
		t.Fatalf("chorale %s exits with %d: %s", args, code, &errs)
	}
	return &out
}

func TestParseJSONErrors(t *testing.T) {
	for line, want := range map[string]string{
		`{"topic": "a"}`:                                           "payload is missing",
		`{"payload": ""}`:                                          "no topic",
		`{"topic": "a//b", "payload": ""}`:                         "a//b",
		`{"topic": "a", "payload": "", "header": []}`:              `unknown field "header"`,
		`{"topic": "a", "payload": {"id": 1}}`:                     "tojson",
		`{"topic": "a", "payload": "x", "payload_base64": "eQ=="}`: "both",
		`{"topic": "a", "payload_base64": "?"}`:                    "base64",
		`{"topic": "a", "payload": "", "headers": [{"key": "k"}]}`: "value is missing",
		`{"topic": "a", "payload": "x`:                             "unexpected EOF",
		"{\"topic\": \"a\", \"payload\": \"\xff\"}":                "UTF-8",
		`{"event": "error", "code": "EXPIRED"}`:                    "may be missing",
		`{"event": "signup", "user": 7}`:                           `unknown event "signup"`,
		`{"event": "paid", "topic": "a", "payload": ""}`:           `unknown event "paid"`,
		`{"event": "progress", "tip_seq": 1}`:                      messagefile.ErrNoMessage.Error(),
	} {
		if _, err := messagefile.ParseLine([]byte(line)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

// TestParquetOfOthers reads a file that DuckDB has written. It has other encodings, and all its columns are optional.
func TestParquetOfOthers(t *testing.T) {
	file, err := os.ReadFile("testdata/duckdb.parquet")
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for e, err := range entriesIn(file) {
		got = append(got, fmt.Sprint(content(e.Message), " ", err))
	}
	want := []string{
		`"a/1" [{"k" "v"} {"e" ""}] "text" <nil>`, `"a/2" [] "" <nil>`, `"a/3" [] "\xff\x00" <nil>`,
		`"a/4" [] "" line 4: the payload is missing: use "" for an empty one`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s", strings.Join(got, "\n"))
	}
}

// parquetWith returns a file with one message, whose column of headers has any type.
func parquetWith[H any](headers H) []byte {
	type row struct {
		Topic   string `parquet:"topic"`
		Payload string `parquet:"payload"`
		Headers H      `parquet:"headers"`
	}
	var file bytes.Buffer
	_ = parquet.Write(&file, []row{{"a", "text", headers}})
	return file.Bytes()
}

// TestParquetKeepsHeaders checks that headers in another form are read or refused, but never left out.
func TestParquetKeepsHeaders(t *testing.T) {
	type header struct {
		Key   string `parquet:"key"`
		Value string `parquet:"value"`
	}
	type item struct {
		Item header `parquet:"item"`
	}
	type oldList struct {
		List []item `parquet:"list"`
	}
	for form, file := range map[string][]byte{
		"map":      parquetWith(map[string]string{"k": "v"}),
		"text":     parquetWith(`{"k": "v"}`),
		"repeated": parquetWith([]header{{"k", "v"}}),
		"old list": parquetWith(oldList{[]item{{header{"k", "v"}}}}),
	} {
		for e, err := range entriesIn(file) {
			if got := content(e.Message); got != `"a" [{"k" "v"}] "text"` && !strings.Contains(fmt.Sprint(err), "headers") {
				t.Errorf("%s: got %s and %v", form, got, err)
			}
		}
	}
}

// FuzzParseJSON checks that a message that was read can be written, and read again.
func FuzzParseJSON(f *testing.F) {
	f.Add(`{"topic":"a","headers":[{"key_base64":"/w==","value":""}],"payload":"x\u0000"}`)
	f.Fuzz(func(t *testing.T, line string) {
		m, err := messagefile.ParseLine([]byte(line))
		if err != nil {
			return
		}
		again, err := messagefile.ParseLine(fileOf(formatJSON, []client.Message{m}))
		if err != nil || content(again) != content(m) {
			t.Fatalf("%s has become %s: %v", content(m), content(again), err)
		}
	})
}
