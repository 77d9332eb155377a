package verify

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"

	"google.golang.org/grpc/mem"
	"pgregory.net/rapid"
)

// stream makes n messages over topics "t/0" .. in turn or at random; message i has
// seq i+1.
func stream(n, topics int, pick func(i int) int) (records []message.Record, names []*api.TopicName) {
	last := make([]uint64, topics)
	for i := range n {
		id := pick(i)
		seq := uint64(i + 1)
		records = append(records,
			message.NewRecord(message.Draft{Payload: []byte(fmt.Sprint("message ", i))}, uint32(id), seq, last[id], int64(seq)))
		last[id] = seq
	}
	for id := range topics {
		names = append(names, &api.TopicName{Id: uint32(id), Name: fmt.Sprintf("t/%d", id)})
	}
	return records, names
}

func frame(scanned, tip uint64, names []*api.TopicName, records ...message.Record) *api.Frame {
	var b []byte
	for _, r := range records {
		b = message.AppendPadded(b, r)
	}
	return &api.Frame{Topics: names, Records: mem.SliceBuffer(b), ScannedSeq: scanned, TipSeq: tip}
}

func filters(t interface{ Fatal(...any) }, list ...string) *topic.Filters {
	f, err := topic.ParseFilters(list...)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// TestAcceptsExactlyTheFilteredStream: the filtered stream is accepted, in frames of any size. If a message
// is missing, repeated, swapped with its neighbour or of another stream, that is found.
func TestAcceptsExactlyTheFilteredStream(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		picks := rapid.SliceOfN(rapid.IntRange(0, 4), 2, 60).Draw(t, "topics of the messages")
		all, names := stream(len(picks), 5, func(i int) int { return picks[i] })
		start := rapid.IntRange(0, len(all)-1).Draw(t, "start")
		f := filters(t, rapid.SampledFrom([]string{"**", "t/1", "t/*", "t/2"}).Draw(t, "filter"))
		var wanted []message.Record
		for _, r := range all[start:] {
			if f.Match(names[r.Topic()].Name) {
				wanted = append(wanted, r)
			}
		}
		arrives := slices.Clone(wanted)
		lie := rapid.SampledFrom([]string{"none", "missing", "repeated", "swapped", "foreign"}).Draw(t, "lie")
		at := rapid.IntRange(0, max(len(wanted)-1, 0)).Draw(t, "at")
		provable := len(wanted) > at && lie != "none"
		switch {
		case !provable:
		case lie == "missing":
			arrives = slices.Delete(arrives, at, at+1)
			// The last message of a topic has nothing behind it that could miss it.
			provable = slices.ContainsFunc(wanted[at+1:], func(r message.Record) bool { return r.Prev() == wanted[at].Seq() })
		case lie == "repeated":
			arrives = slices.Insert(arrives, at, arrives[at])
		case lie == "swapped":
			if provable = at > 0; provable {
				arrives[at-1], arrives[at] = arrives[at], arrives[at-1]
			}
		case lie == "foreign":
			r := wanted[at]
			arrives[at] = message.NewRecord(message.Draft{}, r.Topic(), r.Seq(), r.Prev()+1, r.Time())
			provable = r.Prev() >= uint64(start) // else it is below the start, where nothing is known
		}
		v := New(f, uint64(start), math.MaxUint64)
		err := deliver(t, v, arrives, names, uint64(len(all)))
		if (err != nil) != provable {
			t.Fatalf("%s at %d: %v", lie, at, err)
		}
		if err == nil && v.Scanned() != uint64(len(all)) {
			t.Fatalf("scanned %d", v.Scanned())
		}
	})
}

func deliver(t *rapid.T, v *Verifier, arrives []message.Record, names []*api.TopicName, tip uint64) *Finding {
	for len(arrives) > 0 {
		n := rapid.IntRange(1, len(arrives)).Draw(t, "frame")
		scanned := arrives[n-1].Seq()
		for _, r := range arrives[:n] { // an honest mark, whatever order
			scanned = max(scanned, r.Seq())
		}
		records, count, bad := v.Accept(frame(scanned, tip, names, arrives[:n]...))
		if bad != nil {
			return bad
		}
		if count != n || len(records) != len(frame(0, 0, nil, arrives[:n]...).RecordBytes()) {
			t.Fatalf("%d of %d messages", count, n)
		}
		arrives = arrives[n:]
	}
	_, _, bad := v.Accept(frame(tip, tip, nil))
	return bad
}

// TestTrimPointsExplainHoles: deleted messages may be missing, and are reported. Any other missing message is
// found.
func TestTrimPointsExplainHoles(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		picks := rapid.SliceOfN(rapid.IntRange(0, 4), 2, 60).Draw(t, "topics of the messages")
		all, names := stream(len(picks), 5, func(i int) int { return picks[i] })
		start := rapid.Uint64Range(0, uint64(len(all)-1)).Draw(t, "start")
		told := []*api.TrimPoint{{
			Filter: rapid.SampledFrom([]string{"t/1", "t/**", "t/2/**", "s/**"}).Draw(t, "filter"),
			Seq:    rapid.Uint64Range(1, uint64(len(all)+1)).Draw(t, "floor"),
		}}
		gone := func(r message.Record) bool {
			return r.Seq() < told[0].Seq && filters(t, told[0].Filter).Match(names[r.Topic()].Name)
		}
		var arrives []message.Record
		missed := map[string]uint64{} // topic -> the newest message that had gone
		want := map[string]uint64{}   // the same, of those that a later message shows
		for _, r := range all[start:] {
			name := names[r.Topic()].Name
			if gone(r) && rapid.Bool().Draw(t, "is missing") { // a node that is behind delivers it
				missed[name] = r.Seq()
				continue
			}
			if last := missed[name]; last > 0 && r.Prev() == last {
				want[name] = last
			}
			arrives = append(arrives, r)
		}
		lost := rapid.IntRange(-1, len(arrives)-1).Draw(t, "lost")
		provable := false
		if lost >= 0 {
			r := arrives[lost]
			arrives = slices.Delete(arrives, lost, lost+1)
			provable = !gone(r) && slices.ContainsFunc(arrives, func(next message.Record) bool { return next.Prev() == r.Seq() })
		}
		got := map[string]uint64{}
		v := New(filters(t, "**"), start, math.MaxUint64)
		if _, _, bad := v.Accept(&api.Frame{ScannedSeq: start, TipSeq: uint64(len(all)), TrimPoints: told}); bad != nil {
			t.Fatal(bad)
		}
		err := deliver(t, v, arrives, names, uint64(len(all)))
		if (err != nil) != provable {
			t.Fatalf("lost %d: %v", lost, err)
		}
		for _, g := range v.Gaps() {
			got[g.Topic] = g.Last
		}
		if lost < 0 && fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("told of %v, want %v", got, want)
		}
	})
}

// TestBadTrimPoints: a node can't say that more is deleted than there is, or use a filter that no policy can
// have.
func TestBadTrimPoints(t *testing.T) {
	for _, f := range []*api.TrimPoint{
		{Filter: "a", Seq: 12}, {Filter: "a", Seq: 0}, {Filter: "a/*/b", Seq: 3}, {Filter: "", Seq: 3},
	} {
		v := New(filters(t, "**"), 0, math.MaxUint64)
		if _, _, bad := v.Accept(&api.Frame{ScannedSeq: 0, TipSeq: 10, TrimPoints: []*api.TrimPoint{f}}); bad == nil {
			t.Errorf("%v was taken", f)
		}
	}
}

func TestBoundedEndsThere(t *testing.T) {
	all, names := stream(10, 1, func(int) int { return 0 })
	v := New(filters(t, "**"), 2, 6)
	if _, n, bad := v.Accept(frame(4, 10, names, all[2:4]...)); n != 2 || bad != nil || v.Finished() {
		t.Fatal(n, bad, v.Finished())
	}
	// Another node does not know the end.
	if _, n, bad := v.Accept(frame(10, 10, names, all[4:]...)); n != 2 || bad != nil || !v.Finished() || v.Scanned() != 6 {
		t.Fatal(n, bad, v.Scanned())
	}
	if v := New(filters(t, "**"), 6, 6); !v.Finished() {
		t.Fatal("nothing to deliver is not the end")
	}
}

// TestStartAt: messages from before the time are verified, and left out.
func TestStartAt(t *testing.T) {
	all, names := stream(10, 1, func(int) int { return 0 }) // message i has time i+1
	v := New(filters(t, "**"), 2, 8)
	v.StartAt(6)
	for _, c := range []struct{ from, to, want int }{{2, 4, 0}, {4, 7, 2}, {7, 10, 1}} {
		records, n, bad := v.Accept(frame(uint64(c.to), 10, names, all[c.from:c.to]...))
		if bad != nil || n != c.want || len(records) != len(frame(0, 0, nil, all[:n]...).RecordBytes()) {
			t.Errorf("messages %d to %d: %d are left, %v; want %d", c.from+1, c.to, n, bad, c.want)
		}
	}
	v = New(filters(t, "**"), 2, math.MaxUint64)
	v.StartAt(6)
	if _, _, bad := v.Accept(frame(5, 10, names, all[2], all[4])); bad == nil {
		t.Error("a message is missing, and nobody noticed")
	}
}

// TestStartAtSelectsOnlyTheBeginning: after the first message, a subscriber gets all deletions, even if the cluster's
// time was set back to before its start. It makes no difference where the frames end.
func TestStartAtSelectsOnlyTheBeginning(t *testing.T) {
	const start = 100
	timeOfSeq := map[uint64]int64{1: 50, 2: 60, 3: 110, 4: 70, 5: 80}
	_, names := stream(0, 1, nil)
	messages := map[uint64]message.Record{
		1: message.NewRecord(message.Draft{}, 0, 1, 0, timeOfSeq[1]),
		3: message.NewRecord(message.Draft{}, 0, 3, 1, timeOfSeq[3]),
		5: message.NewRecord(message.Draft{}, 0, 5, 3, timeOfSeq[5]),
	}

	for frameSize := uint64(1); frameSize <= 5; frameSize++ {
		v := New(filters(t, "**"), 0, math.MaxUint64)
		v.StartAt(start)

		var deletions []uint64
		for after := uint64(0); after < 5; after += frameSize {
			last := min(after+frameSize, 5)
			var records []message.Record
			var events []*api.Deletion
			for seq := after + 1; seq <= last; seq++ {
				if r, ok := messages[seq]; ok {
					records = append(records, r)
				} else {
					events = append(events, &api.Deletion{Seq: seq, Filter: "other", Time: api.Timestamp(timeOfSeq[seq])})
				}
			}

			f := frame(last, 5, names, records...)
			f.Deletions = events
			if _, _, bad := v.Accept(f); bad != nil {
				t.Fatal(bad.Reason)
			}
			for _, d := range v.Deletions() {
				deletions = append(deletions, d.Seq)
			}
		}

		if !slices.Equal(deletions, []uint64{4}) {
			t.Errorf("with frames of %d seqs, the deletions have the seqs %v, want only 4", frameSize, deletions)
		}
	}
}

// TestNamesOutliveChanges checks that a batch keeps its names while later frames add IDs and use them again.
func TestNamesOutliveChanges(t *testing.T) {
	v := New(filters(t, "**"), 0, math.MaxUint64)
	v.announce([]*api.TopicName{{Id: 3, Name: "a"}, {Id: 4, Name: "old"}, {Id: 5, Name: "old too"}})
	before := v.Topics()
	v.announce([]*api.TopicName{{Id: 4, Name: "new"}, {Id: 500_000, Name: "b"}, {Id: 5, Name: "new too"}})
	after := v.Topics()
	if before.Name(4) != "old" || before.Name(5) != "old too" || after.Name(4) != "new" || after.Name(5) != "new too" {
		t.Error("a reused ID has the wrong name")
	}
	if before.Name(3) != "a" || after.Name(3) != "a" || after.Name(500_000) != "b" {
		t.Fatal("a name is gone")
	}
}

// BenchmarkAccept verifies frames of 256 KiB of messages of 128 B over 1,000 topics.
func BenchmarkAccept(b *testing.B) {
	const perFrame, topics = 1489, 1000
	rng := rand.New(rand.NewPCG(1, 2))
	last := make([]uint64, topics)
	payload := make([]byte, 128)
	_, names := stream(0, topics, nil)
	var frames []*api.Frame
	seq := uint64(0)
	for len(frames) < 64 {
		var records []message.Record
		for range perFrame {
			seq++
			id := rng.IntN(topics)
			records = append(records, message.NewRecord(message.Draft{Payload: payload}, uint32(id), seq, last[id], int64(seq)))
			last[id] = seq
		}
		frames = append(frames, frame(seq, seq, nil, records...))
	}
	frames[0].Topics = names
	b.ReportAllocs()
	var v *Verifier
	for i := range b.N {
		if i%len(frames) == 0 {
			v = New(filters(b, "**"), 0, math.MaxUint64)
		}
		if _, _, bad := v.Accept(frames[i%len(frames)]); bad != nil {
			b.Fatal(bad)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*perFrame), "ns/message")
}

// part is a frame, of which the subscriber takes the messages up to stop.
type part struct {
	records             []message.Record
	scanned, asOf, stop uint64
	deleted             []*api.DeletedTopic
}

// TestResumeWithinAFrame: a subscriber that stops within a frame and resumes is told of a deleted message once. The
// node lists the topics that were empty at some time, and the topic may have got a message since then.
func TestResumeWithinAFrame(t *testing.T) {
	all, names := stream(5, 2, func(i int) int { return []int{0, 1, 0, 0, 1}[i] })
	empty := []*api.DeletedTopic{{TopicId: 1, LastSeq: 2}}
	for name, parts := range map[string][]part{
		"the second node is behind": {
			{[]message.Record{all[0], all[2]}, 3, 5, 1, nil}, {[]message.Record{all[2], all[3]}, 4, 4, 4, empty},
			{[]message.Record{all[4]}, 5, 5, 5, nil},
		},
		"the list is old": {
			{[]message.Record{all[0], all[2], all[3], all[4]}, 5, 4, 3, empty}, {[]message.Record{all[3], all[4]}, 5, 4, 5, nil},
		},
	} {
		told, at, spans := 0, uint64(0), []Span(nil)
		for _, p := range parts {
			v := New(filters(t, "**"), at, math.MaxUint64)
			v.gaps.spans = spans
			f := frame(p.scanned, 5, names, p.records...)
			f.TrimPoints = []*api.TrimPoint{{Filter: "t/1", Seq: 3}}
			f.Deleted = p.deleted
			f.DeletedAsOf = p.asOf
			if _, _, bad := v.Accept(f); bad != nil {
				t.Fatalf("%s: %+v", name, bad)
			}
			for _, g := range v.Gaps() {
				if g.At <= p.stop {
					told++
				}
			}
			at, spans = p.stop, before(v.gaps.spans, p.stop)
		}
		if told != 1 {
			t.Errorf("%s: told %d times, want once", name, told)
		}
	}
}

func TestOnlyLatest(t *testing.T) {
	all, names := stream(6, 2, func(i int) int { return i % 2 })
	for name, c := range map[string]struct {
		after, trimPoint uint64
		seqs             []int
		bad              bool
	}{
		"complete":            {seqs: []int{3, 4, 5, 6}},
		"resumed":             {after: 3, seqs: []int{4, 5, 6}},
		"a value has expired": {trimPoint: 4, seqs: []int{4, 5, 6}},
		"a value is missing":  {seqs: []int{4, 5}, bad: true},
		"a value is outdated": {seqs: []int{1, 4, 5}, bad: true},
		"two values":          {seqs: []int{1, 3}, bad: true},
	} {
		var records []message.Record
		for _, seq := range c.seqs {
			records = append(records, all[seq-1])
		}
		f := frame(6, 6, names, records...)
		f.TrimPoints = []*api.TrimPoint{{Filter: "**", Seq: c.trimPoint}}
		v := New(filters(t, "**"), c.after, math.MaxUint64)
		v.OnlyLatest(4)
		if _, _, bad := v.Accept(f); (bad != nil) != c.bad || len(v.Gaps())+len(v.gaps.spans) > 0 {
			t.Errorf("%s: finding %v, spans %v", name, bad, v.gaps.spans)
		}
	}
}

// TestTopicsAgainstMaps checks that every copy of the table keeps the names that it had.
func TestTopicsAgainstMaps(t *testing.T) {
	all := filters(t, "**")
	rapid.Check(t, func(t *rapid.T) {
		anyID := rapid.SampledFrom([]uint32{
			0, 1, 63, 64, 8191, 8192, 10_000_000,
		})
		v, model := New(all, 0, math.MaxUint64), map[uint32]string{}
		var copies []Topics
		var models []map[uint32]string
		for range rapid.IntRange(1, 10).Draw(t, "frames") {
			var names []*api.TopicName
			for _, id := range rapid.SliceOfN(anyID, 0, 5).Draw(t, "ids") {
				model[id] = rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "name")
				names = append(names, &api.TopicName{Id: id, Name: model[id]})
			}
			v.announce(names)
			copies, models = append(copies, v.Topics()), append(models, maps.Clone(model))
		}
		for i, model := range models {
			for id, want := range model {
				if got := copies[i].Name(id); got != want {
					t.Fatalf("after frame %d, ID %d has the name %q, want %q", i, id, got, want)
				}
			}
		}
	})
}
