package kafka

import (
	"crypto/rand"
	"encoding/binary"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TestDownloadsEachBatchOnce has batches that exceed the memory of their partition, even while they are compressed.
func TestDownloadsEachBatchOnce(t *testing.T) {
	const partitions, batches, records, bufferBytes = 4, 3, 50, 8000
	r := newRig(t, 5*partitions)
	r.kafka = r.producer(kgo.ManualFlushing())
	for batch := range batches {
		for i := range partitions * records {
			record := at(int32(i%partitions), int64(batch*1000+i))[0]
			record.Value = []byte(rand.Text() + rand.Text() + rand.Text())
			r.kafka.Produce(t.Context(), record, nil)
		}
		must.OK(t, r.kafka.Flush(t.Context()))
	}

	var fetches atomic.Int64
	r.brokers.ControlKey(kmsg.Fetch.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		fetches.Add(1)
		return nil, nil, false
	})
	reader := r.readerOf(bufferBytes)
	var taken int
	var spilled bool
	must.OK(t, reader.merge(t.Context(), func(_ *partition, got *record) error {
		must.Equal(t, int(got.time), taken/(partitions*records)*1000+taken%(partitions*records))
		taken++

		held := 0
		for _, p := range reader.partitions {
			held += p.bytes
			if p.download != nil {
				held += len(p.download.response.RecordBatches)
				spilled = spilled || p.download.file != nil
			}
		}
		if held > 2*bufferBytes {
			t.Fatalf("the partitions hold %d bytes", held)
		}
		return nil
	}))
	must.Equal(t, taken, partitions*batches*records)
	must.Equal(t, fetches.Load(), partitions*batches)
	must.Equal(t, spilled, true)
}

// TestKeptDownloadWithTransactions decodes one download many times. Each time, its list of aborted transactions also
// has those before the offset, and they must not hide the later records of the same producer.
func TestKeptDownloadWithTransactions(t *testing.T) {
	r := newRig(t, 1)
	producer := r.producer(kgo.TransactionalID("a"))
	for i, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} {
		must.OK(t, producer.BeginTransaction())
		must.OK(t, producer.ProduceSync(t.Context(), at(0, int64(10*i), int64(10*i+1))...).FirstErr())
		must.OK(t, producer.EndTransaction(t.Context(), end))
	}

	reader := r.readerOf(defaultBufferBytes)
	p := reader.partitions[0]
	must.OK(t, newFetcher(reader).fetch(t.Context(), p))
	var got []int64
	for p.download != nil {
		for _, record := range must.Get(p.decode(1)) {
			got = append(got, record.time)
		}
	}
	must.Equal(t, got, []int64{10, 11, 30, 31})
}

// TestAvoidsPartsOfBatches imitates Kafka, which fills a response with the beginning of the next batch.
func TestAvoidsPartsOfBatches(t *testing.T) {
	r := newRig(t, 1)
	r.produce(at(0, 1)...)
	reader := r.readerOf(defaultBufferBytes)
	p := reader.partitions[0]
	response := must.Get(p.fetch(t.Context(), r.kafka, 1))
	response.RecordBatches = binary.BigEndian.AppendUint32(append(response.RecordBatches, make([]byte, 8)...), 2<<20)

	var asked atomic.Int32
	r.brokers.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		r.brokers.KeepControl()
		asked.Store(request.(*kmsg.FetchRequest).Topics[0].Partitions[0].PartitionMaxBytes)
		answer := request.ResponseKind().(*kmsg.FetchResponse)
		answer.Topics = []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{response}}}
		return answer, nil, true
	})
	for _, want := range []int32{maxFetchBytes, 1} {
		must.OK(t, newFetcher(reader).fetch(t.Context(), p))
		must.Equal(t, asked.Load(), want)
	}
}

func TestNoTemporaryDirectory(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()+"/missing")
	d := download{response: kmsg.FetchResponseTopicPartition{RecordBatches: []byte("12")}}
	must.OK(t, d.spill(2))
	if err := d.spill(1); err == nil || !strings.Contains(err.Error(), "Set TMPDIR") {
		t.Errorf("got %v", err)
	}
}

// TestQuota lets the broker answer most fetches with nothing. The import has no time to spare, so it fails if it
// doesn't count a download as progress before it can store anything.
func TestQuota(t *testing.T) {
	const partitions = 4
	r := newRig(t, partitions)
	for p := range int32(partitions) {
		r.produce(at(p, int64(p))...)
	}

	asked := map[int32]int32{}
	r.brokers.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		p := request.(*kmsg.FetchRequest).Topics[0].Partitions[0].Partition
		asked[p]++
		if asked[p] > 2*p { // so every second round gets one batch
			return nil, nil, false
		}
		r.brokers.KeepControl()
		return request.ResponseKind(), nil, true
	})

	im := r.newImport(r.options)
	im.OnStatus = func(Status) { im.Timeout = time.Millisecond } // after the calls to the node
	must.OK(t, im.Run(t.Context()))
	r.wantPayloads("0 1 2 3")
}

func TestSlowLinkIsNotSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer far.Close()
		go func() {
			for range 100 {
				time.Sleep(time.Minute - time.Second)
				must.Get(far.Write([]byte{0}))
			}
		}()

		received, err := io.ReadAll(patientConn{near, time.Minute})
		must.Equal(t, len(received), 100)
		must.Fail(t, err, os.ErrDeadlineExceeded)
	})
}

func TestDroppedDownloadClosesItsFile(t *testing.T) {
	d := &download{response: kmsg.FetchResponseTopicPartition{RecordBatches: []byte("12")}}
	must.OK(t, d.spill(1))
	(&partition{download: d}).dropDownload()
	must.Fail(t, d.file.Close(), os.ErrClosed)
}

// TestOldFormatsCountAsCompacted has a batch that would be complete in today's format.
func TestOldFormatsCountAsCompacted(t *testing.T) {
	for magic, want := range map[int8]bool{1: true, 2: false} {
		b := kmsg.RecordBatch{Length: 49, Magic: magic, NumRecords: 1}
		compacted, _ := survey(b.AppendTo(nil), 0)
		must.Equal(t, compacted, want)
	}
}

// TestEmptyPartitionIsNotUntouched matters because a key can move there, and the partition may be fetched much later.
func TestEmptyPartitionIsNotUntouched(t *testing.T) {
	r := newRig(t, 2)
	r.produce(at(0, 1)...)
	for _, p := range r.readerOf(defaultBufferBytes).partitions {
		must.Equal(t, p.untouched, p.number == 0)
	}
}

func TestLoginNeedsAMechanism(t *testing.T) {
	for _, c := range []Connection{{User: "u"}, {Password: "p"}, {PasswordFile: "f"}} {
		c.Brokers = []string{"127.0.0.1:1"}
		if _, err := c.Client(time.Second); err == nil {
			t.Errorf("%+v is accepted", c)
		}
	}
}
