package main

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/cmd/internal/messagefile"
	"chorale/internal/must"
	"chorale/node/choraletest"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/deprecated"
)

// importRig runs imports from stdin.
type importRig struct {
	*testing.T
	cluster *choraletest.Cluster
}

func newImportRig(t *testing.T) importRig {
	t.Parallel()
	return importRig{t, choraletest.Start(t)}
}

// imports runs an import. The pattern must match "exit CODE: STDERR".
func (r importRig) imports(in io.Reader, pattern string, flags ...string) {
	r.Helper()
	r.importsPath("-", in, pattern, flags...)
}

// headerNote precedes the summary of each table of records. TestTitleIsNeverSilent checks it.
var headerNote = regexp.MustCompile(`^chorale: Line \d+ is taken as the header.*\n`)

func (r importRig) importsPath(path string, in io.Reader, pattern string, flags ...string) {
	r.Helper()
	var errs bytes.Buffer
	code := run(append([]string{"import", path, "--addr", r.cluster.Addresses()[0]}, flags...), in, io.Discard, &errs)
	got := fmt.Sprintf("exit %d: %s", code, headerNote.ReplaceAll(errs.Bytes(), nil))
	if !regexp.MustCompile("(?s)" + pattern).MatchString(got) {
		r.Errorf("got %s\nwant %s", got, pattern)
	}
}

func (r importRig) messages(filter string) (all []client.Delivery) {
	o := client.SubscribeOptions{Filters: []string{filter}, Until: client.AtTip()}
	sub, err := r.cluster.Client().Subscribe(r.Context(), o)
	must.OK(r, err)
	defer sub.Close()

	for d, err := range sub.Messages(r.Context()) {
		must.OK(r, err)
		all = append(all, d)
	}
	return all
}

func (r importRig) wantPayloads(filter, want string) {
	r.Helper()
	var payloads []string
	for _, d := range r.messages(filter) {
		payloads = append(payloads, string(d.Payload))
	}
	if got := strings.Join(payloads, " "); got != want {
		r.Errorf("%s has %.200q, want %.200q", filter, got, want)
	}
}

// parquetWithTime returns a file with two row groups. Each has a message with this time, and one without a time.
func parquetWithTime(t *testing.T, column parquet.Node, value any) io.Reader {
	var file bytes.Buffer
	w := parquet.NewWriter(&file, parquet.NewSchema("", parquet.Group{
		"payload": parquet.String(), "time": parquet.Optional(column), "topic": parquet.String(),
	}))
	payload := parquet.ValueOf("x").Level(0, 0, 0)
	for range 2 {
		_, err := w.WriteRows([]parquet.Row{
			{payload, parquet.ValueOf(value).Level(0, 1, 1), parquet.ValueOf("timed").Level(0, 0, 2)},
			{payload, parquet.NullValue().Level(0, 0, 1), parquet.ValueOf("untimed").Level(0, 0, 2)},
		})
		must.OK(t, err)
		must.OK(t, w.Flush())
	}
	must.OK(t, w.Close())
	return &file
}

func TestImportKeepsTimes(t *testing.T) {
	r := newImportRig(t)
	const text, said = "2021-03-04T00:00:01Z", "^exit 0.*original time.*chorale-original-time"
	at, _ := time.Parse(time.RFC3339, text)

	r.imports(strings.NewReader(`{"topic":"timed","payload":"","time":"`+text+`"}`), said)
	r.imports(strings.NewReader(fmt.Sprint(at.Unix(), "\ttimed\t1\tx\n")), said, "--sample")
	r.imports(parquetWithTime(t, parquet.Timestamp(parquet.Millisecond), at.UnixMilli()), said)
	r.imports(parquetWithTime(t, parquet.Timestamp(parquet.Microsecond), at.UnixMicro()), said)
	r.imports(parquetWithTime(t, parquet.Timestamp(parquet.Nanosecond), at.UnixNano()), said)
	r.imports(parquetWithTime(t, parquet.Leaf(parquet.Int96Type), deprecated.Int96{1e9, 0, 2_459_278}), said)
	r.imports(parquetWithTime(t, parquet.String(), text), said)
	r.imports(parquetWithTime(t, parquet.Int(64), at.Unix()), "^exit 1.*column time")

	// A second import keeps the first time.
	where := `timestamp(headers["chorale-original-time"]) < timestamp("2022-01-01T00:00:00Z")`
	r.imports(runAt(t, r.cluster, nil, "export", "**", "--where", where), "^exit 0.*12 messages stored")
	for _, d := range r.messages("timed") {
		got := fmt.Sprintf("%s", d.Headers)
		if strings.Count(got, messagefile.OriginalTimeHeader) != 1 || !strings.Contains(got, text) {
			t.Errorf("seq %d has the headers %s", d.Seq, got)
		}
	}

	full := `{"topic":"a","payload":"","time":"%s","headers":[{"key":"k","value":"%65520s"}]}`
	r.imports(strings.NewReader(fmt.Sprintf(full, text, "")), "^exit 0.*1 message stored.*no room")
}

func TestImportFailsWithoutGoodLine(t *testing.T) {
	r := newImportRig(t)
	for _, format := range []string{"--name=export", "--sample"} {
		r.imports(strings.NewReader("{bad\n{worse\n"), "^exit 1.*no line could be imported", "--skip-bad", format)
	}
}

func TestImportStopsBeforeLongNames(t *testing.T) {
	r := newImportRig(t)
	var lines strings.Builder
	for i := range 600 {
		fmt.Fprintf(&lines, `{"topic":"long/%01000d","payload":""}`+"\n", i)
	}

	runAt(t, r.cluster, nil, "settings", "set", "topic-limit", "1000")
	r.imports(strings.NewReader(lines.String()), "^exit 1.*line \\d+: .*topic limit.*Nothing was imported")
	r.wantPayloads("long/**", "")

	run([]string{"publish", "--addr", r.cluster.Addresses()[0]}, strings.NewReader(lines.String()), io.Discard, io.Discard)
	status := fmt.Sprint(runAt(t, r.cluster, nil, "status"))
	if !strings.Contains(status, "the topic limit counts them as") {
		t.Errorf("the status doesn't explain the refusal:\n%s", status)
	}

	runAt(t, r.cluster, nil, "delete", "long/**", "--yes")
	runAt(t, r.cluster, nil, "settings", "set", "topic-limit", "100000")
	r.imports(strings.NewReader(lines.String()), "^exit 0")
	if got := len(r.messages("long/**")); got != 600 {
		t.Errorf("%d messages are stored", got)
	}
}

func TestImportComposesNames(t *testing.T) {
	const composed, decomposed = "Zo\u00eb", "Zoe\u0308"
	r := newImportRig(t)
	// Only the topics of dead letters can be new in any spelling. This one stands for a topic that is older than the rule.
	runAt(t, r.cluster, nil, "publish", "old/_dead/"+decomposed, "0")

	var lines strings.Builder
	for i, name := range []string{"a/" + decomposed, "old/_dead/" + decomposed, "a/" + composed, "a/" + decomposed,
		"new/_dead/" + decomposed, "\u212a"} {
		fmt.Fprintf(&lines, `{"topic": "%s", "payload": "%d"}`+"\n", name, i+1)
	}
	r.imports(strings.NewReader(lines.String()), "^exit 0: 6 messages stored.*name of 3 topics to .*NFC")
	r.imports(strings.NewReader(lines.String()), "^exit 4: 0 messages stored; 6 were stored before")
	r.wantPayloads("a/"+composed, "1 3 4")
	r.wantPayloads("old/_dead/"+decomposed, "0 2")
	r.wantPayloads("new/_dead/"+composed, "5")
	r.wantPayloads("K", "6")
}
