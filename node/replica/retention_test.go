package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/compactor"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/node/recovery/subscription"
	"chorale/raftfsm"
)

// retain sets the retention on the leader.
func (c *cluster) retain(r raftfsm.Retention) {
	c.t.Helper()
	if err := c.leader().replica.AsLeader().SetRetention(context.Background(),
		raftfsm.SetRetention{Retention: r}); err != nil {
		c.t.Fatal(err)
	}
}

// keptEverywhere waits until the cluster has settled, and checks that all nodes have the same files and deliver
// the same messages without a gap. It returns the oldest seq.
func (c *cluster) keptEverywhere() (oldest uint64) {
	c.t.Helper()
	c.settled()
	end := c.leader().replica.State().End()
	var want []string
	for _, n := range c.nodes {
		if n.replica == nil {
			continue
		}
		c.until("the node is ready", func() bool { return n.replica.Readiness().Ready() && n.replica.State().End() == end })
		got, from := n.readOldest()
		if want == nil {
			want, oldest = got, from
		}
		if from != oldest || !slices.Equal(got, want) || uint64(len(got)) != end-oldest+1 {
			c.t.Fatalf("%s: got %d messages from %d on, want %d from %d to %d", n.id, len(got), from, len(want), oldest, end)
		}
	}
	return oldest
}

// readOldest reads everything, and checks each message's previous seq like a client.
func (n *testNode) readOldest() (got []string, oldest uint64) {
	n.c.t.Helper()
	s, err := n.replica.Stream().Subscribe(context.Background(),
		subscription.Request{Filters: []string{"**"}, FromOldest: true, UntilTip: true})
	if err != nil {
		n.c.t.Fatal(err)
	}
	defer s.Close()
	if s.After+1 != s.Oldest {
		n.c.t.Fatalf("%s: got a start after %d, the oldest message is %d", n.id, s.After, s.Oldest)
	}
	last := map[uint32]uint64{}
	for s.Position() < s.Until {
		b, _, err := s.Next(context.Background(), nil, 4<<10)
		if err != nil {
			n.c.t.Fatal(err)
		}
		for len(b) > 0 {
			var r message.Record
			if r, b, err = message.Split(b); err != nil {
				n.c.t.Fatal(err)
			}
			if before := last[r.Topic()]; before > 0 && r.Prev() != before || before == 0 && r.Prev() > s.After {
				n.c.t.Fatalf("%s: message %d follows %d, but %d was delivered", n.id, r.Seq(), r.Prev(), before)
			}
			last[r.Topic()] = r.Seq()
			got = append(got, fmt.Sprintf("%d %s %s", r.Seq(), n.replica.topics.Name(r.Topic()), r.Payload()))
		}
	}
	return got, s.Oldest
}

// TestRetentionByBytes checks that all nodes keep about as many bytes as were asked for, merged or not.
func TestRetentionByBytes(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		const keep = 24 << 10
		c.traffic(c.leader(), 17)
		c.retain(raftfsm.Retention{Bytes: keep})
		for range 60 {
			c.traffic(c.leader(), 1)
			pass(time.Second) // let the merges follow
		}
		c.until("messages expired", func() bool { return c.leader().replica.history.Oldest() > 1 })
		oldest := c.keptEverywhere()
		var bytes, first int64
		files := c.leader().replica.Catalog().Files()
		for _, f := range files {
			bytes += f.Bytes
			if f.First == files[0].First {
				first += f.Bytes
			}
		}
		const least = keep * 3 / 4 // later merges save headers, which are a large part of such small files
		if bytes-first >= keep || bytes < least {
			t.Errorf("got %d bytes, %d of them in the oldest range; want at least %d, and less than %d without that range",
				bytes, first, least, keep)
		}
		for _, n := range c.nodes {
			if n.fetched.Load() > 0 || n.replica.mismatches.Load() > 0 || n.replica.history.Stats().Orphans > 0 {
				t.Errorf("%s: %d files were copied and %d built differently, want 0: %+v",
					n.id, n.fetched.Load(), n.replica.mismatches.Load(), n.replica.history.Stats())
			}
		}
		c.retain(raftfsm.Retention{})
		c.traffic(c.leader(), 10)
		if got := c.keptEverywhere(); got != oldest {
			t.Errorf("without a retention: got oldest %d, want %d", got, oldest)
		}
	})
}

// TestRetentionByAge checks that an idle stream expires entirely, also on nodes that restarted or were away.
func TestRetentionByAge(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		c.traffic(c.leader(), 9)
		away := c.follower()
		if err := away.stop(); err != nil {
			t.Fatal(err)
		}
		c.retain(raftfsm.Retention{Age: int64(10 * time.Minute)})
		c.traffic(c.leader(), 9)
		if got := c.keptEverywhere(); got != 1 {
			t.Fatalf("after a minute: got oldest %d", got)
		}
		pass(20 * time.Minute)
		leader := c.leader()
		if got := len(compactor.Ranges(leader.replica.history.Manifest())); got != 1 {
			t.Errorf("got %d ranges, want 1", got)
		}
		away.start()
		for _, n := range c.nodes {
			if n != away {
				if err := n.stop(); err != nil {
					t.Fatal(err)
				}
				n.files.Crash()
				n.start()
			}
		}
		oldest := c.keptEverywhere()
		if oldest != c.leader().replica.State().End()+1 {
			t.Errorf("got oldest %d", oldest)
		}
		k, err := c.leader().replica.AsLeader().Retention(context.Background())
		if want := (raftfsm.Retention{Age: int64(10 * time.Minute)}); err != nil || k.Retention != want ||
			k.Oldest != oldest || k.OldestTime != 0 || k.Bytes == 0 {
			t.Errorf("%+v: %v", k, err)
		}
	})
}

// TestRetentionAndReaders checks that readers get the trim point if messages expire before they are read.
func TestRetentionAndReaders(t *testing.T) {
	tune := func(s *Settings) {
		compacting(s)
		s.TipBytes = 4 << 10
	}
	inBubble(t, 3, tune, func(c *cluster) {
		leader := c.leader()
		c.traffic(leader, 20)
		c.settled()
		open := func(q subscription.Request) *subscription.Subscription {
			t.Helper()
			q.Filters = []string{"part0/**"}
			s, err := leader.subscribe(q)
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		slow := open(subscription.Request{FromOldest: true})
		fast := open(subscription.Request{After: leader.replica.State().End() - 1})
		defer slow.Close()
		defer fast.Close()
		if _, p, err := slow.Next(context.Background(), nil, 100); err != nil || p.Count != 1 {
			t.Fatal(p, err)
		}
		c.retain(raftfsm.Retention{Bytes: 1})
		c.until("only the newest range is left", func() bool { return len(leader.replica.history.Manifest().Ranges()) == 1 })
		oldest := leader.replica.history.Oldest()
		before := slow.Position()
		if _, p, err := slow.Next(context.Background(), nil, 100); err != nil || p.Scanned != oldest-1 {
			t.Errorf("a reader within deleted messages: got %+v, %v; the oldest is %d", p, err, oldest)
		}
		if got, want := slow.TrimPoints(), []retention.TrimPoint{{Filter: "**", Seq: oldest}}; !slices.Equal(got, want) {
			t.Errorf("got trim points %v, want %v", got, want)
		}
		for _, d := range first(slow.Deleted()) {
			if v, _ := leader.replica.fsm.AllTopicStats(); d.Last <= before || d.Last >= oldest ||
				d.Last != v.At(d.Topic).LastSeq {
				t.Errorf("%+v is deleted, its newest message is %d", d, v.At(d.Topic).LastSeq)
			}
		}
		if _, p, err := fast.Next(context.Background(), nil, 100); err != nil || p.Scanned != leader.replica.State().End() {
			t.Errorf("a reader at the end: got %+v, %v", p, err)
		}
		expired := c.leader().replica.history.Manifest().ExpiredTime
		for _, c := range []struct {
			q     subscription.Request
			after uint64
		}{
			{subscription.Request{After: 1}, 1}, {subscription.Request{After: oldest - 1}, oldest - 1},
			{subscription.Request{FromOldest: true}, oldest - 1},
			{subscription.Request{FromTime: 1}, 0}, {subscription.Request{FromTime: expired}, 0},
			{subscription.Request{FromTime: expired + 1}, oldest - 1},
		} {
			s := open(c.q)
			if s.After != c.after || s.Oldest != oldest {
				t.Errorf("%+v: got a start after %d and oldest %d, want %d and %d", c.q, s.After, s.Oldest, c.after, oldest)
			}
			s.Close()
		}
		slow.Close()
		c.keptEverywhere()
	})
}

// TestRetentionAndJobs checks that messages expire while a compaction job runs, and that its files are deleted.
func TestRetentionAndJobs(t *testing.T) {
	inBubble(t, 3, slowly, func(c *cluster) {
		c.traffic(c.leader(), 3) // more would end the limit on the speed of the job
		job := c.activeJob()
		c.retain(raftfsm.Retention{Bytes: 1})
		c.until("the job is over", func() bool {
			p, _ := c.leader().replica.fsm.Job()
			return p.Index != job
		})
		if oldest := c.keptEverywhere(); oldest == 1 {
			t.Error("nothing expired")
		}
	})
}

// TestRetentionNeedsLeader checks that only the leader returns and changes the retention.
func TestRetentionNeedsLeader(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		follower := c.follower().replica
		change := raftfsm.SetRetention{Retention: raftfsm.Retention{Age: 1}}
		if err := follower.AsLeader().SetRetention(context.Background(), change); !errors.Is(err, ErrNotLeader) {
			t.Errorf("set on a follower: %v", err)
		}
		if _, err := follower.AsLeader().Retention(context.Background()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("asked of a follower: %v", err)
		}
		negative := raftfsm.SetRetention{Retention: raftfsm.Retention{Age: -1}}
		if err := c.leader().replica.AsLeader().SetRetention(context.Background(), negative); !errors.Is(err, ErrInvalid) {
			t.Errorf("a negative age: %v", err)
		}
	})
}

func first[A, B any](a A, _ B) A { return a }
