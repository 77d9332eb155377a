package delivery

import (
	"flag"
	"math"
	"runtime"
	"strconv"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/verify"

	"google.golang.org/grpc/mem"
)

// topicTables has what one subscription keeps per topic, from its cursor to its verifier.
type topicTables struct {
	selection *topic.Selection
	named     namedTopics
	verifier  *verify.Verifier
	names     int // how many were sent
}

func newTopicTables(table *topic.Table, filter string, slot *api.Slot) *topicTables {
	q := &api.SubscribeRequest{Slot: slot, MaxTopics: 1 << 20}
	filters := must.Get(topic.ParseFilters(filter)).InSlot(verify.SlotOf(q))
	return &topicTables{
		selection: topic.NewSelection(table, filters), named: newNamedTopics(q, 0),
		verifier: verify.New(filters, 0, math.MaxUint64),
	}
}

// read catches up to a seq. It makes the frames that a node would send, and verifies them as a client does.
//
// The stream isn't stored anywhere, because its topics take turns: with n topics, the message with seq s has the topic
// ID (s-1) % n. So the previous message of its topic has the seq s-n, and the first n messages have none (prev 0). With
// 3 topics, for example:
//
//	seq    1  2  3  4  5  6  7
//	topic  0  1  2  0  1  2  0
//	prev   0  0  0  1  2  3  4
func (x *topicTables) read(t *testing.T, to uint64) {
	view := x.selection.View()
	topics := uint64(view.Len())
	record, records := message.NewRecord(message.Draft{}, 0, 1, 0, 0), []byte(nil)
	for seq := x.verifier.Scanned(); seq < to; {
		f := &api.Frame{TipSeq: to}
		if x.named.full(true) {
			x.named.reset(f)
		}

		for records = records[:0]; seq < to && len(records) < MinBatchBytes; {
			seq++
			id := uint32((seq - 1) % topics)
			prev := seq - min(seq, topics)
			if !x.selection.Match(id) {
				continue
			}
			record.Stamp(id, seq, prev, 0)
			records = message.AppendPadded(records, record)
			if x.named.add(id, record.Prev()) {
				f.AddTopic(id, view.Name(id))
				x.names++
			}
		}

		f.Records, f.ScannedSeq = mem.SliceBuffer(records), seq
		if _, _, bad := x.verifier.Accept(f); bad != nil {
			t.Fatal(bad)
		}
		f.Release()
	}
}

func (x *topicTables) bytes() int64 {
	return x.selection.Bytes() + x.named.Bytes() + x.verifier.Bytes()
}

// orders returns a table of n topics, in which 10 shops take turns. The topic with the ID i is order i of shop i % 10:
// s/0/0, s/1/1, and so on up to s/9/9, and then s/0/10.
func orders(n uint64) *topic.Table {
	table, name := topic.NewTable(), []byte("s/0/")
	for i := range n {
		name[2] = '0' + byte(i%10) // the shop
		name = strconv.AppendUint(name[:4], i, 10)
		table.Intern(name)
	}
	return table
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

var manyTopics = flag.Uint64("topics", 600_000, "number of topics for TestMemoryAmongManyTopics; try 5000000")

// A reader's memory doesn't grow with the number of topics that it passes. Each message here has a new topic, so a seq
// is also the number of topics so far. The peak among many topics may be at most twice the peak among few.
func TestMemoryAmongManyTopics(t *testing.T) {
	const few, step = 100_000, 1000 // the memory is measured after each step
	many := *manyTopics
	table := orders(many)
	table.Sort(t.Context())
	before, counted := liveHeap(), int64(0)

	readers := []struct {
		name string
		*topicTables
		most int64 // bytes
	}{
		{"all shops", newTopicTables(table, "s/**", nil), 512 << 10},
		{"one shop", newTopicTables(table, "s/7/**", nil), 512 << 10},
		{"one of 64 slots", newTopicTables(table, "s/**", &api.Slot{Number: 3, Count: 64}), 100 << 10},
	}
	for _, r := range readers {
		var early, peak int64
		for seq := uint64(step); seq <= many; seq += step {
			r.read(t, seq)
			peak = max(peak, r.bytes())
			if seq == few {
				early = peak
			}
		}
		counted += r.bytes()

		t.Logf("%s: at most %d KiB up to %d topics, and %d KiB up to %d", r.name, early>>10, few, peak>>10, many)
		if peak > min(2*early, r.most) {
			t.Errorf("%s: the memory isn't bounded", r.name)
		}
	}

	if heap := liveHeap() - before; heap > 2*counted {
		t.Errorf("the heap has grown by %d bytes, but the readers count only %d", heap, counted)
	}
	runtime.KeepAlive(readers)

	// The newest topic has the last ID, and its only message has the last seq.
	newest := table.Name(uint32(many - 1))
	one := newTopicTables(table, newest, nil)
	one.verifier = verify.New(one.selection.Filters(), many-1, many)
	one.read(t, many)
	t.Logf("only the newest topic: %d bytes", one.bytes())
	if one.names != 1 || one.bytes() > 512 {
		t.Errorf("a reader of %d topics takes %d bytes", one.names, one.bytes())
	}
}

// A reader that catches up on topics that take turns doesn't get a name with each message.
func TestReturningTopicsAreKept(t *testing.T) {
	const topics = 5 * defaultNameLimit
	x := newTopicTables(orders(topics), "**", nil)
	x.read(t, 10*topics)

	// Each topic has had 10 messages. The node names it in the first round, and again in the second, when it notices
	// that topics return and stops dropping them. Noticing that may cost one more reset, of defaultNameLimit names.
	if x.names > 2*topics+defaultNameLimit {
		t.Errorf("%d names were sent for %d topics", x.names, topics)
	}
	if !x.named.full(false) {
		t.Error("a live subscription would keep all topics")
	}
}

// Reads in both directions deliver the right names, although they drop their topics on the way.
func TestReadAcrossResets(t *testing.T) {
	r := newRig(t)
	names := make([]string, 2*defaultNameLimit)
	for i := range names {
		names[i] = "s/orders/" + strconv.Itoa(i)
	}
	r.Publish("", names...) // these get the seqs from 1, in this order
	r.Publish("", names...) // and so seq s has the topic names[(s-1) % len(names)]

	for _, backward := range []bool{false, true} {
		count := 0
		q := &api.SubscribeRequest{Filters: []string{"s/**"}, Until: &api.Moment{}, Backward: backward}
		err := r.node.Read(t.Context(), root{}, q, func(response *api.ReadResponse) error {
			for _, m := range response.Messages {
				if m.Topic == names[int(m.Seq-1)%len(names)] {
					count++
				}
			}
			return nil
		})
		if err != nil || count != 2*len(names) {
			t.Errorf("backward %v: %d messages have the right name: %v", backward, count, err)
		}
	}

	kept := 0
	q := &api.SubscribeRequest{Filters: []string{"s/**"}, UntilTip: true, MaxBatchBytes: MinBatchBytes}
	err := r.node.Subscribe(t.Context(), root{}, q, func(f *api.Frame) error {
		if f.TopicsReset > 0 {
			kept = 0
		}
		if kept >= defaultNameLimit {
			t.Fatalf("the client must keep %d names", kept)
		}
		kept += len(f.Topics)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A read over HTTP keeps many names only while few others recover, and while the names are short.
func TestVerifiedNamesDependOnTheCrowd(t *testing.T) {
	for _, c := range []struct {
		names, text, crowd int
		verifiedHere, want bool
	}{
		{100_000, 2 << 20, 10, true, false},
		{100_000, 2 << 20, 11, true, true},
		{100_000, 5 << 20, 1, true, true},
		{100_000, 5 << 20, 11, false, false},
		{batchTopics - 1, 5 << 20, 1000, true, false},
	} {
		d := sender{node: new(Node), metered: &MeteredRead{manner: manner{verifiedHere: c.verifiedHere}}}
		d.node.withBatches.Store(int64(c.crowd))
		d.named.text = c.text
		for id := range c.names {
			d.named.add(uint32(id), 0)
		}
		if got := d.exceedsVerifiedNames(); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
