package kafka

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/choraletest"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// rig has a fake Kafka with the topic t, and a real node.
type rig struct {
	*testing.T
	brokers *kfake.Cluster
	kafka   *kgo.Client
	cluster *choraletest.Cluster
	target  *client.Client // of the import
	options Options
}

func newRig(t *testing.T, partitions int32) *rig {
	t.Parallel()
	r := &rig{T: t, cluster: choraletest.Start(t)}
	r.brokers = kfake.MustCluster(kfake.NumBrokers(2), kfake.SeedTopics(partitions, "t"))
	t.Cleanup(r.brokers.Close)
	r.kafka, r.target = r.producer(), r.cluster.Client()
	r.options = Options{
		Topics: []string{"t"}, Template: "k/{key}", Checkpoints: "imports", Timeout: time.Minute,
		Notify: func(string) {}, OnStatus: func(Status) {},
	}
	return r
}

func (r *rig) producer(options ...kgo.Opt) *kgo.Client {
	c := must.Get(kgo.NewClient(append(options, kgo.SeedBrokers(r.brokers.ListenAddrs()...), kgo.DefaultProduceTopic("t"),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(10*time.Millisecond))...))
	r.Cleanup(c.Close)
	return c
}

// at returns records with the key k. Each has its time as its value.
func at(partition int32, times ...int64) (records []*kgo.Record) {
	for _, ms := range times {
		records = append(records, &kgo.Record{
			Partition: partition, Timestamp: time.UnixMilli(ms), Key: []byte("k"), Value: fmt.Append(nil, ms),
		})
	}
	return records
}

func (r *rig) produce(records ...*kgo.Record) {
	r.Helper()
	must.OK(r, r.kafka.ProduceSync(r.Context(), records...).FirstErr())
}

// begin writes records in a transaction, and returns the function that ends it.
func (r *rig) begin(id string, records ...*kgo.Record) (end func(kgo.TransactionEndTry)) {
	c := r.producer(kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute))
	must.OK(r, c.BeginTransaction())
	must.OK(r, c.ProduceSync(r.Context(), records...).FirstErr())
	return func(how kgo.TransactionEndTry) { must.OK(r, c.EndTransaction(r.Context(), how)) }
}

func (r *rig) newImport(o Options) *Import {
	c := must.Get(Connection{Brokers: r.brokers.ListenAddrs()}.Client(time.Minute))
	r.Cleanup(c.Close)
	return New(c, r.target, o)
}

// imports runs an import. The pattern must match its notices, its number of messages, and its error.
func (r *rig) imports(pattern string) {
	r.Helper()
	var got string
	o := r.options
	o.Notify = func(text string) {
		if !strings.HasPrefix(text, "waiting for") && text != "the import continues" { // a busy machine can cause these
			got += text + "\n"
		}
	}
	im := r.newImport(o)
	err := im.Run(r.Context())

	got += fmt.Sprintf("%d stored: %v", im.Status().Stored, err)
	if !regexp.MustCompile("(?s)" + pattern).MatchString(got) {
		r.Fatalf("got %s\nwant %s", got, pattern)
	}
}

// follow starts an import, and returns it with a function that waits for its end.
func (r *rig) follow(notify func(string)) (*Import, func() error) {
	o := r.options
	o.Follow, o.Notify = true, notify
	im := r.newImport(o)

	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = im.Run(r.Context())
	}()
	r.Cleanup(func() { <-done })
	return im, func() error { <-done; return err }
}

func (r *rig) messages(filter string) (all []client.Delivery) {
	o := client.SubscribeOptions{Filters: []string{filter}, Until: client.AtTip()}
	sub := must.Get(r.cluster.Client().Subscribe(r.Context(), o))
	defer sub.Close()
	for d, err := range sub.Messages(r.Context()) {
		must.OK(r, err)
		all = append(all, d)
	}
	return all
}

func (r *rig) wantPayloads(want string) {
	r.Helper()
	var payloads []string
	for _, d := range r.messages("k/**") {
		payloads = append(payloads, string(d.Payload))
	}
	must.Equal(r, strings.Join(payloads, " "), want)
}

func TestMessages(t *testing.T) {
	r := newRig(t, 1)
	r.options.Template = "k/{topic}/{partition}/{key}"
	headers := []kgo.RecordHeader{{Key: "a", Value: []byte("\xff")}, {Key: "a", Value: []byte{}}, {Key: "n"}}
	r.produce(
		&kgo.Record{Timestamp: time.UnixMilli(5), Key: []byte("a/\xff"), Value: []byte("\x00\xc3"), Headers: headers},
		&kgo.Record{Timestamp: time.UnixMilli(noTime), Key: []byte{}},
		&kgo.Record{Timestamp: time.UnixMilli(noTime), Value: []byte{}},
		&kgo.Record{Timestamp: time.UnixMilli(noTime), Key: []byte("e\u0308"), Value: []byte{}},
	)
	r.imports("^4 stored: <nil>")

	var got []string
	for _, d := range r.messages("k/**") {
		got = append(got, strings.ReplaceAll(fmt.Sprintf("%s %+q %q", d.Topic, d.Headers, d.Payload), headerPrefix, ""))
	}
	must.Equal(t, got, []string{
		`k/t/0/a%2F%FF [{"a" "\xff"} {"a" ""} {"n" ""} {"source" "t/0/0"} {"key" "a/\xff"} {"null-headers" "2"} ` +
			`{"chorale-original-time" "1970-01-01T00:00:00.005Z"}] "\x00\xc3"`,
		`k/t/0/%empty [{"source" "t/0/1"} {"key" ""} {"tombstone" "true"}] ""`,
		`k/t/0/%null [{"source" "t/0/2"}] ""`,
		`k/t/0/e%CC%88 [{"source" "t/0/3"} {"key" "e\u0308"}] ""`,
	})
}

func TestTemplates(t *testing.T) {
	must.OK(t, Template("a/{topic}/p{partition}/{key}").Check())
	for _, template := range []Template{"", "a/{id}", "a/{key", "{key}-{partition}", "a/*", "_audit/{key}"} {
		if template.Check() == nil {
			t.Errorf("%q is accepted", template)
		}
	}
}

func TestMergesTopicsAndAddedPartitions(t *testing.T) {
	r := newRig(t, 3) // the last partition stays empty
	must.OK(t, r.brokers.CreateTopic("u", 1, nil))
	r.options.Topics = []string{"t", "u", "t"}
	other := at(0, 3, 8)
	other[0].Topic, other[1].Topic = "u", "u"
	r.produce(slices.Concat(at(1, 1, 6, 2), at(0, 4, 7), other)...)
	r.imports("^7 stored: <nil>")
	r.imports("^0 stored: <nil>")

	must.Get(kadm.NewClient(r.kafka).CreatePartitions(t.Context(), 1, "t"))
	r.kafka = r.producer()
	r.produce(slices.Concat(at(3, 10, 12), at(0, 9, 11))...)
	r.imports("^4 stored: <nil>")
	r.wantPayloads("1 3 4 6 2 7 8 9 10 11 12") // 2 can't overtake 6 in its partition
}

// TestMergeInBoundedMemory compares the merge with a simple one. Each batch exceeds the share of its partition, some
// clocks are far ahead, and leaders move.
func TestMergeInBoundedMemory(t *testing.T) {
	const partitions, bufferBytes = 20, 40_000
	r := newRig(t, partitions)
	random := rand.New(rand.NewPCG(1, 2))
	times := make([][]int64, partitions)
	var records []*kgo.Record
	for i := range int64(2000) {
		p := random.Int32N(partitions)
		ms := (i+random.Int64N(50)+int64(p%3)*1000)*partitions + int64(p) // no two partitions have a time in common
		times[p] = append(times[p], ms)
		records = append(records, at(p, ms)...)
	}
	r.produce(records...)

	reader := r.readerOf(bufferBytes)
	taken := 0
	take := func(_ *partition, got *record) error {
		times = slices.DeleteFunc(times, func(rest []int64) bool { return len(rest) == 0 })
		slices.SortFunc(times, func(a, b []int64) int { return int(a[0] - b[0]) })
		must.Equal(t, string(got.value), strconv.FormatInt(times[0][0], 10))
		times[0] = times[0][1:]

		held := 0
		for _, p := range reader.partitions {
			held += len(p.records) * recordOverhead
		}
		if held > bufferBytes {
			t.Fatalf("the partitions hold %d bytes", held)
		}

		taken++
		if taken%700 == 0 {
			r.brokers.ShufflePartitionLeaders()
		}
		return nil
	}
	must.Eventually(t, "the merge has ended", func() bool {
		return reader.refresh(t.Context()) == nil && reader.merge(t.Context(), take) == nil
	})
	must.Equal(t, taken, len(records))
}

func TestTimesInTheFuture(t *testing.T) {
	const future, micros = 9e12, 1.7e15 // the year 2255, and a time in microseconds
	r := newRig(t, 2)
	for _, batch := range [][]int64{{1, future + 1}, {future}, {3}, {5, future + 2}} {
		r.produce(at(0, batch...)...)
	}
	r.produce(at(1, 2, 4, 6)...)

	im := r.newImport(r.options)
	im.reader.bufferBytes = 2 * 1000 // each fetch gets one batch
	must.OK(t, im.Run(t.Context()))
	r.wantPayloads("1 2 9000000000001 9000000000000 3 4 5 6 9000000000002")

	r.options.Template, r.options.Checkpoints = "all", "again"
	must.OK(t, r.brokers.DeleteRecords("t", 0, -1))
	must.OK(t, r.brokers.DeleteRecords("t", 1, -1))
	r.produce(slices.Concat(at(0, future+2, future+3), at(1, future+1, future+4))...)
	r.imports("4 stored: <nil>")
	for i, d := range r.messages("all") {
		must.Equal(t, string(d.Payload), fmt.Sprint(int64(future)+int64(i)+1))
	}

	for ms, hasTime := range map[int64]bool{
		firstTime - 1: false, firstTime: true, -2: true, noTime: false, 0: true, lastTime: true, micros: false,
	} {
		got := copyRecords([]*kgo.Record{{Timestamp: time.UnixMilli(ms)}}, 0)[0]
		must.Equal(t, got.time, ms)
		must.Equal(t, got.hasTime(), hasTime)
	}
}

// readerOf returns a reader whose targets are the current end offsets.
func (r *rig) readerOf(bufferBytes int) *reader {
	reader := &r.newImport(r.options).reader
	reader.bufferBytes = bufferBytes
	must.OK(r, reader.refresh(r.Context()))
	for _, p := range reader.partitions {
		p.target = p.end
	}
	return reader
}

func TestLaterRecordsWait(t *testing.T) {
	r := newRig(t, 3)
	r.produce(slices.Concat(at(0, 1), at(2, 9))...)
	reader := r.readerOf(defaultBufferBytes)
	r.produce(slices.Concat(at(1, 2), at(0, 3))...) // a fetch for partition 0 gets the 3, but none gets the 2

	var got []int64
	must.OK(t, reader.merge(t.Context(), func(_ *partition, r *record) error {
		got = append(got, r.time)
		return nil
	}))
	must.Equal(t, got, []int64{1, 9})
	must.Equal(t, reader.sources[0].partitions[0].position(), 1)
}

func TestPartitionsShareRoundTrips(t *testing.T) {
	const partitions, batches = 10, 5
	r := newRig(t, partitions)
	for batch := range int64(batches) {
		var records []*kgo.Record
		for p := range int32(partitions) {
			records = append(records, at(p, batch*100+int64(p), batch*100+50+int64(p))...)
		}
		r.produce(records...)
	}
	reader := r.readerOf(partitions * 600) // each fetch gets one batch

	rounds := map[int64]bool{} // each is known by how far the fetches are afterwards
	must.OK(t, reader.merge(t.Context(), func(*partition, *record) error {
		var fetched int64
		for _, p := range reader.partitions {
			fetched += p.next
		}
		rounds[fetched] = true
		return nil
	}))
	if len(rounds) > partitions*batches/2 { // usually one for each batch, but the producer may divide some
		t.Errorf("%d rounds of fetches", len(rounds))
	}
}

func TestDecompressesOnlyWhatFits(t *testing.T) {
	r := newRig(t, 1)
	padded := func(ms int64) *kgo.Record {
		return &kgo.Record{Timestamp: time.UnixMilli(ms), Value: make([]byte, 2000)}
	}
	r.begin("a", padded(1))(kgo.TryAbort)
	r.produce(padded(2))
	r.produce(padded(3))

	p := r.readerOf(defaultBufferBytes).partitions[0]
	p.download = &download{response: must.Get(p.fetch(t.Context(), r.kafka, 1<<20))}
	var got []int
	for p.download != nil {
		got = append(got, len(must.Get(p.decode(1000))))
	}
	must.Equal(t, got, []int{0, 1, 1}) // the aborted record has used up the first limit
}

func TestTransactions(t *testing.T) {
	r := newRig(t, 2)
	r.begin("a", at(0, 1)...)(kgo.TryCommit)
	r.begin("b", at(1, 2)...)(kgo.TryAbort)
	end := r.begin("stuck", at(0, 3)...)
	r.produce(slices.Concat(at(0, 4), at(1, 5))...)

	// The time limit must not end the calls to the node, so it is lowered after them.
	im := r.newImport(r.options)
	im.OnStatus = func(s Status) {
		if s.Stored > 0 {
			im.Timeout = time.Millisecond
		}
	}
	const want = `the open transaction "stuck" holds back the offsets 2 to 3 of partition 0 of t`
	if err := im.Run(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("got %v", err)
	}
	r.wantPayloads("1")

	end(kgo.TryCommit)
	r.begin("c", at(1, 6)...)(kgo.TryAbort)
	r.imports("^3 stored: <nil>")
	r.wantPayloads("1 3 4 5")

	// Kafka deletes the last markers and the aborted record, which is no loss.
	must.OK(t, r.brokers.DeleteRecords("t", 0, -1))
	must.OK(t, r.brokers.DeleteRecords("t", 1, -1))
	r.imports("^0 stored: <nil>")
}

func TestDeletedRecords(t *testing.T) {
	r := newRig(t, 2)
	r.produce(at(0, 1, 2, 3)...)
	must.OK(t, r.brokers.DeleteRecords("t", 0, 2))
	r.imports("^Kafka has already deleted the first 2 offsets of t.*\n1 stored: <nil>")

	r.produce(at(1, 4, 5)...)
	must.OK(t, r.brokers.DeleteRecords("t", 1, 1))
	r.imports("^0 stored: Kafka has deleted the offsets 0 to 0 of partition 1 of t .*--allow-gaps")
	r.options.AllowGaps = true
	r.imports("^warning: Kafka has deleted the offsets 0 to 0 .*\n1 stored: <nil>")
	r.wantPayloads("3 5")
}

func TestOtherTopic(t *testing.T) {
	r := newRig(t, 1)
	r.imports("^0 stored: <nil>")
	r.options.Template = "other"
	r.imports(`with the template "k/{key}"`)

	r.options.Template = "k/{key}"
	must.OK(t, r.brokers.DeleteTopic("t"))
	r.imports("^0 stored: .*the topic t: UNKNOWN_TOPIC")
	must.OK(t, r.brokers.CreateTopic("t", 1, nil))
	r.imports("^0 stored: the Kafka topic t was created again")
}

func TestCheckpointOfFirstRelease(t *testing.T) {
	const written = `{"template":"k/{key}","partitions":{"0":{"ranges":[{"first":0,"last":1,"count":2},` +
		`{"first":3,"last":3,"count":1}],"min_time":1000,"max_time":1000,"last_checksum":2567854493},` +
		`"1":{"ranges":[{"first":0,"last":0,"count":1}],"min_time":1000,"max_time":1000,"last_checksum":2567854493}}}`
	r := newRig(t, 3)
	publisher := must.Get(r.cluster.Client().Publisher(client.PublisherOptions{}))
	defer publisher.Close(t.Context())
	store := func(payload string) {
		m := client.Message{Topic: "imports/t", Payload: []byte(payload)}
		must.Get(publisher.Publish(t.Context(), m).Wait(t.Context()))
	}

	store(`{"template":"k/{key}","partitions":{"0":{}}}`)
	r.imports("isn't a checkpoint")
	store(written)
	r.imports("^0 stored: .*Kafka has lost records, or the topic was created again")

	r.produce(slices.Concat(at(0, 1, 2, 3, 4, 5), at(1, 6, 7), at(2, 8))...)
	r.imports("^3 stored: <nil>")
	r.imports("^0 stored: <nil>")
	r.wantPayloads("5 7 8")
}

// TestCheckpointOutlivesRetention lets all messages expire between the runs. The token has the rights of the guide.
func TestCheckpointOutlivesRetention(t *testing.T) {
	r := newRig(t, 1)
	c := r.cluster.Client()
	rights := admin.Rights{Publish: []string{"k/**", "imports/**"}, Subscribe: []string{"imports/**"}}
	secret := must.Get(admin.New(c).CreateToken(t.Context(), "migration", admin.TokenOptions{Rights: rights}))
	r.target = r.cluster.Dial(client.Options{Token: secret})

	// An earlier version has stored this checkpoint, of which the cluster has no copy. A run without records renews it.
	r.produce(at(0, 1)...)
	const written = `{"template":"k/{key}","partitions":{"0":{"next":1}}}`
	must.Get(c.Append(t.Context(), "imports/t", 0, client.Message{Payload: []byte(written)}))
	r.imports("^0 stored: <nil>")

	must.Get(admin.New(c).SetRetention(t.Context(), admin.RetentionPolicy{Filter: "**", MaxAge: time.Millisecond}))
	for i := range int64(2) {
		wait.Until(t.Context(), 10*time.Millisecond, func() bool {
			_, err := c.Get(t.Context(), "imports/t", client.GetOptions{})
			return errors.Is(err, client.ErrNoMessage)
		})
		r.produce(at(0, 2+i)...)
		r.imports("^1 stored: <nil>")
	}

	must.Get(admin.New(c).Delete(t.Context(), "imports/**"))
	r.imports("^3 stored: <nil>")

	r.options.Checkpoints = "other"
	r.imports("^0 stored: .*must be able to publish and to subscribe")
}

// TestCheckpointHasExpiredBeforeTheUpgrade finds only the policy that an earlier version has set.
func TestCheckpointHasExpiredBeforeTheUpgrade(t *testing.T) {
	r := newRig(t, 1)
	a := admin.New(r.cluster.Client())
	must.Get(a.SetRetention(t.Context(), admin.RetentionPolicy{Filter: "imports/t", MaxAge: time.Hour, KeepLast: 1}))
	r.produce(at(0, 1)...)
	r.imports("^0 stored: .*may have expired.*chorale retention delete imports/t")

	must.Get(a.SetRetention(t.Context(), admin.RetentionPolicy{Filter: "imports/t"}))
	r.imports("^1 stored: <nil>")
}

func TestBadRecords(t *testing.T) {
	r := newRig(t, 1)
	records := at(0, 1, 2, 3, 4, 5, 6)
	records[1].Key = []byte(strings.Repeat("/", 400))
	records[2].Headers = []kgo.RecordHeader{{Key: headerKey}}
	records[3].Headers = []kgo.RecordHeader{{Key: ""}}
	records[4].Value = make([]byte, 1<<20+1)
	r.kafka = r.producer(kgo.ProducerBatchMaxBytes(2 << 20))
	r.produce(records...)

	r.imports("^1 stored: offset 1 of partition 0 of t: .*without {key}.*--skip-bad")
	r.options.SkipBad = true
	r.imports("^skipped offset 1 .*offset 2 .*reserves.*offset 3 .*offset 4 .*payload-limit\n1 stored: <nil>")
	r.wantPayloads("1 6")

	r.options.SkipBad, r.options.Checkpoints = false, "k"
	r.imports("^0 stored: .*among the checkpoints")
}

func TestFollow(t *testing.T) {
	r := newRig(t, 2) // one partition stays idle
	r.produce(at(0, 1)...)

	var down, told atomic.Bool
	r.brokers.ControlKey(kmsg.Fetch.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		r.brokers.KeepControl()
		if !down.Load() {
			return nil, nil, false
		}
		response := request.ResponseKind().(*kmsg.FetchResponse)
		response.ErrorCode = kerr.KafkaStorageError.Code
		return response, nil, true
	})
	im, ended := r.follow(func(text string) { told.Store(strings.Contains(text, "KAFKA_STORAGE_ERROR")) })
	must.Eventually(t, "the import is complete", func() bool { return !im.Status().Complete.IsZero() })

	down.Store(true)
	r.produce(at(0, 2, 3)...)
	must.Eventually(t, "the import tells why it waits", told.Load)
	must.Eventually(t, "the import shows its lag", func() bool { return im.Status().Lag == 2 })

	r.cluster.Kill(0)
	down.Store(false)
	r.cluster.Restart()
	must.Eventually(t, "the import continues", func() bool { return im.Status().Stored == 3 })
	must.Equal(t, im.Status().Lag, 0)

	// A second import fences the first one, unless that has just renewed the time in its checkpoint.
	must.Eventually(t, "a second import succeeds", func() bool { return r.newImport(r.options).Run(t.Context()) == nil })
	r.produce(at(0, 4)...)
	if err := ended(); !strings.Contains(err.Error(), "another import has written to imports/t") {
		t.Errorf("got %v", err)
	}
	r.wantPayloads("1 2 3")
}

func TestSilentBrokerIsNoMistake(t *testing.T) {
	silent := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	c := must.Get(Connection{Brokers: []string{silent.Addr().String()}}.Client(50 * time.Millisecond))
	defer c.Close()

	im := New(c, nil, Options{Topics: []string{"t"}})
	if err := im.reader.refresh(t.Context()); !errors.As(err, new(unavailable)) {
		t.Errorf("got %v", err)
	}
}

func TestInterruptedRunFails(t *testing.T) {
	r := newRig(t, 1)
	r.begin("open", at(0, 1)...)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r.options.OnStatus = func(Status) { cancel() }
	must.Fail(t, r.newImport(r.options).Run(ctx), context.Canceled)
}
