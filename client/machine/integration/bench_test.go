package integration

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/machine"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

var (
	binaryFlag   = flag.String("chorale", "", "the binary for BenchmarkRestart, which is skipped without it")
	messagesFlag = flag.Int("messages", 10_000_000, "how many inputs the service has behind it")
	stateFlag    = flag.Int("state", 100, "the size of its state in MB")
	tailFlag     = flag.Int("tail", 500_000, "how many of the inputs come after the snapshot")
)

const (
	recordBytes = 128 // of an input, and of an entry in the state with its key
	benchTopics = 10_000
	forever     = 1000 * time.Hour
)

// table is a map of random records. An input replaces one of them.
type table struct {
	records map[uint64][recordBytes - 8]byte
	inputs  uint64
}

func newTable() *table { return &table{records: map[uint64][recordBytes - 8]byte{}} }

func (t *table) put(record []byte) {
	t.records[binary.LittleEndian.Uint64(record)] = [recordBytes - 8]byte(record[8:])
}

// Apply publishes an output for each hundredth input.
func (t *table) Apply(e *machine.Event) {
	t.put(e.Payload)
	t.inputs++
	if t.inputs%100 == 0 {
		e.Publish(client.Message{Topic: "bench/out", Payload: e.Payload})
	}
}

// Save relies on the keys being 0 to len-1.
func (t *table) Save(w io.Writer) error {
	b := binary.LittleEndian.AppendUint64(make([]byte, 0, recordBytes), t.inputs)
	_, err := w.Write(binary.LittleEndian.AppendUint64(b, uint64(len(t.records))))
	for key := uint64(0); key < uint64(len(t.records)) && err == nil; key++ {
		value := t.records[key]
		_, err = w.Write(append(binary.LittleEndian.AppendUint64(b[:0], key), value[:]...))
	}
	return err
}

func (t *table) Load(r io.Reader) error {
	b := make([]byte, recordBytes)
	if _, err := io.ReadFull(r, b[:16]); err != nil {
		return err
	}
	count := binary.LittleEndian.Uint64(b[8:])
	t.inputs, t.records = binary.LittleEndian.Uint64(b), make(map[uint64][recordBytes - 8]byte, count)
	for range count {
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		t.put(b)
	}
	return nil
}

// BenchmarkRestart measures the time from a new client to a live service, with three nodes as processes. The state and
// the inputs are incompressible. By default, the tail is as long as it is on average with the default options.
func BenchmarkRestart(b *testing.B) {
	if *binaryFlag == "" {
		b.Skip("run it with make bench NAME=restart")
	}
	keys := *stateFlag * 1e6 / recordBytes
	if keys < 1 || *tailFlag < 0 || *messagesFlag-*tailFlag < keys {
		b.Fatalf("a state of %d MB needs %d messages before the tail", *stateFlag, keys)
	}
	cluster := procstest.Start(b, procstest.Options{Binary: *binaryFlag})
	c, err := procs.Dial(cluster.Nodes...)
	must(b, err)
	defer c.Close()
	o := machine.Options{
		Name: "bench/service", Filters: []string{"bench/in/**"}, Logger: slog.New(slog.DiscardHandler),
		SnapshotEvery: forever, SnapshotRefresh: forever, SnapshotInputs: *messagesFlag + 1,
	}
	head := *messagesFlag - *tailFlag
	fill(b, c, 0, head, keys)
	begin := time.Now()
	first, stop := runTable(b, c, o)
	must(b, first.Read(b.Context(), 0, func(*table, uint64) {}))
	withoutSnapshot := time.Since(begin)
	await := func(until func(machine.Status) bool) {
		done := func() bool { return until(first.Status()) || b.Failed() }
		wait.Until(b.Context(), 10*time.Millisecond, done)
	}
	await(func(s machine.Status) bool { return s.SnapshotSeq > 0 })
	end := fill(b, c, head, *messagesFlag, keys)
	await(func(s machine.Status) bool { return s.CommittedSeq >= end })
	stop()

	var slowest time.Duration
	for b.Loop() {
		begin := time.Now()
		fresh, err := procs.Dial(cluster.Nodes...)
		must(b, err)
		service, stop := runTable(b, fresh, o)
		var inputs, records int
		must(b, service.Read(b.Context(), 0, func(t *table, _ uint64) { inputs, records = int(t.inputs), len(t.records) }))
		slowest = max(slowest, time.Since(begin))
		b.StopTimer()
		if s := service.Status(); inputs != *messagesFlag || records != keys || s.LoadedSeq == 0 {
			b.Fatalf("the state has %d inputs and %d records: %+v", inputs, records, s)
		}
		stop()
		fresh.Close()
		b.StartTimer()
	}
	b.ReportMetric(b.Elapsed().Seconds()/float64(b.N), "s-until-live")
	b.ReportMetric(slowest.Seconds(), "s-slowest")
	b.ReportMetric(withoutSnapshot.Seconds(), "s-without-snapshot")
}

// fill publishes the inputs with the numbers from "from" to "to"-1, and returns the last seq. The first inputs create
// the keys, and the others replace random ones.
func fill(b *testing.B, c *client.Client, from, to, keys int) (last uint64) {
	p, err := c.Publisher(client.PublisherOptions{})
	must(b, err)
	done := func(ack client.Ack, err error) {
		if last = ack.Seq; err != nil {
			b.Error(err)
		}
	}
	random, payload := rand.NewChaCha8([32]byte{byte(min(from, 1))}), make([]byte, recordBytes)
	for i := from; i < to && !b.Failed(); i++ {
		key := uint64(i)
		if i >= keys {
			key = random.Uint64() % uint64(keys)
		}
		random.Read(payload)
		binary.LittleEndian.PutUint64(payload, key)
		m := client.Message{Topic: fmt.Sprint("bench/in/", key%benchTopics), Payload: payload}
		must(b, p.PublishFunc(b.Context(), m, done))
	}
	must(b, p.Close(b.Context()))
	return last
}

func runTable(b *testing.B, c *client.Client, o machine.Options) (_ *machine.Service[*table], stop func()) {
	service, err := machine.New(c, newTable, o)
	must(b, err)
	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := service.Run(ctx); err != nil {
			b.Error(err)
		}
	})
	return service, func() {
		cancel()
		running.Wait()
	}
}
