// Package kafka tests chorale import --kafka with a real broker, and real nodes with TLS and a token.
// Run it with make suite NAME=kafka.
package kafka

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/kafkabroker"
	"chorale/jepsen/procs/procstest"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

var binary = flag.String("chorale", "", "the binary to test; without it, the tests are skipped")

// patience limits each wait. It only ends a test that hangs.
const patience = 3 * time.Minute

// startBroker starts a broker that deletes nothing by itself, and compacts soon.
func startBroker(t *testing.T, jvmFlags []string) *kafkabroker.Broker {
	if *binary == "" {
		t.Skip("run make suite NAME=kafka")
	}
	broker, err := kafkabroker.New(t.TempDir(),
		"log.retention.ms=-1", "log.cleaner.backoff.ms=300", "log.cleaner.dedupe.buffer.size=8388608",
		fmt.Sprint("initial.broker.registration.timeout.ms=", patience.Milliseconds()))
	must.OK(t, err)
	broker.Flags = jvmFlags

	t.Cleanup(func() {
		broker.Kill()
		if log, _ := os.ReadFile(broker.LogFile); t.Failed() {
			t.Logf("the end of the broker's log:\n%s", log[max(0, len(log)-4000):])
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	must.OK(t, broker.Start(ctx))
	return broker
}

// rig has a broker and a cluster. It imports Kafka topics to the subtree with the name of the test.
type rig struct {
	*testing.T
	broker  *kafkabroker.Broker
	cluster *procs.Cluster
	token   string

	subtree string
	written []*kgo.Record // what the import must store, in the order of each partition
	clock   time.Time     // of the last record
}

func newRig(t *testing.T, broker *kafkabroker.Broker) rig {
	cluster := procstest.Start(t, procstest.Options{Binary: *binary, Secure: true})
	_, token, err := cluster.CreateToken(t.Context(), "copy/**", "imports/**")
	must.OK(t, err)
	return rig{broker: broker, cluster: cluster, token: token}.in(t)
}

// in returns a rig for a subtest.
func (r rig) in(t *testing.T) rig {
	r.T, r.subtree, r.clock = t, "copy/"+t.Name(), time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	return r
}

func (r *rig) until(what string, try func() error) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	if err := wait.Retry(ctx, 200*time.Millisecond, try); err != nil {
		r.Fatalf("waited in vain until %s: %v", what, err)
	}
}

func (r *rig) connect(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(r.broker.Address), kgo.DisableClientMetrics(),
		kgo.MetadataMinAge(50*time.Millisecond), kgo.UnknownTopicRetries(-1),
		kgo.RetryBackoffFn(func(int) time.Duration { return 200 * time.Millisecond }))...)
	must.OK(r, err)
	r.Cleanup(c.Close)
	return c
}

func (r *rig) createTopic(name string, partitions int, configs map[string]*string) {
	admin := kadm.NewClient(r.connect())
	r.until("the topic is created", func() error {
		_, err := admin.CreateTopic(r.Context(), int32(partitions), 1, configs, name)
		if errors.Is(err, kerr.TopicAlreadyExists) { // an earlier attempt has succeeded
			return nil
		}
		return err
	})
	r.awaitPartitions(name, partitions)
}

func (r *rig) awaitPartitions(name string, partitions int) {
	admin := kadm.NewClient(r.connect())
	r.until("the partitions have leaders", func() error {
		ends, err := admin.ListEndOffsets(r.Context(), name)
		if len(ends[name]) < partitions {
			return errors.Join(err, errors.New("some are missing"))
		}
		return errors.Join(err, ends.Error())
	})
}

// keys maps the keys that records use, besides numbered ones and null, to their levels.
var keys = [][2]string{{"eu/7", "eu%2F7"}, {"*", "%2A"}, {"\x00\xff", "%00%FF"}, {"", "%empty"}, {"Zoë", "Zoë"}}

// records returns n records with ascending times, and with all kinds of keys, values and headers.
func (r *rig) records(topic string, n int) (records []*kgo.Record) {
	for i := range n {
		r.clock = r.clock.Add(time.Millisecond)
		record := &kgo.Record{
			Topic: topic, Timestamp: r.clock, Key: fmt.Append(nil, "key-", i%50), Value: fmt.Append(nil, "\xff\x00", r.clock),
		}
		switch kind := i % 50; {
		case kind < len(keys):
			record.Key = []byte(keys[kind][0])
		case kind == 10:
			record.Value = nil
		case kind == 11:
			record.Value = []byte{}
		case kind == 12:
			record.Headers = []kgo.RecordHeader{{Key: "a", Value: []byte("\xfe")}, {Key: "a"}, {Key: "b", Value: []byte{}}}
		}
		records = append(records, record)
	}
	return records
}

// write produces records that the import must store.
func (r *rig) write(producer *kgo.Client, records []*kgo.Record) {
	r.Helper()
	must.OK(r, r.produce(producer, records))
	r.written = append(r.written, records...)
}

func (r *rig) produce(producer *kgo.Client, records []*kgo.Record) error {
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	return producer.ProduceSync(ctx, records...).FirstErr()
}

// messageOf returns what the guide promises for a record.
func (r *rig) messageOf(record *kgo.Record) client.Message {
	level := string(record.Key)
	for _, k := range keys {
		if string(record.Key) == k[0] {
			level = k[1]
		}
	}
	if record.Key == nil {
		level = "%null"
	}

	m := client.Message{Topic: r.subtree + "/" + record.Topic + "/" + level, Payload: record.Value}
	add := func(key, value string) { m.Headers = append(m.Headers, client.Header{Key: key, Value: []byte(value)}) }
	for _, h := range record.Headers {
		add(h.Key, string(h.Value))
	}
	add("chorale-kafka-source", fmt.Sprintf("%s/%d/%d", record.Topic, record.Partition, record.Offset))
	if record.Key != nil {
		add("chorale-kafka-key", string(record.Key))
	}
	if record.Value == nil {
		add("chorale-kafka-tombstone", "true")
	}
	if record.Headers != nil {
		add("chorale-kafka-null-headers", "1")
	}
	add("chorale-original-time", record.Timestamp.UTC().Format(time.RFC3339Nano))
	return m
}

func (r *rig) dial() *client.Client {
	c, err := procs.Dial(r.cluster.Nodes...)
	must.OK(r, err)
	r.Cleanup(func() { c.Close() })
	return c
}

// stored returns the imported messages as text.
func (r *rig) stored() (all []string) {
	o := client.SubscribeOptions{Filters: []string{r.subtree + "/**"}, Until: client.AtTip()}
	sub, err := r.dial().Subscribe(r.Context(), o)
	must.OK(r, err)
	defer sub.Close()
	for d, err := range sub.Messages(r.Context()) {
		must.OK(r, err)
		all = append(all, describe(client.Message{Topic: d.Topic, Headers: d.Headers, Payload: d.Payload}))
	}
	return all
}

func describe(m client.Message) string { return fmt.Sprintf("%s %q %q", m.Topic, m.Headers, m.Payload) }

// compare checks that each written record is stored once and unchanged, in the order of its partition. The first
// ordered records were in Kafka when an import began, so they must also have the order of their times.
func (r *rig) compare(ordered int) {
	r.Helper()
	got := r.stored()
	places := map[string]int{}
	for i, text := range got {
		places[text] = i
	}

	after := map[string]int{} // by partition
	for i, record := range r.written {
		want, partition := describe(r.messageOf(record)), fmt.Sprint(record.Topic, "/", record.Partition)
		switch place, found := places[want]; {
		case !found:
			r.Fatalf("missing among %d messages: %s", len(got), want)
		case place < after[partition] || i < ordered && place != i:
			r.Fatalf("record %d is message %d: %s", i, place, want)
		default:
			after[partition] = place + 1
		}
	}
	must.Equal(r, len(got), len(r.written))
}

// process is a run of the import.
type process struct {
	*exec.Cmd
	stdout bytes.Buffer

	mu     sync.Mutex
	output []byte // of stderr
}

func (p *process) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.output = append(p.output, text...)
	return len(text), nil
}

// says returns an error unless the output so far matches a pattern.
func (p *process) says(pattern string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !regexp.MustCompile("(?s)" + pattern).Match(p.output) {
		return fmt.Errorf("the import says %q, want %q", p.output, pattern)
	}
	return nil
}

func (p *process) forgetOutput() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.output = nil
}

func (p *process) kill() {
	_ = p.Process.Kill() // it may have exited
	_ = p.Wait()
}

func (r *rig) start(args ...string) *process {
	var addresses []string
	for _, n := range r.cluster.Nodes {
		addresses = append(addresses, n.API)
	}
	args = append([]string{
		"import", "--kafka", r.broker.Address, "--topic", r.subtree + "/{topic}/{key}", "--timeout", patience.String(),
	}, args...)

	p := &process{Cmd: r.cluster.Command(r.Context(), r.cluster.Nodes[0], r.token, args...)}
	p.Args = append(p.Args, "--addr", strings.Join(addresses, ","))
	p.Stdout, p.Stderr = &p.stdout, p
	must.OK(r, p.Start())
	r.Cleanup(p.kill)
	return p
}

// imports runs an import to its end, and checks its exit code and its output.
func (r *rig) imports(code int, pattern string, args ...string) *process {
	r.Helper()
	p := r.start(args...)
	_ = p.Wait()
	if got := p.ProcessState.ExitCode(); got != code {
		r.Fatalf("exit code %d: %s", got, p.output)
	}
	must.OK(r, p.says(pattern))
	return p
}
