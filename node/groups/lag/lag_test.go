package lag

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/recovery"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"
)

// world is a state machine without Raft, and a list of all its messages.
type world struct {
	*Measurer
	t     rapid.TB
	state *raftfsm.FSM
	index uint64
	now   time.Duration // both the time and the uptime
	all   []stored      // seq i+1 at i
	cold  uint64        // surveys believe that the files up to this seq are in the object store
}

type stored struct {
	topic string
	time  time.Duration
}

func newWorld(t rapid.TB, segmentBytes int64) *world {
	topics, recent := topic.NewTable(), tip.New(tip.MinBytes)
	h, err := segments.Open(segments.Options{FS: disk.NewMem(1).Mount(), Dir: "data", Topics: topics, MaxSealed: 2})
	w := &world{t: t, now: time.Hour, state: raftfsm.New(raftfsm.Options{Topics: topics, Tip: recent, History: h})}
	w.check(err)
	w.Measurer = New(Options{
		State: w.state, Now: w.clock,
		Source: recovery.Source{History: h, Tip: recent, Topics: topics, TrimPoints: w.state.AllTrimPoints},
	})
	w.limits.time = time.Hour
	w.check(w.command(raftfsm.Genesis{
		Cluster: raftfsm.ClusterID{1}, Settings: raftfsm.Settings{SegmentBytes: segmentBytes, PayloadLimit: 1 << 20},
	}))
	return w
}

func (w *world) check(err error) {
	w.t.Helper()
	must.OK(w.t, err)
}

func (w *world) clock() raftfsm.Clock { return raftfsm.Clock{Time: int64(w.now), Uptime: int64(w.now)} }

func (w *world) apply(entry []byte) error {
	w.index++
	return w.state.Apply(&raft.Log{Index: w.index, Data: entry}).(raftfsm.Result).Err
}

func (w *world) command(c any) error {
	err := w.apply(raftfsm.Encode(c))
	w.build()
	return err
}

// publish stores a message of 240 bytes for each name.
func (w *world) publish(names ...string) {
	var b message.Builder
	for _, name := range names {
		b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: make([]byte, 200)}})
		w.all = append(w.all, stored{name, w.now})
	}
	w.check(w.apply(raftfsm.EncodePublish(w.clock(), [][]byte{b.Encode(nil, message.ProducerID{})})))
	w.build()
}

func (w *world) build() {
	h := w.o.Source.History
	for more := true; more; {
		var err error
		more, err = h.BuildOne()
		w.check(err)
	}
	for _, m := range h.Proposals() {
		w.check(w.apply(raftfsm.Encode(segments.Edit{Add: []segments.FileMeta{m}})))
	}
}

func (w *world) setRule(r retention.Rule) {
	if r.Filter == retention.WholeStream {
		w.check(w.command(raftfsm.SetRetention{Retention: raftfsm.Retention{Age: r.Age, Bytes: r.Bytes}}))
	} else {
		w.check(w.command(raftfsm.SetRules{Rules: []retention.Rule{r}}))
	}
}

// trim deletes the matching messages before a seq. For the whole stream, it deletes the ranges before that of the seq.
// It does nothing if they are already deleted.
func (w *world) trim(filter string, seq uint64) {
	rule := retention.Rule{Filter: filter, Age: 1}
	w.setRule(rule)
	w.now += time.Second
	if m := w.o.Source.History.Manifest(); filter != retention.WholeStream {
		_ = w.command(raftfsm.Trim{Uptime: int64(w.now), Points: []raftfsm.RulePoint{{Rule: rule, Seq: seq}}})
	} else if seq = min(seq, m.End()); seq >= m.Oldest() {
		_ = w.command(raftfsm.Expire{Uptime: int64(w.now), Oldest: m.Files[m.Find(seq)].First})
	}
	w.setRule(retention.Rule{Filter: filter})
}

// delete deletes a topic, if it has a message left. In w.all, its messages move to a topic that no group reads.
func (w *world) delete(name string) {
	end := w.state.End()
	w.check(w.command(raftfsm.Delete{Filter: name, AsOf: end}))
	if w.state.End() == end {
		return
	}
	w.all = append(w.all, stored{topic.Deletions, w.now})
	for i := range w.all {
		if w.all[i].topic == name {
			w.all[i].topic = topic.Deletions
		}
	}
}

// forget forgets the topics whose messages are all deleted.
func (w *world) forget() {
	var c raftfsm.Forget
	for id := range w.o.Source.Topics.Len() {
		c.Topics = append(c.Topics, id)
	}
	_ = w.command(c)
}

func (w *world) survey() *Survey {
	s := w.Survey()
	s.cold = &w.cold
	return s
}

// measure also returns the work that was done, or -1 if none was allowed.
func (w *world) measure(g Group) (slots []Lag, examined int64) {
	examined = -1
	slots, err := w.survey().Measure(context.Background(), g, func() (func(int64), error) {
		return func(n int64) { examined = n }, nil
	})
	w.check(err)
	return slots, examined
}

func (w *world) total(g Group) Lag {
	slots, _ := w.measure(g)
	return Total(slots)
}

// unhandled returns the seqs of the messages of a slot up to a seq, and whether a wanted one was deleted.
func (w *world) unhandled(g Group, number int, until uint64) (seqs []uint64, lost bool) {
	f := parse(g.Filters).InSlot(topic.Slot{Number: number, Count: len(g.Slots), KeyLevels: g.KeyLevels})
	p, points := g.Slots[number].Position, w.state.AllTrimPoints()
	for seq := p.Seq + 1; seq <= until; seq++ {
		m := w.all[seq-1]
		switch {
		case !f.Match(m.topic):
		case seq < points.Of(m.topic):
			lost = lost || seq > p.Latest
		case seq > p.Latest || !slices.ContainsFunc(w.all[seq:p.Latest], func(x stored) bool { return x.topic == m.topic }):
			seqs = append(seqs, seq)
		}
	}
	return seqs, lost
}

func group(filters ...string) Group {
	return Group{Name: "g", Filters: filters, Slots: make([]Slot, 1)}
}

var (
	names   = rapid.SampledFrom([]string{"a/x/1", "a/x/2", "a/y/1", "a/y/2", "a/z", "b/x", "b/y", "c"})
	filters = rapid.SampledFrom([][]string{{"**"}, {"a/**"}, {"a/*/1", "c"}, {"b/x"}, {"a/x/**", "b/**"}, {"none/**"}})
)

func drawGroup(rt *rapid.T) Group {
	return Group{
		Name: "g", Filters: filters.Draw(rt, "filters"), KeyLevels: rapid.IntRange(0, 2).Draw(rt, "key"),
		Slots: make([]Slot, rapid.IntRange(1, 3).Draw(rt, "slots")),
	}
}

// TestAgainstModel compares measurements with a walk through all messages. With enough work, they must be exact.
// Without, they must be true.
func TestAgainstModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w, g := newWorld(rt, 4<<10), drawGroup(rt)
		exact := rapid.Bool().Draw(rt, "exact")
		w.limits.lookups = rapid.SampledFrom([]int{0, 4096}).Draw(rt, "lookups")
		if !exact {
			w.limits.countBytes = rapid.SampledFrom([]int64{1, 1000, 1 << 20}).Draw(rt, "count bytes")
			w.limits.fileBytes = rapid.SampledFrom([]int64{0, 1, 5000, 1 << 20}).Draw(rt, "file bytes")
		}
		seq := func() uint64 { return rapid.Uint64Max(uint64(len(w.all))).Draw(rt, "seq") }
		slot := func() *Slot { return &g.Slots[rapid.IntRange(0, len(g.Slots)-1).Draw(rt, "slot")] }
		publish := func(rt *rapid.T) {
			w.now += time.Second
			w.publish(rapid.SliceOfN(names, 1, 20).Draw(rt, "topics")...)
		}
		rt.Repeat(map[string]func(*rapid.T){
			"publish":      publish,
			"publish more": publish,
			"seek":         func(*rapid.T) { slot().Position = verify.Position{Seq: seq()} },
			"catch up":     func(*rapid.T) { slot().Position = verify.Position{Seq: uint64(len(w.all))} },
			"other group":  func(rt *rapid.T) { g = drawGroup(rt) },
			"trim": func(rt *rapid.T) {
				w.trim(rapid.SampledFrom([]string{"**", "a/**", "a/x/**", "b/x"}).Draw(rt, "rule"), seq()+1)
			},
			"delete": func(rt *rapid.T) { w.delete(names.Draw(rt, "topic")) },
			"forget": func(*rapid.T) { w.forget() },
			"estimate": func(rt *rapid.T) {
				if exact {
					rt.Skip()
				}
				if rapid.Bool().Draw(rt, "cold") {
					w.cold = w.o.Source.History.Manifest().End()
				} else if a, b := seq(), seq(); a < b {
					slot().Position = verify.Position{Seq: a, Latest: b}
				}
			},
			"measure":      func(*rapid.T) { w.compare(g, exact) },
			"measure more": func(*rapid.T) { w.compare(g, exact) },
			"count":        func(rt *rapid.T) { w.compareCount(g, seq(), exact) },
		})
		w.compare(g, exact)
	})
}

func (w *world) compareAmount(got segments.Amount, want int, exact bool) {
	w.t.Helper()
	n := uint64(want)
	if got.Low > min(n, got.Estimate) || got.High < max(n, got.Estimate) || exact && !got.Exact() {
		w.t.Fatalf("got %+v messages, want %d", got, want)
	}
}

func (w *world) compare(g Group, exact bool) {
	slots, _ := w.measure(g)
	for i, got := range slots {
		seqs, lost := w.unhandled(g, i, uint64(len(w.all)))
		w.compareAmount(got.Messages, len(seqs), exact)
		alarm := !lost && got.Loss == CertainLoss || exact && got.Loss == PossibleLoss
		deleted := w.state.TrimPoints().Deletions().Count() > 0 // w.all no longer shows what had expired before that
		if lost && got.Loss == NoLoss || alarm && !deleted {
			w.t.Fatalf("slot %d: got loss %d, but lost is %v", i, got.Loss, lost)
		}
		if len(seqs) == 0 {
			if got.Oldest != 0 || exact && got.Age != 0 {
				w.t.Fatalf("slot %d has no messages, but got %+v", i, got)
			}
			continue
		}
		age := w.now - w.all[seqs[0]-1].time
		right := got.Age == age && got.Oldest == seqs[0]
		if got.AgeEstimated {
			right = !exact && got.Age >= age-age/16
		}
		if !right {
			w.t.Fatalf("slot %d: got %+v, want seq %d with age %v", i, got, seqs[0], age)
		}
	}
}

func (w *world) compareCount(g Group, until uint64, exact bool) {
	want := 0
	for i := range g.Slots {
		seqs, _ := w.unhandled(g, i, until)
		want += len(slices.DeleteFunc(seqs, func(seq uint64) bool { return !topic.Covers("a/**", w.all[seq-1].topic) }))
	}
	got, err := w.survey().Count(context.Background(), g, "a/**", slices.Repeat([]uint64{until}, len(g.Slots)), nil)
	w.check(err)
	w.compareAmount(got, want, exact)
}

func TestIdleGroupNeedsNoWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newWorld(t, 4<<10), group("a/**")
		w.publish("a/x")
		g.Slots[0].Position.Seq = 1
		for i := range 10 {
			w.publish(slices.Repeat([]string{"b"}, 50)...)
			w.trim("**", w.state.End()) // which passes the position
			if slots, examined := w.measure(g); slots[0] != (Lag{}) || i > 0 && examined != -1 {
				t.Fatalf("measurement %d: got %+v after work of %d", i, slots[0], examined)
			}
		}
		w.publish("a/x")
		if got := w.total(g); got.Oldest != w.state.End() || got.Loss != NoLoss || w.levels != 0 {
			t.Errorf("after a message: got %+v, and %d watched levels", got, w.levels)
		}
		w.publish("b")
		w.total(g)
		w.Sweep()
		if w.levels == 0 {
			t.Error("the group is quiet again, but has no watcher")
		}
		time.Sleep(Keep + time.Second)
		w.Sweep()
		if w.levels != 0 || len(w.groups) != 0 {
			t.Errorf("%d levels and %d groups are left", w.levels, len(w.groups))
		}
	})
}

// TestWorkDoesNotGrowWithTheLag has one group that is measured all the time, and others that are measured late.
func TestWorkDoesNotGrowWithTheLag(t *testing.T) {
	w, g := newWorld(t, 16<<10), group("a/**")
	w.limits.countBytes, w.limits.fileBytes = 16<<10, 32<<10
	const rounds, perRound = 200, 10
	w.publish("a/x", "a/y")
	g.Slots[0].Position.Seq = 2
	for i := range uint64(rounds) {
		w.publish(slices.Repeat([]string{"a/x", "b", "a/y", "b"}, perRound/2)...)
		if slots, examined := w.measure(g); slots[0].Messages.Low != (i+1)*perRound || examined > 32<<10 {
			t.Fatalf("round %d: got %+v after work of %d", i, slots[0], examined)
		}
	}
	g.Name = "late"
	slots, examined := w.measure(g)
	const oneStep = 256 << 10 // a direct read, which joins small files; the whole lag has four times as much
	if got := slots[0].Messages.Estimate; got < rounds*perRound*0.9 || got > rounds*perRound*1.1 || examined > oneStep {
		t.Errorf("got %+v after work of %d", slots[0], examined)
	}
	g.Name, w.cold = "cold", w.state.End()
	w.now += time.Hour
	slots, examined = w.measure(g)
	if got := slots[0]; got.Messages.Low == 0 || !got.AgeEstimated || got.Age != time.Hour || examined > 10 {
		t.Errorf("in the object store: got %+v after work of %d", got, examined)
	}
}

func TestRefusedWorkIsNotDone(t *testing.T) {
	w, g := newWorld(t, 4<<10), group("a")
	w.publish("a")
	refusal := errors.New("no")
	if _, err := w.Survey().Measure(t.Context(), g, func() (func(int64), error) { return nil, refusal }); err != refusal {
		t.Errorf("got %v", err)
	}
	if got := w.total(g); got.Messages.Low != 1 {
		t.Errorf("afterwards: got %+v", got)
	}
}

func TestStalledCountsFromTheLastCommit(t *testing.T) {
	w, g := newWorld(t, 4<<10), group("a")
	w.now += time.Hour // the position is older than the message
	w.publish("a", "a")
	w.now += time.Minute
	if got := w.total(g); got.Stalled != time.Minute {
		t.Errorf("got %+v", got)
	}
	g.Slots[0] = Slot{Position: verify.Position{Seq: 1}, Moved: int64(w.now - time.Second)}
	if got := w.total(g); got.Stalled != time.Second || got.Age != time.Minute {
		t.Errorf("while it catches up: got %+v", got)
	}
}

// TestStartAtFirstLosesNothingOld has a group that asks for whatever the cluster keeps.
func TestStartAtFirstLosesNothingOld(t *testing.T) {
	w, g := newWorld(t, 4<<10), group("**")
	w.publish("a/x", "b", "a/x")
	w.trim("a/**", 4)
	v := verify.Position{Cluster: "c", Filters: g.Filters, History: verify.History{End: 3}}
	text, _, _ := strings.Cut(v.String(), "&sum=")
	text += "&unread=%2A%2A"
	p, err := verify.ParsePosition(fmt.Sprintf("%s&sum=%08x", text,
		crc32.Checksum([]byte(text), crc32.MakeTable(crc32.Castagnoli))))
	w.check(err)
	g.Slots[0].Position = p
	if got := w.total(g); got.Loss != NoLoss || got.Messages.High != 1 {
		t.Errorf("got %+v", got)
	}
	w.publish("a/x")
	w.trim("a/**", 5)
	if got := w.total(g); got.Loss != CertainLoss {
		t.Errorf("after a newer message was deleted: got %+v", got)
	}
}

// TestLossBeforeThePosition has a group that has passed an expired message, and stopped before the one that reveals it.
func TestLossBeforeThePosition(t *testing.T) {
	for _, c := range []struct {
		expired string
		merged  bool
		want    Loss
	}{{"a/x", false, CertainLoss}, {"a/x", true, PossibleLoss}, {"a/other", false, NoLoss}, {"a/other", true, NoLoss}} {
		w, g := newWorld(t, 4<<10), group("a/x", "b")
		w.publish("a/x", c.expired, "b", "a/x")
		w.trim("a/**", 3)
		passed := verify.Span{Filter: "a/**", From: 1, After: 1, Last: 2, Until: 4, Merged: c.merged}
		g.Slots[0].Position = verify.Position{Seq: 3, Spans: []verify.Span{passed}}
		if got := w.total(g); got.Loss != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestRisk(t *testing.T) {
	const minute, hour = int64(time.Minute), int64(time.Hour)
	for _, c := range []struct {
		rules []retention.Rule
		want  string
	}{
		{nil, "false 0s false "},
		{[]retention.Rule{{Filter: "**", Age: 2 * hour}}, "true 1h0m0s false **"},
		{[]retention.Rule{{Filter: "a/**", Age: 70 * minute}}, "true 10m0s true a/**"},
		{[]retention.Rule{{Filter: "**", Age: 2 * hour}, {Filter: "a/old", Age: minute}}, "true 0s true a/old"},
		{[]retention.Rule{{Filter: "a/new", Age: 70 * minute}}, "true 1h10m0s false a/new"},
		{[]retention.Rule{{Filter: "a/handled", Age: minute}, {Filter: "b/**", Age: minute}}, "false 0s false "},
		{[]retention.Rule{{Filter: "a/**", KeepLast: 1}}, "false 0s false "},
		// The unhandled messages of a/** have 24,240 bytes. Those of b have as many.
		{[]retention.Rule{{Filter: "a/**", Bytes: 40_000}}, "false 0s false "},
		{[]retention.Rule{{Filter: "a/**", Bytes: 25_000}, {Filter: "**", Age: 2 * hour}}, "true 1h0m0s true a/**"},
		{[]retention.Rule{{Filter: "**", Bytes: 1 << 20}}, "false 0s false "},
		{[]retention.Rule{{Filter: "**", Bytes: 1000}}, "false 0s true **"},
	} {
		w, g := newWorld(t, 4<<10), group("a/**")
		w.publish(slices.Repeat([]string{"a/handled"}, 100)...)
		g.Slots[0].Position.Seq = 100
		w.publish("a/old")
		w.now += time.Hour
		for range 10 {
			w.publish(slices.Repeat([]string{"a/new", "b"}, 10)...)
		}
		for _, r := range c.rules {
			w.setRule(r)
		}
		l := w.total(g)
		if got := fmt.Sprint(l.Expires, l.ExpiresIn, l.Soon) + " " + l.Policy; got != c.want {
			t.Errorf("%+v: got %q, want %q", c.rules, got, c.want)
		}
	}
}

// TestWaitingCallerBlocksNobody matters because the leader measures the groups of all tenants in one goroutine.
func TestWaitingCallerBlocksNobody(t *testing.T) {
	w := newWorld(t, 1<<20)
	w.publish("a")
	g := Group{Name: "g", Filters: []string{"a"}, Slots: make([]Slot, 1)}
	lags, err := w.survey().Measure(t.Context(), g, func() (func(int64), error) {
		other := make(chan Lag, 1)
		go func() { other <- w.total(g) }()
		select {
		case <-other:
			return func(int64) {}, nil
		case <-time.After(30 * time.Second):
			return nil, errors.New("another measurement waits for this one's quota")
		}
	})
	w.check(err)
	if m := lags[0].Messages; m.Low != 1 || m.High != 1 {
		t.Errorf("got %+v, want 1 message", m)
	}
}

// A measurement can wait for the object store. Those behind it must still end with their own context.
func TestWaitForAnotherMeasurementEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, g := &Survey{measurer: New(Options{})}, Group{Name: "busy"}
		if _, err := s.measurer.lock(t.Context(), g); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.Measure(ctx, g, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the error of the context", err)
		}
	})
}

// A slot without lag may be moved forward. So no message of a name that was deleted and used again may be overlooked.
func TestReusedName(t *testing.T) {
	for count := range uint64(3) {
		for position := range uint64(5) {
			w, g := newWorld(t, 1<<20), group("a")
			w.publish("a", "a")
			w.check(w.command(raftfsm.Delete{Filter: "a", AsOf: 2}))
			w.publish("b", "b")
			for range count {
				w.publish("a")
			}
			g.Slots[0].Position.Seq = position
			if got := w.total(g).Messages; got.Low != count || got.High != count {
				t.Errorf("after seq %d: got %+v, want %d", position, got, count)
			}
		}
	}
}

func TestMessagesBeforeTheStartTimeAreNoLag(t *testing.T) {
	w, g := newWorld(t, 4<<10), group("**")
	start := w.now + time.Minute
	g.Slots[0].Position.NotBefore = int64(start)
	check := func(messages, oldest uint64) {
		t.Helper()
		if got := w.total(g); got.Messages.High != messages || got.Oldest != oldest || got.Loss != NoLoss {
			t.Errorf("%v after the start: got %+v, want %d messages from seq %d", w.now-start, got, messages, oldest)
		}
	}
	for range 50 {
		w.publish("a")
		w.now += time.Second
	}
	check(0, 0)
	w.now = start
	check(0, 0)
	for range 50 {
		w.publish("a")
	}
	check(50, 51)
	w.trim(retention.WholeStream, 90)
	if got := w.total(g); got.Loss == NoLoss {
		t.Errorf("after retention has passed the start: got %+v, want a loss", got)
	}
}
