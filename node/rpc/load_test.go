package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/raftfsm"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func loadedSeqs(e client.Entity) (seqs []uint64) {
	for _, m := range e.Messages {
		seqs = append(seqs, m.Seq)
	}
	return seqs
}

// goClient returns a client that uses only this node.
func (r *rig) goClient(token string, options ...grpc.DialOption) *client.Client {
	o := client.Options{Token: token, Nodes: client.GivenOnly, ConnectTimeout: -1, GiveUpAfter: -1, DialOptions: options}
	c := must.Get(client.Dial([]string{r.conn.Target()}, o))
	r.t.Cleanup(func() { c.Close() })
	return c
}

// checkLoads compares each topic with the model. The messages are in the tip, in the memtable and in files.
func (p *past) checkLoads() {
	kept := map[string][]uint64{}
	for _, m := range p.all {
		if !m.deleted {
			kept[m.topic] = append(kept[m.topic], m.seq)
		}
	}

	for name := range p.born {
		e, err := p.c.Load(p.t.Context(), name, client.LoadOptions{AllowGaps: true})
		if got := loadedSeqs(e); err != nil || !slices.Equal(got, kept[name]) {
			p.t.Fatalf("load %s: got %v and the error %v, want %v", name, got, err, kept[name])
		}
	}
}

func TestLoad(t *testing.T) {
	t.Parallel()
	ctx, p := t.Context(), newPast(t, 0, nil)
	publish := func(name string) uint64 {
		p.Publish("x", name)
		return p.State().End()
	}
	replaceBefore := func(name string, seq uint64) {
		id, _ := p.Stream().Source().Topics.Lookup(name)
		p.propose(raftfsm.TrimTopics{Rule: pastKept, Points: []retention.TopicPoint{{ID: id, Seq: seq}}})
	}

	old, expired, whole := publish("b/order"), publish("a/part"), publish("a/whole")
	deleted, formerLife, formerValue := publish("b/deleted"), publish("b/again"), publish("k/again")
	for _, name := range []string{"b/deleted", "b/again", "k/again"} {
		must.Get(p.access.Delete(ctx, &api.DeleteRequest{Filter: name}))
	}
	firstValue := publish("k/value")
	publish("k/value")
	publish("k/again")

	var large []uint64 // they push the earlier messages out of the tip
	for range 3 {
		p.Publish(strings.Repeat("x", 1<<20), "b/large")
		large = append(large, p.State().End())
	}
	var newestFile uint64
	p.Until("the old messages are in files", func() bool {
		for _, f := range p.Catalog().Files() {
			newestFile = f.First
		}
		return newestFile >= large[0]
	})

	recent, rest, again := publish("b/order"), publish("a/part"), publish("b/again")
	value, newValue := publish("k/value"), publish("k/again")
	replaceBefore("k/value", value)
	replaceBefore("k/again", newValue)
	p.propose(raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: pastTrimmed, Seq: newestFile}}})

	withOwnCalls := p.goClient("", withoutLoadMany)
	withOldNode := p.goClient("", withoutLoadMany, withoutRecords)
	for _, c := range []struct {
		topic   string
		after   uint64
		gaps    bool
		want    []uint64
		version uint64
		partial bool
		err     error
	}{
		{topic: "b/order", want: []uint64{old, recent}, version: recent},
		{topic: "b/order", after: old, want: []uint64{recent}, version: recent},
		{topic: "b/order", after: recent, version: recent},
		{topic: "b/order", after: old + 1, err: client.ErrNoMessage},
		{topic: "b/order", after: 1 << 63, err: client.ErrNoMessage},
		{topic: "b/large", want: large, version: large[2]},
		{topic: "b/*", err: client.ErrInvalid},
		{topic: "b/absent"},
		{topic: "b/deleted"},
		{topic: "b/deleted", after: deleted, err: client.ErrNoMessage},
		{topic: "b/again", want: []uint64{again}, version: again},
		{topic: "b/again", after: formerLife, gaps: true, err: client.ErrNoMessage},
		{topic: "a/part", err: client.ErrExpired},
		{topic: "a/part", gaps: true, want: []uint64{rest}, version: rest, partial: true},
		{topic: "a/part", after: expired, want: []uint64{rest}, version: rest},
		{topic: "a/whole"},
		{topic: "a/whole", after: whole, err: client.ErrNoMessage},
		{topic: "k/value", want: []uint64{value}, version: value, partial: true},
		{topic: "k/value", after: firstValue, err: client.ErrExpired},
		{topic: "k/value", after: firstValue, gaps: true, want: []uint64{value}, version: value, partial: true},
		{topic: "k/again", after: formerValue, err: client.ErrNoMessage},
	} {
		for _, via := range []*client.Client{p.c, withOwnCalls, withOldNode} {
			e, err := via.Load(ctx, c.topic, client.LoadOptions{After: c.after, AllowGaps: c.gaps})
			if got := loadedSeqs(e); !errors.Is(err, c.err) || !slices.Equal(got, c.want) || e.Version != c.version {
				t.Errorf("%+v: got %v, version %d, error %v", c, got, e.Version, err)
			}
			if e.Partial != c.partial {
				t.Errorf("%+v: partial is %t", c, e.Partial)
			}
			if errors.Is(err, client.ErrExpired) && !strings.HasSuffix(err.Error(), "set AllowGaps") {
				t.Errorf("the error doesn't name the option: %v", err)
			}
		}
	}

	page := must.Get(api.NewMessagesClient(p.conn).Load(ctx, &api.LoadRequest{Topic: "b/large"}))
	if !page.More || page.Version != large[0] || len(page.Messages[0].Payload) != 1<<20 {
		t.Errorf("the first page ends at %d, and more is %t", page.Version, page.More)
	}
}

func TestLoadNeedsRightsAndQuota(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 300<<10), "shop/a")
	shop := r.token(t.Context(), "shop", &api.Rights{Subscribe: []string{"shop/**"}})
	must.Get(r.access.SetQuota(t.Context(), &api.Quota{Token: "shop", ReadBytesPerSecond: 100}))

	for _, c := range []struct {
		topic string
		want  codes.Code
	}{{"secret", codes.PermissionDenied}, {"shop/a", codes.OK}, {"shop/a", codes.ResourceExhausted}} {
		if _, err := api.NewMessagesClient(r.conn).Load(shop, &api.LoadRequest{Topic: c.topic}); status.Code(err) != c.want {
			t.Errorf("%s: got %v, want %v", c.topic, err, c.want)
		}
	}
}

func TestLoadAtFollower(t *testing.T) {
	t.Parallel()
	leader, follower, link := startPair(t, nil)
	ctx, c := t.Context(), follower.goClient("")

	link.delayed.Store(true)
	leader.Publish("x", "a")
	time.AfterFunc(20*time.Millisecond, func() { link.delayed.Store(false) })
	if e, err := c.Load(ctx, "a", client.LoadOptions{}); err != nil || len(e.Messages) != 1 || e.Stale {
		t.Fatalf("after an acknowledgement: %+v, %v", e, err)
	}

	link.DisconnectAll()
	follower.Until("it misses the leader", func() bool { return !follower.Readiness().Ready() })
	leader.Publish("x", "a")
	if e, err := c.Load(ctx, "a", client.LoadOptions{AllowStale: true}); err != nil || len(e.Messages) != 1 || !e.Stale {
		t.Errorf("without a leader: %+v, %v", e, err)
	}
	newer := client.LoadOptions{AllowStale: true, After: leader.State().End()}
	if _, err := c.Load(ctx, "a", newer); !errors.Is(err, client.ErrUnavailable) {
		t.Errorf("after a version that the node lacks: %v", err)
	}
}

// lossyStream loses every seventh answer, after the node has sent it.
type lossyStream struct {
	grpc.ClientStream
	answers *atomic.Int64
}

func (s lossyStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if r, ok := m.(*api.PublishResponse); ok && len(r.Outcomes) > 0 && s.answers.Add(1)%7 == 0 {
		return status.Error(codes.Unavailable, "lost by the test")
	}
	return err
}

// TestAppend gives each topic one writer, so a conflict could only come from a retry. All writers share a client, and
// also make appends that are refused.
func TestAppend(t *testing.T) {
	t.Parallel()
	ctx, r := t.Context(), newRig(t, true)
	var answers atomic.Int64
	lossy := func(
		ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := open(ctx, d, c, method, o...)
		return lossyStream{s, &answers}, err
	}
	rights := &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"a/**"}}
	token := must.Get(r.access.CreateToken(ctx, &api.CreateTokenRequest{Name: "a", Rights: rights}))
	c := r.goClient(token.Secret, grpc.WithChainStreamInterceptor(lossy))

	var writers sync.WaitGroup
	for i := range 6 {
		writers.Go(func() {
			name, version := fmt.Sprint("a/", i), uint64(0)
			for range 3 {
				next, err := c.Append(ctx, name, version, client.Message{}, client.Message{})
				if err != nil {
					t.Errorf("%s at version %d: %v", name, version, err)
				}
				_, err = c.Append(ctx, name, version, client.Message{}, client.Message{})
				if conflict, ok := errors.AsType[*client.ConditionError](err); !ok || conflict.LastSeq != next {
					t.Errorf("an old version: %v", err)
				}
				if _, err := c.Append(ctx, "secret", 0, client.Message{}); !errors.Is(err, client.ErrDenied) {
					t.Errorf("without the right: %v", err)
				}
				version = next
			}
			if e, err := c.Load(ctx, name, client.LoadOptions{}); len(e.Messages) != 6 || e.Version != version {
				t.Errorf("%s has %v, want 6 messages up to %d: %v", name, loadedSeqs(e), version, err)
			}
		})
	}
	writers.Wait()

	for _, messages := range [][]client.Message{nil, {{Topic: "a/other"}}, {{ExpectedLastSeq: new(uint64)}}} {
		if _, err := c.Append(ctx, "a/new", 0, messages...); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("%+v: %v", messages, err)
		}
	}
}

func TestCanceledAppend(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var streams atomic.Int64
	cancelFirst := func(
		ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if streams.Add(1) == 1 {
			cancel()
			<-ctx.Done()
		}
		return open(ctx, d, c, method, o...)
	}
	c := r.goClient("", grpc.WithChainStreamInterceptor(cancelFirst))

	version, err := c.Append(ctx, "a", 0, client.Message{})
	if !errors.Is(err, context.Canceled) || !errors.Is(err, client.ErrUnpublished) {
		t.Fatal(err)
	}
	for range 10 {
		version = must.Get(c.Append(t.Context(), "a", version, client.Message{}))
	}
	if got := streams.Load() - 1; got != 1 {
		t.Errorf("the later appends have used %d publishers, want 1", got)
	}
}
