package load

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"

	"github.com/parquet-go/parquet-go"
	"github.com/prometheus/procfs"
)

// This file compares chorale import and chorale publish with the Go client. Use make bench NAME=import.

var fileMessages = flag.Int("messages", 100_000, "for BenchmarkImport: the messages of the smaller files")

// transfer is a record of a file. Its topic is bank/ACCOUNT, and its payload is its JSON, with about 100 bytes.
type transfer struct {
	Account string `parquet:"account"`
	Amount  string `parquet:"amount"`
	Note    string `parquet:"note"`
}

type fileMessage struct {
	Topic   string `parquet:"topic"`
	Payload string `parquet:"payload"`
}

func transfers(count int) iter.Seq2[transfer, fileMessage] {
	return func(yield func(transfer, fileMessage) bool) {
		for i := range count {
			t := transfer{fmt.Sprint(i % 1000), fmt.Sprint(i % 97), fmt.Sprintf("%060d", i)}
			payload := fmt.Sprintf(`{"account":%q,"amount":%q,"note":%q}`, t.Account, t.Amount, t.Note)
			if !yield(t, fileMessage{"bank/" + t.Account, payload}) {
				return
			}
		}
	}
}

// writeTransfers writes the same messages in each format, and returns them for the Go client.
func writeTransfers(b *testing.B, dir string, count int) (messages []client.Message) {
	var flushes []func() error
	create := func(name string) io.Writer {
		f := must.Get(os.Create(filepath.Join(dir, name)))
		w := bufio.NewWriter(f)
		flushes = append(flushes, w.Flush, f.Close)
		return w
	}
	lines, recordLines, table := create("messages.jsonl"), create("records.jsonl"), create("records.csv")
	rows := parquet.NewGenericWriter[fileMessage](create("messages.parquet"), parquet.Compression(&parquet.Snappy))
	recordRows := parquet.NewGenericWriter[transfer](create("records.parquet"), parquet.Compression(&parquet.Snappy))

	fmt.Fprintln(table, "account,amount,note")
	for t, m := range transfers(count) {
		messages = append(messages, client.Message{Topic: m.Topic, Payload: []byte(m.Payload)})
		fmt.Fprintf(lines, `{"topic":%q,"payload":%q}`+"\n", m.Topic, m.Payload)
		fmt.Fprintln(recordLines, m.Payload)
		fmt.Fprintf(table, "%s,%s,%s\n", t.Account, t.Amount, t.Note)
		must.Get(rows.Write([]fileMessage{m}))
		must.Get(recordRows.Write([]transfer{t}))
	}
	for _, flush := range append([]func() error{rows.Close, recordRows.Close}, flushes...) {
		must.OK(b, flush())
	}
	return messages
}

// BenchmarkImport stores the same messages with the Go client and with the commands, in turn, on three nodes with TLS
// and a token. The Go client has its messages in memory. The time of a command includes its start and its checks.
func BenchmarkImport(b *testing.B) {
	for _, count := range []int{*fileMessages, 10 * *fileMessages} {
		b.Run(fmt.Sprint(count), func(b *testing.B) { compareImports(b, count) })
	}
}

func compareImports(b *testing.B, count int) {
	ctx, dir := b.Context(), b.TempDir()
	messages := writeTransfers(b, dir, count)
	cluster := startCluster(b, true)
	t := newTenant(b, cluster, "")
	leader := must.Get(cluster.Leader(ctx))
	_, token, err := cluster.CreateToken(ctx, "**")
	must.OK(b, err)

	p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
	defer p.Close(ctx)
	mark := func() uint64 { return must.Get(p.Publish(ctx, client.Message{Topic: "mark"}).Wait(ctx)).Seq }

	results := samples{}
	for b.Loop() {
		t.settle(b)
		begun, cpu := time.Now(), ownCPUSeconds()
		for _, m := range messages {
			must.OK(b, p.PublishFunc(ctx, m, func(client.Ack, error) {})) // Flush returns the error
		}
		must.OK(b, p.Flush(ctx))
		clientTook := time.Since(begun)
		results.add("client:messages/s", float64(count)/clientTook.Seconds())
		results.add("client:CPU-µs/message", (ownCPUSeconds()-cpu)*1e6/float64(count))

		for _, name := range []string{
			"publish", "messages.jsonl", "messages.parquet", "records.jsonl", "records.csv", "records.parquet",
		} {
			before := mark()
			args := []string{"import", filepath.Join(dir, name), "--name", fmt.Sprint(before)}
			if strings.HasPrefix(name, "records") {
				args = append(args, "--topic", "bank/{account}")
			} else if name == "publish" {
				args = []string{"publish"}
			}

			t.settle(b)
			cmd := cluster.Command(ctx, leader, token, args...)
			took, peakBytes := runWithInput(b, cmd, filepath.Join(dir, "messages.jsonl"))
			if stored := int(mark() - before - 1); stored != count {
				b.Fatalf("%s has stored %d of %d messages", name, stored, count)
			}

			used := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
			results.add(name+":rate/client", clientTook.Seconds()/took.Seconds())
			results.add(name+":CPU-µs/message", used.Seconds()*1e6/float64(count))
			results.add(name+":MiB", float64(peakBytes)/(1<<20))
		}
	}
	results.report(b)
}

func ownCPUSeconds() float64 { return must.Get(must.Get(procfs.Self()).Stat()).CPUTime() }

// runWithInput runs a command with a file as stdin. It polls the command's memory, because the kernel's figure for a
// finished child includes the memory of its parent.
func runWithInput(b *testing.B, cmd *exec.Cmd, path string) (took time.Duration, peakBytes uint64) {
	in := must.Get(os.Open(path))
	defer in.Close()
	var stderr strings.Builder
	cmd.Stdin, cmd.Stderr = in, &stderr

	begun := time.Now()
	must.OK(b, cmd.Start())
	process := must.Get(procfs.NewProc(cmd.Process.Pid))
	done := make(chan error)
	go func() { done <- cmd.Wait() }()
	for {
		select {
		case err := <-done:
			if err != nil {
				b.Fatalf("%v: %s", err, &stderr)
			}
			return time.Since(begun), peakBytes
		case <-time.After(20 * time.Millisecond):
			status, _ := process.NewStatus() // it fails if the command has just ended
			peakBytes = max(peakBytes, status.VmHWM)
		}
	}
}
