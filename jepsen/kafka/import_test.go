package kafka

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/kafkabroker"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// untroubled matches the output of an import that prints only its summary, after any waits on a busy machine.
const untroubled = `^([^\n]*(?i:wait|continu|connect)[^\n]*\n)*[\d,]+ messages stored[^\n]*\n(Messages get[^\n]*\n)?$`

func TestImport(t *testing.T) {
	shared := newRig(t, startBroker(t, kafkabroker.QuickStart))
	run := func(name string, test func(*rig)) {
		t.Run(name, func(t *testing.T) { test(new(shared.in(t))) })
	}

	run("partitions", testPartitions)
	run("transactions", testTransactions)
	run("compaction", testCompaction)
	run("deletions", testDeletions)
	run("kills", testKills)
}

// testPartitions merges two topics. Partitions are added to one of them, so most keys move.
func testPartitions(r *rig) {
	r.createTopic("orders", 3, nil)
	r.createTopic("refunds", 2, nil)
	writeAll := func() {
		for _, codec := range []kgo.CompressionCodec{
			kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression(),
		} {
			records := slices.Concat(r.records("orders", 300), r.records("refunds", 60), r.records("orders", 300))
			records[20].Key = nil
			r.write(r.connect(kgo.ProducerBatchCompression(codec)), records)
		}
	}
	addPartitions := func(total int) {
		added, err := kadm.NewClient(r.connect()).UpdatePartitions(r.Context(), total, "orders")
		must.OK(r, errors.Join(err, added.Error()))
		r.awaitPartitions("orders", total)
	}

	writeAll()
	addPartitions(7)
	writeAll()
	r.imports(0, untroubled, "orders", "refunds")

	addPartitions(11)
	writeAll()
	r.imports(0, "3,300 messages stored", "orders", "refunds")
	r.compare(len(r.written))

	if !slices.ContainsFunc(r.written, func(record *kgo.Record) bool { return record.Partition == 10 }) {
		r.Error("no key has moved to the last partition")
	}
}

func testTransactions(r *rig) {
	r.createTopic("payments", 2, nil)
	producer := r.connect(kgo.TransactionalID("billing-1"), kgo.TransactionTimeout(10*time.Minute))
	r.until("the coordinator is ready", func() error {
		_, _, err := producer.ProducerID(r.Context())
		return err
	})
	begin := func() []*kgo.Record {
		records := r.records("payments", 100)
		must.OK(r, producer.BeginTransaction())
		must.OK(r, r.produce(producer, records))
		return records
	}

	for range 3 {
		r.written = append(r.written, begin()...)
		must.OK(r, producer.EndTransaction(r.Context(), kgo.TryCommit))
		begin()
		must.OK(r, producer.EndTransaction(r.Context(), kgo.TryAbort))
	}
	r.imports(0, untroubled, "payments")
	r.compare(len(r.written))

	// Another producer writes after a transaction that stays open.
	begin()
	r.write(r.connect(), r.records("payments", 100))
	r.until("an import fails because of the transaction", func() error {
		p := r.imports(1, "", "payments", "--timeout=1s") // a busy cluster can exceed that limit, too
		return p.says(`hasn't reached Kafka's end offsets: the open transaction "billing-1" holds back`)
	})

	waiting := r.start("payments")
	r.until("the import says why it waits", func() error { return waiting.says(`waiting for Kafka: .*"billing-1"`) })
	must.OK(r, producer.EndTransaction(r.Context(), kgo.TryAbort))
	must.OK(r, waiting.Wait())
	r.compare(len(r.written))

	// The partitions end with markers. That Kafka deletes them is no loss.
	r.deleteAll("payments")
	r.imports(0, untroubled, "payments")
}

func testCompaction(r *rig) {
	r.createTopic("prices", 1, map[string]*string{
		"cleanup.policy": new("compact"), "min.cleanable.dirty.ratio": new("0"), "segment.ms": new("3600000"),
	})
	producer := r.connect()
	r.write(producer, r.records("prices", 50))
	r.imports(0, untroubled, "prices")

	// Only the last record of each key stays, once a much newer record has begun another segment.
	must.OK(r, r.produce(producer, r.records("prices", 500)))
	r.write(producer, r.records("prices", 50))
	r.clock = r.clock.Add(2 * time.Hour)
	r.write(producer, r.records("prices", 1))

	r.until("Kafka has compacted the topic", func() error {
		consumer := r.connect(kgo.ConsumeTopics("prices"))
		defer consumer.Close()
		if first := consumer.PollFetches(r.Context()).Records(); len(first) == 0 || first[0].Offset != 550 {
			return errors.New("older records are still there")
		}
		return nil
	})
	r.imports(0, untroubled, "prices")
	r.compare(len(r.written))
}

// deleteAll makes Kafka delete the records of a topic, as its retention does.
func (r *rig) deleteAll(topic string) {
	admin := kadm.NewClient(r.connect())
	ends, err := admin.ListEndOffsets(r.Context(), topic)
	must.OK(r, errors.Join(err, ends.Error()))
	deleted, err := admin.DeleteRecords(r.Context(), ends.Offsets())
	must.OK(r, errors.Join(err, deleted.Error()))
}

func testDeletions(r *rig) {
	r.createTopic("logs", 1, nil)
	producer := r.connect()
	lose := func(n int) {
		must.OK(r, r.produce(producer, r.records("logs", n)))
		r.deleteAll("logs")
		r.write(producer, r.records("logs", 100))
	}

	lose(10)
	r.imports(0, "already deleted the first 10 offsets of logs.*100 messages stored", "logs")
	lose(500)
	r.imports(1, "Kafka has deleted the offsets 110 to 609 of partition 0 of logs before they were imported", "logs")
	r.imports(0, "warning: Kafka has deleted the offsets 110 to 609.*100 messages stored", "logs", "--allow-gaps")
	r.compare(len(r.written))

	_, err := kadm.NewClient(r.connect()).DeleteTopic(r.Context(), "logs")
	must.OK(r, err)
	r.createTopic("logs", 1, nil)
	r.until("the import sees the new topic", func() error {
		p := r.start("logs")
		_ = p.Wait()
		return p.says("the Kafka topic logs was created again, or is in another cluster")
	})
}

// testKills follows a topic that gets records all the time, while the import, the broker and the leader are killed.
func testKills(r *rig) {
	const history = 40_000 // more than two batches of the import
	r.createTopic("events", 8, nil)
	producer := r.connect()
	r.write(producer, r.records("events", history))

	producing, stopProducing := context.WithCancel(r.Context())
	defer stopProducing()
	produced := make(chan error, 1)
	go func() {
		var err error
		for err == nil && wait.Sleep(producing, 50*time.Millisecond) {
			records := r.records("events", 20)
			err = r.produce(producer, records)
			r.written = append(r.written, records...)
		}
		produced <- err
	}()

	metrics := must.Get(procs.FreePorts(1))[0]
	var follower *process
	awaitProgress := func() {
		r.Helper()
		before, _ := metric(metrics, "messages_total")
		r.until("the import stores more", func() error {
			// A killed import's last batch can arrive after the next one has read the checkpoint.
			if follower == nil || follower.says("another import has written") == nil {
				follower, before = r.start("events", "--follow", "--metrics-addr", metrics), 0
			}
			if now, err := metric(metrics, "messages_total"); now <= before {
				return errors.Join(err, follower.says("^$"), errors.New("no more messages"))
			}
			return nil
		})
	}

	for range 3 {
		awaitProgress()
		follower.kill()
		follower = nil
	}
	awaitProgress()
	r.until("the import shows its lag", func() error { return follower.says(`lag: [\d,]+ offsets?; complete up to`) })

	follower.forgetOutput() // a busy broker can have made it wait before
	r.broker.Kill()
	r.until("the import misses Kafka", func() error { return follower.says("waiting for Kafka") })
	r.until("its lag grows", func() error {
		if lag, err := metric(metrics, "lag_seconds"); lag < 2 {
			return errors.Join(err, fmt.Errorf("it is %v s", lag))
		}
		return nil
	})
	must.OK(r, r.broker.Start(r.Context()))
	awaitProgress()

	leader, err := r.cluster.Leader(r.Context())
	must.OK(r, err)
	must.OK(r, leader.Kill())
	awaitProgress()
	awaitProgress() // the first batch may have been stored before the kill
	must.OK(r, leader.Start())

	// This is the cut-over of the guide.
	stopProducing()
	must.OK(r, <-produced)
	r.until("the import has no lag", func() error {
		if lag, err := metric(metrics, "lag_offsets"); err != nil || lag > 0 {
			return fmt.Errorf("lag %v: %v", lag, err)
		}
		return nil
	})
	must.OK(r, follower.Process.Signal(syscall.SIGTERM))
	if err := follower.Wait(); err != nil {
		r.Fatalf("the import has ended with %v: %s", err, follower.output)
	}
	r.until("the last import succeeds", func() error { return r.start("events").Wait() })
	r.compare(history)
}

// metric returns a metric of the import.
func metric(address, name string) (value float64, err error) {
	response, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()

	text, _ := io.ReadAll(response.Body)
	_, line, _ := strings.Cut(string(text), "\nchorale_import_"+name+" ")
	_, err = fmt.Sscan(line, &value)
	return value, err
}
