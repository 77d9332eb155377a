package client

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// expires deletes the messages before seq in the topics that match the filter. The fake node then reports
// that in its frames, like a real one.
func (n *fakeNode) expires(filter string, seq uint64) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	n.cluster.trimPoints = append(n.cluster.trimPoints, &api.TrimPoint{Filter: filter, Seq: seq})
}

// oldest is the oldest message that may be left of what the filters match.
func (c *fakeCluster) oldest(f *topic.Filters) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all *retention.TrimPoints
	for _, one := range c.trimPoints {
		all = all.With(retention.TrimPoint{Filter: one.Filter, Seq: one.Seq})
	}
	return max(all.Oldest(f.Canonical()), 1)
}

// deleted reports whether a trim point covers the record. The lock is held.
func (c *fakeCluster) deleted(name string, seq uint64) bool {
	return slices.ContainsFunc(c.trimPoints, func(f *api.TrimPoint) bool {
		filters, err := topic.ParseFilters(f.Filter)
		return err == nil && seq < f.Seq && filters.Match(name)
	})
}

// prune removes deleted messages from a frame and reports the deletion in it.
func (c *fakeCluster) prune(m *api.SubscribeResponse, after uint64, f *topic.Filters) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.trimPoints) == 0 {
		return
	}
	var kept []byte
	for rest := m.Records; len(rest) > 0; {
		r, tail, err := message.Split(rest)
		if err != nil {
			panic(err)
		}
		if !c.deleted(c.names[r.Topic()], r.Seq()) {
			kept = message.AppendPadded(kept, r)
		}
		rest = tail
	}
	m.Records = kept
	m.TrimPoints = c.trimPoints
	m.TipSeq = uint64(len(c.records))
	m.DeletedAsOf = uint64(len(c.records))
	for id, name := range c.names {
		if last := c.last[uint32(id)]; last > after && last <= m.ScannedSeq && f.Match(name) && c.deleted(name, last) {
			m.Topics = append(m.Topics, &api.TopicName{Id: uint32(id), Name: name})
			m.Deleted = append(m.Deleted, &api.DeletedTopic{TopicId: uint32(id), LastSeq: last})
		}
	}
}

// TestOnExpired checks that deleted messages are reported and all others are delivered.
func TestOnExpired(t *testing.T) {
	c := filled(t, 1, 40)
	c.nodes[0].expires("t/1", 15)
	var told []Gap
	s := subscribe(t, c.dial(t, Options{}), SubscribeOptions{
		Filters:   []string{"t/1", "t/2"},
		From:      AfterSeq(5),
		Until:     AtTip(),
		OnExpired: func(e Gap) { told = append(told, e) },
	})
	if got := strings.Join(rest(t, s), " "); got != "7 8 14 19 20 25 26 31 32 37 38" &&
		got != "8 14 19 20 25 26 31 32 37 38" {
		t.Error(got)
	}
	if len(told) != 1 || told[0].Filter != "t/1" || told[0].After != 5 || told[0].Last >= 15 {
		t.Errorf("told of %v", told)
	}
}

// TestGapRevealedAfterTheEnd deletes all messages of a topic, and adds a new one after the end of the read was chosen.
func TestGapRevealedAfterTheEnd(t *testing.T) {
	c := newCluster(t, 1)
	c.store("a", "deleted")
	c.store("b", "kept")
	c.nodes[0].expires("a", 2)
	c.nodes[0].onFrame = func(m *api.SubscribeResponse) error {
		if m.Opened != nil {
			c.store("a", "new")
		}
		return nil
	}
	var told []Gap
	got := rest(t, subscribe(t, c.dial(t, Options{}), SubscribeOptions{
		Filters: []string{"**"}, From: AfterSeq(0), Until: AtTip(), OnExpired: func(e Gap) { told = append(told, e) },
	}))
	want := []Gap{{Filter: "a", Last: 1, Cause: CauseExpired, Certain: true}}
	if !slices.Equal(told, want) || len(got) != 2 {
		t.Errorf("got messages %q and gaps %v, want two messages and %v", got, told, want)
	}
}

// TestGapsAreToldOnce checks that each gap is reported exactly once, wherever a reader starts and however
// often it resumes. Every matching message must be either delivered or reported as deleted.
func TestGapsAreToldOnce(t *testing.T) {
	for seed := range *seeds {
		rng := rand.New(rand.NewPCG(seed, 1))
		c := newCluster(t, 1)
		n := c.nodes[0]
		n.frameMessages = 1 + rng.IntN(8)
		n.topicLimit = int(seed % 4)
		publish := func() {
			for range rng.IntN(30) {
				c.store(fmt.Sprintf("%c/%d", 'a'+rng.IntN(2), rng.IntN(4)), "x")
			}
		}
		publish()
		cl := c.dial(t, Options{})
		filter := []string{"**", "a/**", "a/1"}[rng.IntN(3)]
		told, got := map[string][]Gap{}, map[uint64]bool{}
		o := SubscribeOptions{
			Filters:   []string{filter},
			From:      AfterSeq(0),
			OnExpired: func(e Gap) { told[e.Filter] = append(told[e.Filter], e) },
		}
		for round := 0; round < 12; round++ {
			publish()
			if rng.IntN(2) == 0 {
				n.expires([]string{"a/**", "a/1", "b/**", "**"}[rng.IntN(4)], 1+rng.Uint64N(uint64(len(c.payloads()))+1))
			}
			o.Until = AtTip()
			s := subscribe(t, cl, o)
			stop := rng.IntN(20)
			if round == 11 {
				stop = 1 << 30
			}
			after := s.Position()
			for range stop {
				d, err := s.Next(ctx)
				after = d.Position()
				if err == io.EOF {
					after = s.Position()
					break
				} else if err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				got[d.Seq] = true
			}
			var p Position
			if err := p.UnmarshalText([]byte(after.String())); err != nil {
				t.Fatal(err)
			}
			o.From = Resume(p)
			s.Close()
		}
		c.complete(t, seed, filter, got, told)
	}
}

// complete compares a reader's messages and reported gaps with the stream.
func (c *fakeCluster) complete(
	t *testing.T, seed uint64, filter string, got map[uint64]bool, told map[string][]Gap,
) {
	t.Helper()
	f, err := topic.ParseFilters(filter)
	if err != nil {
		t.Fatal(err)
	}
	missed := map[string][]uint64{}
	for _, r := range c.records {
		if name := c.names[r.Topic()]; f.Match(name) && !got[r.Seq()] {
			missed[name] = append(missed[name], r.Seq())
		}
	}
	for name, gaps := range told {
		for _, g := range gaps {
			in := func(seq uint64) bool { return seq > g.After && seq <= g.Last }
			if !slices.Contains(missed[name], g.Last) {
				t.Errorf("seed %d, %s: told of %+v, but %d was not missed", seed, name, g, g.Last)
			}
			missed[name] = slices.DeleteFunc(missed[name], in)
		}
	}
	for name, seqs := range missed {
		if len(seqs) > 0 {
			t.Errorf("seed %d, filter %s: %v of %s were deleted, and nobody was told; it was told %v",
				seed, filter, seqs, name, told[name])
		}
	}
}

// TestErrExpired checks subscriptions without OnExpired. They deliver the messages before a gap, and never get past it.
func TestErrExpired(t *testing.T) {
	c := newCluster(t, 1)
	for _, name := range []string{"eu/1", "us/1", "eu/1", "us/1", "eu/2", "us/1", "eu/1"} {
		c.store(name, "x")
	}
	c.nodes[0].frameMessages = 10
	c.nodes[0].expires("eu/**", 6)
	cl := c.dial(t, Options{})
	for _, x := range []struct {
		filters string
		from    Start
		want    string
	}{
		{"**", AfterSeq(1), "2 4 expired"},
		{"eu/**", AfterSeq(1), "expired"},
		{"eu/1 us/**", AfterSeq(1), "2 4 6 expired"},
		{"**", FromTime(time.UnixMicro(1)), "2 4 expired"},
		{"us/**", AfterSeq(1), "2 4 6"},
		{"**", AfterSeq(5), "6 7"},
		{"**", First(), "2 4 6 7"},
	} {
		for _, style := range []string{"Next", "NextBatch", "Resume"} {
			o := SubscribeOptions{Filters: strings.Fields(x.filters), From: x.from, Until: AtTip()}
			got, at := readStrictly(t, cl, o, style)
			if got != x.want {
				t.Errorf("%s with %s: got %q, want %q", x.filters, style, got, x.want)
			}
			o.From = Resume(at)
			if again, _ := readStrictly(t, cl, o, style); strings.HasSuffix(got, "expired") != (again == "expired") {
				t.Errorf("%s with %s: got %q, and then %q from %v", x.filters, style, got, again, at)
			}
		}
	}
}

// readStrictly returns the seqs that a subscription delivers, followed by "expired" if it ends with ErrExpired. The
// style "Resume" opens a new subscription after each message.
func readStrictly(t *testing.T, cl *Client, o SubscribeOptions, style string) (string, Position) {
	t.Helper()
	var got []string
	for s := subscribe(t, cl, o); ; {
		var err error
		var after Position
		if style == "NextBatch" {
			var b *Batch
			if b, err = s.NextBatch(ctx); err == nil {
				after = b.Position()
				for d := range b.All() {
					got = append(got, fmt.Sprint(d.Seq))
				}
			}
		} else if d, bad := s.Next(ctx); bad == nil {
			got, after = append(got, fmt.Sprint(d.Seq)), d.Position()
		} else {
			err = bad
		}
		if err != nil {
			after = s.Position()
		}
		var at Position
		if err := at.UnmarshalText([]byte(after.String())); err != nil {
			t.Fatal(err)
		}
		switch {
		case errors.Is(err, ErrExpired):
			return strings.Join(append(got, "expired"), " "), at
		case err == io.EOF:
			return strings.Join(got, " "), at
		case err != nil:
			t.Fatal(err)
		case style == "Resume":
			s.Close()
			o.From = Resume(at)
			s = subscribe(t, cl, o)
		}
	}
}

// TestFirstUnderRetention deletes more messages while a subscription from First is closed after seq 3. They are a gap,
// even in a subtree that it hasn't entered. What had expired before is none.
func TestFirstUnderRetention(t *testing.T) {
	for _, x := range []struct {
		filter string
		before uint64
		want   string
	}{
		{"logs/**", 5, "5 6 7 8 9"},
		{"logs/**", 7, "5 expired"},
		{"logs/**", 9, "5 expired"},
		{"orders/**", 6, "expired"},
		{"**", 6, "expired"},
	} {
		c := newCluster(t, 1)
		for _, name := range []string{"orders/1", "logs/1", "orders/2", "logs/2", "orders/3", "logs/3", "orders/4"} {
			c.store(name, "x")
		}
		c.nodes[0].frameMessages = 1
		c.nodes[0].expires("orders/**", 2)
		c.nodes[0].expires("logs/**", 5)
		cl := c.dial(t, Options{})
		s := subscribe(t, cl, SubscribeOptions{Filters: []string{"**"}})
		d, err := s.Next(ctx)
		if err != nil || d.Seq != 3 {
			t.Fatal(d, err)
		}
		s.Close()
		c.store("logs/4", "x")
		c.store("orders/5", "x")
		c.nodes[0].expires(x.filter, x.before)
		if got, _ := readStrictly(t, cl, SubscribeOptions{From: Resume(d.Position()), Until: AtTip()},
			"Resume"); got != x.want {
			t.Errorf("%s deleted before %d: got %q, want %q", x.filter, x.before, got, x.want)
		}
	}
}

// TestCallbackLeavesTheSubscription: if OnExpired panics or ends its goroutine, the position doesn't change.
func TestCallbackLeavesTheSubscription(t *testing.T) {
	for name, leave := range map[string]func(){"panic": func() { panic("mine") }, "goexit": runtime.Goexit} {
		c := filled(t, 1, 40)
		c.nodes[0].expires("t/1", 15)
		first := true
		told := 0
		s := subscribe(t, c.dial(t, Options{}), SubscribeOptions{
			Filters: []string{"t/1", "t/2"}, From: AfterSeq(5), Until: AtTip(), OnExpired: func(Gap) {
				if first {
					first = false
					leave()
				}
				told++
			},
		})
		var got []uint64
		for before := uint64(5); ; before = s.Position().Seq() {
			ended := make(chan bool)
			more := true
			go func() {
				defer close(ended)
				defer func() { _ = recover() }()
				if d, err := s.Next(ctx); err == nil {
					got = append(got, d.Seq)
				} else {
					more = false
				}
			}()
			<-ended
			if !more {
				break
			}
			if len(got) == 0 && s.Position().Seq() != before {
				t.Errorf("%s: the position went from %d to %d", name, before, s.Position().Seq())
			}
		}
		if want := c.matching([]string{"t/1", "t/2"}, 5); len(got) == 0 || told != 1 ||
			!slices.Equal(got, slices.DeleteFunc(want, func(seq uint64) bool { return !slices.Contains(got, seq) })) ||
			len(got) < 10 {
			t.Errorf("%s: got %v, told %d times", name, got, told)
		}
	}
}

// TestResumeAfterPanic checks that no gap is lost if OnExpired panics at the second gap of a call.
func TestResumeAfterPanic(t *testing.T) {
	c := newCluster(t, 1)
	for _, name := range []string{"t/1", "t/2", "t/3"} {
		c.store(name, "x")
	}
	c.nodes[0].frameMessages = 3
	c.nodes[0].expires("t/**", 3)
	var told []string
	o := SubscribeOptions{Filters: []string{"t/**"}, From: AfterSeq(0), Until: AtTip(), OnExpired: func(e Gap) {
		if told = append(told, e.Filter); len(told) == 2 {
			panic("mine")
		}
	}}
	cl := c.dial(t, Options{})
	s := subscribe(t, cl, o)
	func() {
		defer func() { _ = recover() }()
		_, _ = s.Next(ctx)
	}()
	o.From = Resume(s.Position())
	rest(t, subscribe(t, cl, o))
	if want := []string{"t/1", "t/2", "t/1", "t/2"}; !slices.Equal(told, want) {
		t.Errorf("got gaps in %v, want %v", told, want)
	}
}
