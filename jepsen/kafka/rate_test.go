package kafka

import (
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"

	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	rateRecords    = flag.Int("records", 0, "TestRate imports this many records; 0 skips it")
	ratePayload    = flag.Int("payload", 128, "the size of their values")
	ratePartitions = flag.Int("partitions", 6, "the partitions of their topic")
)

// TestRate times an import, and the Go client that publishes the same messages from memory. Each gets a new cluster.
func TestRate(t *testing.T) {
	if *rateRecords == 0 {
		t.Skip("pass -records")
	}
	broker := startBroker(t, []string{"-Xmx1g"})
	producing := rig{broker: broker}.in(t)
	producing.createTopic("rate", *ratePartitions, nil)
	sample := producing.load()

	measure := func(name string, run func(r *rig) (cpu time.Duration)) (took time.Duration) {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, broker)
			r.subtree = producing.subtree
			began := time.Now()
			cpu := run(&r)
			took = time.Since(began)
			t.Logf("%.2f s, %.0f messages/s, %.2f s of the client's CPU",
				took.Seconds(), float64(*rateRecords)/took.Seconds(), cpu.Seconds())
		})
		return took
	}

	imported := measure("import", func(r *rig) time.Duration {
		p := r.start("rate", "--json")
		peak := make(chan string)
		go func() { peak <- peakMemory(p.Process.Pid) }()
		err := p.Wait()
		r.Log("the import's peak memory:", <-peak)
		if err != nil {
			r.Fatalf("%v: %s", err, p.output)
		}

		var result struct{ Stored int }
		must.OK(r, json.Unmarshal(p.stdout.Bytes(), &result))
		must.Equal(r, result.Stored, *rateRecords)
		return p.ProcessState.UserTime() + p.ProcessState.SystemTime()
	})
	same := measure("client", func(r *rig) time.Duration { return r.publish(sample) })
	for i := range sample {
		sample[i].Headers = nil
	}
	bare := measure("client without headers", func(r *rig) time.Duration { return r.publish(sample) })
	t.Logf("the import has %.2f times the client's rate, and %.2f times its rate without the added headers",
		same.Seconds()/imported.Seconds(), bare.Seconds()/imported.Seconds())
}

// load fills the Kafka topic with random text for 10,000 keys. It returns the messages of the first records.
func (r *rig) load() (sample []client.Message) {
	const round = 100_000
	producer := r.connect(kgo.MaxBufferedRecords(round))
	for done := 0; done < *rateRecords; done += round {
		records := make([]*kgo.Record, min(round, *rateRecords-done))
		for i := range records {
			var value []byte
			for len(value) < *ratePayload {
				value = append(value, rand.Text()...)
			}
			r.clock = r.clock.Add(time.Millisecond)
			records[i] = &kgo.Record{
				Topic: "rate", Timestamp: r.clock, Key: fmt.Append(nil, "key-", i%10_000), Value: value[:*ratePayload],
			}
		}
		must.OK(r, r.produce(producer, records))

		for _, record := range records[:min(len(records), round-len(sample))] {
			sample = append(sample, r.messageOf(record))
		}
	}
	return sample
}

// publish repeats a sample until the cluster has as many messages as after the import. It returns its CPU time.
func (r *rig) publish(sample []client.Message) time.Duration {
	before := cpuTime()
	publisher, err := r.dial().Publisher(client.PublisherOptions{})
	must.OK(r, err)

	stored := 0
	count := func(_ client.Ack, err error) {
		if err == nil {
			stored++
		}
	}
	for i := range *rateRecords {
		if err := publisher.PublishFunc(r.Context(), sample[i%len(sample)], count); err != nil {
			r.Fatal(err)
		}
	}
	must.OK(r, publisher.Close(r.Context()))
	must.Equal(r, stored, *rateRecords)
	return cpuTime() - before
}

// peakMemory waits for the end of a process, and returns the most memory that it had, or "" without Linux. The figure
// of getrusage would include the memory of this process, from which it was forked.
func peakMemory(pid int) (peak string) {
	for {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		_, rest, found := strings.Cut(string(status), "VmHWM:")
		if !found {
			return strings.TrimSpace(peak)
		}
		peak, _, _ = strings.Cut(rest, "\n")
		time.Sleep(20 * time.Millisecond)
	}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	must.Do(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
