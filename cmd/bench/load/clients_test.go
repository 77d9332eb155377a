package load

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"chorale/client"
	"chorale/client/java/javatest"
	"chorale/client/typescript"
	"chorale/cmd/bench/live"
	"chorale/internal/installed"
	"chorale/internal/must"
)

var (
	onlyTask = flag.String("task", "", "for BenchmarkClients: run only this task")
	warmUp   = flag.Int("warm-up", 3, "for BenchmarkClients: how many rounds run before those that count")
)

// The programs in testdata have the same constants.
const (
	clientTopics   = 100
	clientPayloads = 251 // message i has payload i % clientPayloads
	orderEvents    = 5
)

const (
	recoveredMessages = 20_000
	loadedOrders      = 200
)

// A clientTask is work that each program in testdata can do. All payloads have 128 bytes.
type clientTask struct {
	name  string
	count int // of messages or loads
}

var clientTasks = []clientTask{
	{"publish", 400},                       // waits for each message
	{"publish-batches", 10_000},            // waits after every 500 messages
	{"publish-headers", 10_000},            // the same with two headers
	{"recover-text", recoveredMessages},    // compares each topic and payload
	{"recover-binary", recoveredMessages},  // the same with payloads that aren't text
	{"recover-headers", recoveredMessages}, // the same with two headers, of which it compares one
	{"load", loadedOrders},                 // loads one order at a time, and compares each payload
	{"group", recoveredMessages},           // a new group with four slots counts the messages
	{"group-outputs", recoveredMessages},   // the same with one output for each message
}

// BenchmarkClients compares the clients for Python, TypeScript and Java, with TLS and a token. Each is one process for
// the whole run, and they take turns at each task. Node.js and Java compile code while it runs, so the first rounds
// don't count. The very first one is reported separately, because it is what a short program gets.
func BenchmarkClients(b *testing.B) {
	tasks := slices.DeleteFunc(slices.Clone(clientTasks), func(task clientTask) bool {
		return *onlyTask != "" && task.name != *onlyTask
	})
	if len(tasks) == 0 {
		b.Fatalf("unknown task %q. Run without -task to see all", *onlyTask)
	}

	cluster := startCluster(b, true, "--tip-size", "8MiB", "--segment-size", "4MiB")
	t := newTenant(b, cluster, "")
	t.fillForClients(b)

	leader := must.Get(cluster.Leader(b.Context()))
	_, token, err := cluster.CreateToken(b.Context(), "**")
	must.OK(b, err)
	b.Setenv("CHORALE_TOKEN", token)
	b.Setenv("CHORALE_TLS_CA", cluster.Certs.Files(leader.Name).CA)
	programs := startClientPrograms(b, leader.HTTP)

	order := slices.Clone(programs)
	round := func() {
		for _, task := range tasks {
			t.takeTurns(b, task, order)
		}
		order = append(order[1:], order[0]) // so that none is always the first
	}
	for range *warmUp {
		round()
	}
	for b.Loop() {
		round()
	}
	printClientRates(tasks, programs)
}

// fillForClients publishes the messages that the programs read, and pushes them out of the tip.
func (t tenant) fillForClients(b *testing.B) {
	p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
	publish := func(root string, topic int, payload []byte, headers ...client.Header) {
		m := client.Message{Topic: fmt.Sprintf("%s/%d", root, topic), Payload: payload, Headers: headers}
		must.OK(b, p.PublishFunc(b.Context(), m, func(client.Ack, error) {})) // Close returns the error
	}
	text := func(i int) []byte { return fmt.Appendf(nil, "%0128d", i%clientPayloads) }

	for i := range recoveredMessages {
		publish("text", i%clientTopics, text(i))
		publish("binary", i%clientTopics, bytes.Repeat([]byte{0xff, byte(i % clientPayloads)}, 64))
		publish("headers", i%clientTopics, text(i),
			client.Header{Key: "type", Value: []byte("paid")}, client.Header{Key: "id", Value: fmt.Append(nil, i)})
	}
	for i := range loadedOrders * orderEvents {
		publish("orders", i/orderEvents, text(i))
	}
	for range 24 << 10 { // three times the size of the tip
		publish("filler", 0, make([]byte, 1<<10))
	}
	must.OK(b, p.Close(b.Context()))
	t.settle(b)
}

// takeTurns lets each program do a task once. While they only read, another client publishes.
func (t tenant) takeTurns(b *testing.B, task clientTask, programs []*clientProgram) {
	ctx := b.Context()
	p := must.Get(t.conn.Publisher(client.PublisherOptions{}))
	defer func() { must.OK(b, p.Close(ctx)) }()

	if strings.HasPrefix(task.name, "publish") || task.name == "group-outputs" {
		mark := func() uint64 { return must.Get(p.Publish(ctx, client.Message{Topic: "mark"}).Wait(ctx)).Seq }
		for _, program := range programs {
			before := mark()
			program.run(b, task)
			if stored := int(mark() - before - 1); stored != task.count {
				b.Fatalf("%s has stored %d of %d messages", program.language, stored, task.count)
			}
		}
		return
	}

	publish := func(topic string, payload []byte) error {
		return p.PublishFunc(ctx, client.Message{Topic: topic, Payload: payload}, func(client.Ack, error) {})
	}
	must.OK(b, live.During("live", publish, func() error {
		for _, program := range programs {
			program.run(b, task)
		}
		return nil
	}))
}

// A clientProgram is a process that reads a task and a count from each line of its input. It prints "ready" at its
// start and after each task, and exits if it gets a wrong message.
type clientProgram struct {
	language string
	input    io.Writer
	output   *bufio.Scanner
	rates    samples // per second, by task
}

// startClientPrograms builds the clients, and starts their programs with default settings. Python's is the first.
func startClientPrograms(b *testing.B, address string) []*clientProgram {
	installed.Python(b)
	b.Setenv("PYTHONPATH", "../../../client/python")

	project := typescript.NewProject(b, "testdata/clients.mjs")

	javatest.Require(b)
	javaArgs := must.Get(javatest.Compile("../../../client/java", "testdata/Clients.java", b.TempDir()))
	javaArgs = slices.DeleteFunc(javaArgs, func(arg string) bool { return strings.HasPrefix(arg, "-XX:") })

	return []*clientProgram{
		startClientProgram(b, "Python", "python3", "-B", "testdata/clients.py", address),
		startClientProgram(b, "TypeScript", "node", filepath.Join(project, "clients.mjs"), address),
		startClientProgram(b, "Java", "java", append(javaArgs, "Clients", address)...),
	}
}

func startClientProgram(b *testing.B, language, program string, args ...string) *clientProgram {
	cmd := exec.CommandContext(b.Context(), program, args...)
	cmd.Stderr = os.Stderr
	p := &clientProgram{
		language: language,
		input:    must.Get(cmd.StdinPipe()),
		output:   bufio.NewScanner(must.Get(cmd.StdoutPipe())),
		rates:    samples{},
	}
	must.OK(b, cmd.Start())
	b.Cleanup(func() { _ = cmd.Wait() }) // the end of the benchmark kills it

	p.awaitReady(b)
	return p
}

func (p *clientProgram) awaitReady(b *testing.B) {
	if !p.output.Scan() || p.output.Text() != "ready" {
		b.Fatalf("the program in %s has failed: see its output above. %s", p.language, p.output.Text())
	}
}

func (p *clientProgram) run(b *testing.B, task clientTask) {
	start := time.Now()
	must.Get(fmt.Fprintln(p.input, task.name, task.count))
	p.awaitReady(b)
	p.rates.add(task.name, float64(task.count)/time.Since(start).Seconds())
}

// printClientRates prints the medians of the rates, and of each round's ratio to the first program.
func printClientRates(tasks []clientTask, programs []*clientProgram) {
	median := func(v []float64) float64 { return slices.Sorted(slices.Values(v))[len(v)/2] }

	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "task\tclient\tper second\tratio to Python\tlowest\thighest\twithout warm-up")
	for _, task := range tasks {
		for _, p := range programs {
			rates := p.rates[task.name]
			var ratios []float64
			for round, rate := range rates {
				ratios = append(ratios, rate/programs[0].rates[task.name][round])
			}

			warm := ratios[*warmUp:]
			fmt.Fprintf(w, "%s\t%s\t%.0f\t%.2f\t%.2f\t%.2f\t%.2f\n", task.name, p.language,
				median(rates[*warmUp:]), median(warm), slices.Min(warm), slices.Max(warm), ratios[0])
		}
	}
	w.Flush()
}
