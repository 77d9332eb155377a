package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/installed"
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
	var errs bytes.Buffer
	code := run(append([]string{"import", "-", "--addr", r.cluster.Addresses()[0]}, flags...), in, io.Discard, &errs)
	if got := fmt.Sprintf("exit %d: %s", code, &errs); !regexp.MustCompile("(?s)" + pattern).MatchString(got) {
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
	r.imports(strings.NewReader(strings.Replace(kcatLines(0, 1), "1000", fmt.Sprint(at.UnixMilli()), 1)),
		said, "--kafka=timed")
	r.imports(parquetWithTime(t, parquet.Timestamp(parquet.Millisecond), at.UnixMilli()), said)
	r.imports(parquetWithTime(t, parquet.Timestamp(parquet.Microsecond), at.UnixMicro()), said)
	r.imports(parquetWithTime(t, parquet.Timestamp(parquet.Nanosecond), at.UnixNano()), said)
	r.imports(parquetWithTime(t, parquet.Leaf(parquet.Int96Type), deprecated.Int96{1e9, 0, 2_459_278}), said)
	r.imports(parquetWithTime(t, parquet.String(), text), said)
	r.imports(parquetWithTime(t, parquet.Int(64), at.Unix()), "^exit 1.*column time")

	// A second import keeps the first time.
	where := `timestamp(headers["chorale-original-time"]) < timestamp("2022-01-01T00:00:00Z")`
	r.imports(runAt(t, r.cluster, nil, "export", "**", "--where", where), "^exit 0.*13 messages stored")
	for _, d := range r.messages("timed") {
		if got := fmt.Sprintf("%s", d.Headers); strings.Count(got, originalTimeHeader) != 1 || !strings.Contains(got, text) {
			t.Errorf("seq %d has the headers %s", d.Seq, got)
		}
	}

	full := `{"topic":"a","payload":"","time":"%s","headers":[{"key":"k","value":"%65520s"}]}`
	r.imports(strings.NewReader(fmt.Sprintf(full, text, "")), "^exit 0.*1 message stored.*no room")
}

// kcatLines returns records of a partition. The key is the partition, and the payload is the offset.
func kcatLines(partition int, offsets ...int) string {
	var lines strings.Builder
	for _, offset := range offsets {
		fmt.Fprintf(&lines, `{"topic":"t","partition":%d,"offset":%d,"ts":1000,"key":"%[1]d","payload":"%[2]d"}`+"\n",
			partition, offset)
	}
	return lines.String()
}

func (r importRig) importsKafka(lines, pattern string, flags ...string) {
	r.Helper()
	r.imports(strings.NewReader(lines), pattern, append([]string{"--kafka=k/{key}"}, flags...)...)
}

func TestImportKafkaRepeats(t *testing.T) {
	r := newImportRig(t)
	r.imports(strings.NewReader(kcatLines(0, 1)), "^exit 2.*add --kafka")

	// The first input is cut off. The later ones have another order, lack old records, and have new ones.
	r.importsKafka(kcatLines(0, 2, 3, 5)+kcatLines(1, 0)+kcatLines(0, 8)[:60], "^exit 1.*4 messages stored.*line 5")
	r.importsKafka(kcatLines(1, 0, 1)+kcatLines(0, 3, 8), "^exit 0.*2 messages stored.*2 were")
	r.importsKafka(kcatLines(0, 2, 5, 20, 20), "^exit 0.*1 message stored.*3 were.*no record for 11 offsets")

	// Records that weren't stored never count as stored.
	r.importsKafka(kcatLines(0, 1), "^exit 1.*line 1: offset 1 .*out of order")
	r.importsKafka(kcatLines(0, 3, 4), "^exit 1.*line 2: offset 4 .*out of order")
	r.importsKafka(kcatLines(0, 4, 19, 21), "^exit 0.*skipped line 2: .*1 message stored.*2 bad lines", "--skip-bad")
	r.importsKafka(strings.Replace(kcatLines(0, 2), "1000", "2000", 1), "^exit 1.*created again", "--skip-bad")
	r.importsKafka(strings.Replace(kcatLines(0, 21), `"21"`, `"x"`, 1), "^exit 1.*created again")
	r.importsKafka(kcatLines(0, 2), "^exit 1.*with the template", "--kafka=other/{key}")
	r.importsKafka(kcatLines(0, 2), "^exit 1.*among the checkpoints", "--checkpoints=k")
	r.importsKafka(strings.Replace(kcatLines(0, 22), `"22"`, `"`+strings.Repeat("x", 2<<20)+`"`, 1), "payload-limit")

	// Neither do those that the cluster has refused.
	runAt(t, r.cluster, nil, "settings", "set", "topic-limit", "3")
	r.importsKafka(kcatLines(0, 22)+kcatLines(2, 0), "^exit 1.*lines . to 2")
	runAt(t, r.cluster, nil, "settings", "set", "topic-limit", "100")
	r.importsKafka(kcatLines(0, 22)+kcatLines(2, 0), "^exit 0")
	r.wantPayloads("k/0", "2 3 5 8 20 21 22")
	r.wantPayloads("k/1", "0 1")
	r.wantPayloads("k/2", "0")

	// Start over, with a second Kafka topic.
	runAt(t, r.cluster, nil, "delete", "imports/kafka/t", "--yes")
	r.importsKafka(kcatLines(0, 1, 4)+strings.Replace(kcatLines(0, 1), `"t"`, `"u"`, 1), "^exit 0.*3 messages stored")
	r.importsKafka(kcatLines(0, 6), "^exit 0.*1 message stored")
	r.importsKafka(kcatLines(0, 1, 2), "^exit 1.*line 2: offset 2 .*out of order")
}

// TestImportKafkaReportsLateStart has partitions whose first records Kafka has deleted before any run saw them.
func TestImportKafkaReportsLateStart(t *testing.T) {
	r := newImportRig(t)
	r.importsKafka(kcatLines(0, 7), "^exit 0.*no record for 7 offsets")
	r.importsKafka(kcatLines(0, 7, 8)+kcatLines(1, 500, 501), "^exit 0.*no record for 500 offsets")
}

// TestImportKafkaCheckpointErrors checks the advice. It matters, because new checkpoints store everything again.
func TestImportKafkaCheckpointErrors(t *testing.T) {
	r := newImportRig(t)
	r.importsKafka(kcatLines(0, 0), "^exit 0")
	r.importsKafka(kcatLines(0, 0), "^exit 1.*use that template, or [^\n]*once more\n$", "--kafka=other")

	var lines strings.Builder
	for partition := range 1000 {
		lines.WriteString(kcatLines(partition, 1))
	}
	runAt(t, r.cluster, nil, "settings", "set", "payload-limit", "64KiB")
	r.importsKafka(lines.String(), "^exit 1.*the checkpoint has.*payload-limit")
	runAt(t, r.cluster, nil, "settings", "set", "payload-limit", "1MiB")
	r.importsKafka(lines.String(), "^exit 0")
	r.wantPayloads("k/0", "0 1")
}

func TestImportFailsWithoutGoodLine(t *testing.T) {
	r := newImportRig(t)
	for _, format := range []string{"--name=export", "--sample", "--kafka=k/{key}"} {
		r.imports(strings.NewReader("{bad\n{worse\n"), "^exit 1.*no line could be imported", "--skip-bad", format)
	}
	r.importsKafka("\n", "^exit 1.*the input is empty")

	r.importsKafka("{bad\n"+kcatLines(0, 0), "^exit 0.*1 message stored", "--skip-bad")
	r.importsKafka("{bad\n"+kcatLines(0, 0), "^exit 0.*1 were stored before", "--skip-bad")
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

func TestImportKafkaKeepsLastCheckpoint(t *testing.T) {
	r := newImportRig(t)
	runAt(t, r.cluster, nil, "retention", "set", "own/**", "--keep-last", "5", "--yes")
	lines := kcatLines(0, 0, 2, 4, 6, 8, 10, 12, 14, 16, 18)
	r.importsKafka(lines, "^exit 0")
	r.importsKafka(lines, "^exit 0", "--checkpoints=own")

	current, err := admin.New(r.cluster.Client()).Retention(t.Context())
	must.OK(t, err)
	if p := current.Policies; len(p) != 2 || p[0].Filter != "imports/kafka/t" || p[0].KeepLast != 1 {
		t.Errorf("the policies are %v", p)
	}

	r.importsKafka(lines+kcatLines(0, 20), "^exit 0.*1 message stored.*10 were")
	r.importsKafka(kcatLines(0, 0, 1, 2, 4, 6, 8), "^exit 1.*left out a record between the offsets 0 and 6")
}

func TestImportKafkaManyHoles(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	r := newImportRig(t)
	offsets := make([]int, 70_000)
	for i := range offsets {
		offsets[i] = 1<<54 + 2*i
	}

	r.importsKafka(kcatLines(0, offsets[:69_000]...), "^exit 0.*69,000 messages stored")
	r.importsKafka(kcatLines(0, offsets...), "^exit 0.*1,000 messages stored.*69,000 were")
	r.wantPayloads("k/0", strings.Trim(fmt.Sprint(offsets), "[]"))
}

// TestImportKafkaOpenPipe checks that an import stores what it has while it waits, and that another one fences it.
func TestImportKafkaOpenPipe(t *testing.T) {
	r := newImportRig(t)
	in, pipe := io.Pipe()
	defer pipe.Close()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer in.Close()
		r.imports(in, "^exit 1.*another import", "--kafka=k/{key}")
	}()

	fmt.Fprint(pipe, kcatLines(0, 0))
	runAt(t, r.cluster, nil, "subscribe", "k/0", "--from", "first", "--limit", "1")
	r.importsKafka(kcatLines(0, 0, 1), "^exit 0.*1 message stored")

	fmt.Fprint(pipe, kcatLines(0, 1))
	<-ended
	r.wantPayloads("k/0", "0 1")
}

// startKafka starts the mock cluster in kcat. It returns a function that runs kcat for the topic t, with an input.
func startKafka(t *testing.T) func(in string, args ...string) string {
	program := installed.Program(t, "kcat")
	mock := exec.CommandContext(t.Context(), program, "-P", "-b", "unused", "-t", "t", "-X", "test.mock.num.brokers=1")
	_, err := mock.StdinPipe() // the cluster runs as long as this producer waits for input
	must.OK(t, err)
	log, err := mock.StderrPipe()
	must.OK(t, err)
	must.OK(t, mock.Start())
	t.Cleanup(func() { _ = mock.Wait() })

	var broker string
	for lines := bufio.NewScanner(log); broker == "" && lines.Scan(); {
		broker = regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(lines.Text())
	}

	return func(in string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), program, append([]string{"-b", broker, "-t", "t", "-m", "120"}, args...)...)
		cmd.Stdin, cmd.Stderr = strings.NewReader(in), t.Output()
		out, err := cmd.Output()
		must.OK(t, err)
		return string(out)
	}
}

func TestImportKafkaWithKcat(t *testing.T) {
	if testing.Short() {
		t.Skip("needs kcat: use make test-all")
	}
	r := newImportRig(t)
	kcat := startKafka(t)

	var lines []string
	payloads := map[int][]string{}
	for i := range 300 {
		lines = append(lines, fmt.Sprintf("%d:%d\n", i%10, i))
		payloads[i%10] = append(payloads[i%10], fmt.Sprint(i))
	}
	kcat(strings.Join(lines[:200], ""), "-P", "-K:")
	r.importsKafka(kcat("", "-C", "-J", "-e", "-c", "70"), "^exit 0.*70 messages stored")
	kcat(strings.Join(lines[200:], ""), "-P", "-K:")
	r.importsKafka(kcat("", "-C", "-J", "-e", "-X", "auto.offset.reset=error"), "^exit 0.*230 messages stored.*70 were")

	var allBytes []byte
	for b := range 256 {
		allBytes = append(allBytes, byte(b))
	}
	kcat("a/\x00\xffKEY"+string(allBytes)+"ENDgoneKEYENDno keyEND",
		"-P", "-Z", "-K", "KEY", "-D", "END", "-H", "h\xfe=\xff", "-H", "h\xfe")
	r.importsKafka(kcat("", "-C", "-J", "-e", "-o", "-5"), "^exit 0.* 3 messages stored")
	r.importsKafka(kcat("", "-C", "-J", "-e"), "^exit 0.* 0 messages stored; 303 were")

	for key, want := range payloads {
		r.wantPayloads(fmt.Sprint("k/", key), strings.Join(want, " "))
	}
	r.wantPayloads("k/a%2F%00%FF", string(allBytes))
	r.wantPayloads("k/%null", "no key")

	headers := r.messages("k/gone")[0].Headers
	got := fmt.Sprintf("%q", slices.Concat(headers[:2], headers[3:6])) // without the source and the time
	want := `[{"h\xfe" "\xff"} {"h\xfe" ""} {"chorale-kafka-key" "gone"} {"chorale-kafka-tombstone" "true"} ` +
		`{"chorale-kafka-null-headers" "1"}]`
	if got != want {
		t.Errorf("the tombstone has the headers %s", got)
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
	r.imports(strings.NewReader(lines.String()), "^exit 0: 0 messages stored; 6 were stored before")
	r.wantPayloads("a/"+composed, "1 3 4")
	r.wantPayloads("old/_dead/"+decomposed, "0 2")
	r.wantPayloads("new/_dead/"+composed, "5")
	r.wantPayloads("K", "6")

	records := strings.ReplaceAll(kcatLines(7, 0, 1), `"key":"7"`, `"key":"`+decomposed+`"`)
	r.importsKafka(records, "^exit 0.*1 topic to .*NFC")
	r.wantPayloads("k/"+composed, "0 1")
}
