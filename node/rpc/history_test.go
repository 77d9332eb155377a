package rpc

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/status/failure"
	"chorale/raftfsm"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// past is a node, and a naive model of its history: a list of all messages that were ever published.
type past struct {
	*rig
	*rand.Rand
	c    *client.Client
	all  []pastMessage     // seq i+1 at i
	born map[string]uint64 // the first seq of each topic that isn't forgotten
	kept map[string]bool   // the topics that were deleted, and aren't forgotten
	seen map[string]int    // how often the test has met each case
	// cutIn counts down with each response. At 0, the connection breaks.
	cutIn atomic.Int64
}

type pastMessage struct {
	seq, born uint64
	topic     string
	time      time.Time
	deleted   bool
	removedAt uint64 // the seq of the deletion of its topic, or 0
	reborn    bool   // the topic was deleted, and used again before it was forgotten
}

var (
	pastFilters = [][]string{{"**"}, {"a/**"}, {"a/1"}, {"a/*/2", "b/**"}, {"k/**"}, {"b/x/3", "k/0"}, {"nothing/**"}}
	pastTrimmed = retention.Rule{Filter: "a/**", Bytes: 1 << 50}
	pastKept    = retention.Rule{Filter: "k/**", KeepLast: 10_000}
)

// TestHistoryAgainstModel compares all reads of the past with the model, through the Go client. The streams are long
// enough to leave the tip and to be merged. Connections break at random.
func TestHistoryAgainstModel(t *testing.T) {
	t.Parallel()
	runs := 4
	if testing.Short() {
		runs = 1
	}
	seen := map[string]int{}
	for seed := range uint64(runs) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			p := newPast(t, seed, seen)
			for round := range 12 {
				p.publish()
				if round > 3 {
					p.remove()
				}
				for range 6 {
					p.checkReads()
				}
				p.checkLoads()
			}
		})
	}
	for _, want := range []string{
		"value", "lost value", "deleted value", "appeared", "changed", "gap", "refused at a gap",
	} {
		if seen[want] == 0 {
			t.Errorf("the case %q never happened: %v", want, seen)
		}
	}
}

// TestDiffOfAReusedName has each moment before and after the deletion of a name that is used again at once.
func TestDiffOfAReusedName(t *testing.T) {
	t.Parallel()
	p := newPast(t, 0, nil)
	p.Publish("x", "b/1", "b/1")
	must.Get(p.access.Delete(t.Context(), &api.DeleteRequest{Filter: "b/1"}))
	p.Publish("x", "other", "other", "b/1")
	first := p.State().End()
	p.Publish("x", "other", "b/1", "b/1")

	for since := uint64(1); since < p.State().End(); since++ {
		var got []bool
		for c, err := range p.c.Diff(t.Context(), client.DiffOptions{Filters: []string{"b/*"}, Since: client.AtSeq(since)}) {
			got = append(got, must.Get(c, err).Appeared)
		}
		if want := []bool{since < first}; !slices.Equal(got, want) {
			t.Errorf("since seq %d: Appeared is %v, want %v", since, got, want)
		}
	}
}

// TestHistoryBesideExpiredTopics reads a range in which a subtree had no topics. That retention has emptied the subtree
// is no gap, although the read can't close its spans, because another topic has lost messages around its end.
func TestHistoryBesideExpiredTopics(t *testing.T) {
	t.Parallel()
	p := newPast(t, 0, nil)
	p.Publish("x", "a/early", "b/1", "k/0", "b/1", "k/0", "a/late", "k/0")
	newest := func() uint64 {
		if files := p.Catalog().Files(); len(files) > 0 {
			return files[len(files)-1].First
		}
		return 0
	}
	for newest() <= 7 {
		p.Publish(strings.Repeat("x", 6000), "b/2")
	}
	id := func(name string) uint32 {
		id, _ := p.Stream().Source().Topics.Lookup(name)
		return id
	}
	p.propose(raftfsm.TrimTopics{Rule: pastKept, Points: []retention.TopicPoint{{ID: id("k/0"), Seq: 6}}})
	for _, command := range []any{
		raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: pastTrimmed, Seq: newest()}}},
		raftfsm.Forget{Topics: []uint32{id("a/early"), id("a/late")}},
	} {
		if !p.propose(command) {
			t.Fatalf("%T was rejected", command)
		}
		for _, c := range []struct {
			from  client.Start
			until uint64
			gap   bool
		}{
			{client.AfterSeq(1), 4, false}, {client.First(), 4, false}, {client.First(), 6, false},
			{client.AfterSeq(0), 4, true}, {client.AfterSeq(1), 6, true},
		} {
			var r result
			p.subscribe(&r, client.SubscribeOptions{Filters: []string{"**"}, From: c.from, Until: client.AtSeq(c.until)})
			if c.gap != errors.Is(r.err, client.ErrExpired) || !c.gap && !slices.Equal(r.seqs, []uint64{2, 4}) {
				t.Errorf("after %T, the read from %v to %d has %v and the error %v", command, c.from, c.until, r.seqs, r.err)
			}
		}
	}
}

func newPast(t *testing.T, seed uint64, seen map[string]int) *past {
	p := &past{rig: newRig(t, true), Rand: rand.New(rand.NewPCG(seed, 1)), born: map[string]uint64{}, seen: seen}
	p.kept = map[string]bool{}
	cut := func(
		ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := open(ctx, d, c, method, o...)
		return fusedStream{s, &p.cutIn}, err
	}
	p.c = must.Get(client.Dial([]string{p.conn.Target()}, client.Options{
		Nodes: client.GivenOnly, ConnectTimeout: -1, DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(cut)},
	}))
	t.Cleanup(func() { p.c.Close() })
	for _, r := range []retention.Rule{pastTrimmed, pastKept} {
		must.Get(p.access.SetRetention(t.Context(), &api.SetRetentionRequest{
			Policy: &api.RetentionPolicy{Filter: r.Filter, MaxBytes: uint64(r.Bytes), KeepLast: uint64(r.KeepLast)},
		}))
	}
	return p
}

// fusedStream breaks when a counter reaches 0.
type fusedStream struct {
	grpc.ClientStream
	left *atomic.Int64
}

func (s fusedStream) RecvMsg(m any) error {
	if s.left.Add(-1) == 0 {
		return status.Error(codes.Unavailable, "cut by the test")
	}
	return s.ClientStream.RecvMsg(m)
}

func (p *past) end() uint64 { return uint64(len(p.all)) }

func (p *past) publish() {
	before := p.end()
	for range 8 {
		names := make([]string, 1+p.IntN(20))
		for i := range names { // high numbers are rare
			names[i] = fmt.Sprint([]string{"a/", "a/x/", "b/x/", "k/"}[p.IntN(4)], p.IntN(1+p.IntN(1+p.IntN(20))))
		}
		p.Publish(strings.Repeat("x", p.IntN(6000)), names...)
	}
	p.noteForgotten(before)
	p.cutIn.Store(0)
	s := must.Get(p.c.Subscribe(p.t.Context(), client.SubscribeOptions{
		Filters: []string{"**"}, From: client.AfterSeq(before), Until: client.AtTip(),
	}))
	defer s.Close()
	for d, err := range s.Messages(p.t.Context()) {
		must.Get(d, err)
		if p.born[d.Topic] == 0 {
			p.born[d.Topic] = d.Seq
		}
		p.all = append(p.all, pastMessage{
			seq: d.Seq, born: p.born[d.Topic], topic: d.Topic, time: d.Time, reborn: p.kept[d.Topic],
		})
	}
}

// propose reports whether the state machine has accepted a command.
func (p *past) propose(command any) bool {
	err := p.Raft().Propose(p.t.Context(), command)
	if err != nil && !errors.As(err, new(failure.Rejection)) {
		p.t.Fatal(err)
	}
	return err == nil
}

// deleteBefore deletes messages in the model.
func (p *past) deleteBefore(filter string, seq uint64) {
	for i := range p.all[:seq-1] {
		p.all[i].deleted = p.all[i].deleted || topic.Covers(filter, p.all[i].topic)
	}
}

// remove deletes messages in one of the ways that a cluster has. It proposes what a leader would propose later.
func (p *past) remove() {
	files, table := p.Catalog().Files(), p.Stream().Source().Topics
	if len(files) == 0 {
		return
	}
	switch start := files[p.IntN(len(files))].First; p.IntN(7) {
	case 0, 1:
		if p.propose(raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: pastTrimmed, Seq: start}}}) {
			p.deleteBefore(pastTrimmed.Filter, start)
		}
	case 2, 3:
		for range 20 {
			m := p.all[p.IntN(len(p.all))]
			id, _ := table.Lookup(m.topic)
			if m.born == p.born[m.topic] &&
				p.propose(raftfsm.TrimTopics{Rule: pastKept, Points: []retention.TopicPoint{{ID: id, Seq: m.seq + 1}}}) {
				p.deleteBefore(m.topic, m.seq+1)
			}
		}
	case 4:
		var kept int64
		for _, f := range files[len(files)/4:] {
			kept += f.Bytes
		}
		p.propose(raftfsm.SetRetention{Retention: raftfsm.Retention{Bytes: kept}}) // the service would see a conflict
		p.propose(raftfsm.Expire{Oldest: files[len(files)/8].First})
		p.propose(raftfsm.SetRetention{})
		p.deleteBefore("**", p.Catalog().Files()[0].First)
	default:
		p.deleteTopics([]string{"b/x/*", "b/x/1", "b/x/2", "b/x/12"}[p.IntN(4)])
	}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(p.born)), slices.Collect(maps.Keys(p.kept))) {
		id, known := table.Lookup(name)
		if known && name[len(name)-1]%2 == 0 {
			p.propose(raftfsm.Forget{Topics: []uint32{id}})
		}
	}
}

// deleteTopics deletes topics on request. It spares those whose messages have all expired.
func (p *past) deleteTopics(filter string) {
	if done := must.Get(p.access.Delete(p.t.Context(), &api.DeleteRequest{Filter: filter})); done.Topics > 0 {
		at := time.Unix(0, p.State().View().LastTime)
		p.all = append(p.all, pastMessage{seq: done.Seq, topic: topic.Deletions, time: at})
	}
	victims := map[string]bool{}
	for _, m := range p.all {
		victims[m.topic] = victims[m.topic] || !m.deleted && topic.Covers(filter, m.topic)
	}
	for i, m := range p.all {
		if victims[m.topic] && m.removedAt == 0 {
			p.all[i].deleted, p.all[i].removedAt, p.kept[m.topic] = true, p.end(), true
			delete(p.born, m.topic)
		}
	}
}

// noteForgotten removes the topics that the node has forgotten from the model.
func (p *past) noteForgotten(before uint64) {
	names := p.Stream().Source().Topics.View()
	forgotten := func(name string) bool {
		id, _ := names.Lookup(name)
		return names.Name(id) != name || names.First(id) > before
	}
	maps.DeleteFunc(p.born, func(name string, _ uint64) bool { return forgotten(name) })
	maps.DeleteFunc(p.kept, func(name string, _ bool) bool { return forgotten(name) })
}

// moment returns a random moment and its seq. It gives a time only if no message around it is deleted.
func (p *past) moment() (client.Moment, uint64) {
	seq := p.Uint64N(p.end() + 1)
	if seq == 0 || p.IntN(3) > 0 {
		return client.AtSeq(seq), seq
	}
	at := p.all[seq-1].time.Truncate(time.Microsecond)
	for seq < p.end() && !p.all[seq].time.Truncate(time.Microsecond).After(at) {
		seq++
	}
	if p.all[seq-1].deleted || seq < p.end() && p.all[seq].deleted {
		return client.AtSeq(seq), seq
	}
	return client.AtTime(at), seq
}

// result is what a read has returned.
type result struct {
	seqs []uint64
	gaps []client.Gap
	err  error
}

func (r *result) onExpired(e client.Gap) { r.gaps = append(r.gaps, e) }

func (r *result) collect(messages iter.Seq2[client.Delivery, error]) {
	for d, err := range messages {
		r.err = err
		if err == nil {
			r.seqs = append(r.seqs, d.Seq)
		}
	}
}

func (p *past) subscribe(r *result, o client.SubscribeOptions) {
	o.BatchBytes = 32 << 10
	s, err := p.c.Subscribe(p.t.Context(), o)
	r.err = err
	if err == nil {
		defer s.Close()
		r.collect(s.Messages(p.t.Context()))
	}
}

// checkReads checks each kind of read once.
func (p *past) checkReads() {
	ctx, list := p.t.Context(), pastFilters[p.IntN(len(pastFilters))]
	filters := must.Get(topic.ParseFilters(list...))
	since, low := p.moment()
	until, high := p.moment()
	if low > high {
		since, low, until, high = until, high, since, low
	}
	var between, state, changes []pastMessage
	for _, m := range p.all[:high] {
		if !filters.Match(m.topic) {
			continue
		}
		if m.seq > low {
			between = append(between, m)
		}
		if !slices.ContainsFunc(p.all[m.seq:high], func(x pastMessage) bool { return x.topic == m.topic }) {
			if m.removedAt == 0 || m.removedAt > high {
				state = append(state, m)
			}
			if m.seq > low {
				changes = append(changes, m)
			}
		}
	}
	reads := map[string]func(*result, func(client.Gap)) []pastMessage{
		"forward": func(r *result, on func(client.Gap)) []pastMessage {
			p.subscribe(r, client.SubscribeOptions{Filters: list, From: client.AfterSeq(low), Until: until, OnExpired: on})
			return between
		},
		"backward": func(r *result, on func(client.Gap)) []pastMessage {
			o := client.BackwardOptions{Filters: list, From: client.AfterSeq(low), Until: until, OnExpired: on}
			r.collect(p.c.Backward(ctx, o))
			reversed := slices.Clone(between)
			slices.Reverse(reversed)
			return reversed
		},
		"state": func(r *result, on func(client.Gap)) []pastMessage {
			p.subscribe(r, client.SubscribeOptions{Filters: list, From: client.Latest(), Until: until, OnExpired: on})
			return state
		},
		"diff": func(r *result, on func(client.Gap)) []pastMessage {
			for c, err := range p.c.Diff(ctx, client.DiffOptions{Filters: list, Since: since, Until: until, OnExpired: on}) {
				r.err = err
				if err != nil {
					break
				}
				r.seqs = append(r.seqs, c.Seq)
				p.seen[map[bool]string{true: "appeared", false: "changed"}[c.Appeared]]++
				m := p.all[c.Seq-1]
				beginningLost := m.reborn && p.all[m.born-1].deleted
				if c.Appeared != (m.born > low) && (c.Appeared || !beginningLost) {
					p.t.Errorf("diff after %d: %s begins at %d, but Appeared is %t", low, c.Topic, m.born, c.Appeared)
				}
			}
			return changes
		},
	}
	for _, kind := range []string{"forward", "backward", "state", "diff"} {
		var r result
		on := r.onExpired
		if p.IntN(4) == 0 {
			on = nil
		}
		p.cutIn.Store(0)
		if p.IntN(25) == 0 {
			p.cutIn.Store(2 + p.Int64N(4))
		}
		want := reads[kind](&r, on)
		if err := p.compare(kind, r, want, on == nil); err != nil {
			p.t.Fatalf("%s of %v in (%d, %d]: %v\ngot %v\ngaps %v", kind, list, low, high, err, r.seqs, r.gaps)
		}
	}
	if len(state) > 0 {
		m := state[p.IntN(len(state))]
		d, err := p.c.Get(ctx, m.topic, client.GetOptions{At: until})
		// The gap of a deleted topic can be that of an earlier one with its name.
		missing := errors.Is(err, client.ErrExpired) || m.removedAt > 0 && errors.Is(err, client.ErrNoMessage)
		if m.deleted && !missing || !m.deleted && d.Seq != m.seq {
			p.t.Fatalf("%s at %d: seq %d, error %v; want %+v", m.topic, high, d.Seq, err, m)
		}
	}
}

// compare checks that a read has delivered the wanted messages that are kept, and has reported all others.
func (p *past) compare(kind string, r result, want []pastMessage, strict bool) error {
	values := kind == "state" || kind == "diff"
	if strict && errors.Is(r.err, client.ErrExpired) && p.Stream().Source().TrimPoints().ExpiredBefore() > 0 {
		p.seen["refused at a gap"]++
		want = slices.DeleteFunc(slices.Clone(want), isDeleted)
		want = want[:min(len(want), len(r.seqs))]
	} else if r.err != nil {
		return r.err
	}
	var kept []uint64
	for _, m := range want {
		switch {
		case !m.deleted:
			kept = append(kept, m.seq)
			p.seen["value"]++
		case m.removedAt > 0: // a deletion is no gap
			p.seen["deleted value"]++
		case strict && topic.Covers(pastKept.Filter, m.topic): // replaced messages don't end a read
		case !slices.ContainsFunc(r.gaps, func(e client.Gap) bool { return covers(e, m) }):
			return fmt.Errorf("no gap covers %+v", m)
		case values:
			p.seen["lost value"]++
		default:
			p.seen["gap"]++
		}
	}
	if !slices.Equal(r.seqs, kept) {
		return fmt.Errorf("want %v", kept)
	}
	for _, e := range r.gaps { // only a gap for a filter, or for a topic that may not have changed, can be a false alarm
		if e.Cause == client.CauseDeleted ||
			e.Certain && kind != "diff" && !slices.ContainsFunc(want, func(m pastMessage) bool { return covers(e, m) }) {
			return fmt.Errorf("nothing is missing in the gap %+v", e)
		}
	}
	return nil
}

func isDeleted(m pastMessage) bool { return m.deleted }

func covers(e client.Gap, m pastMessage) bool {
	return m.deleted && topic.Covers(e.Filter, m.topic) && e.After < m.seq && m.seq <= e.Last
}
