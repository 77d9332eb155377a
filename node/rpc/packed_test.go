package rpc

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/packed/packedtest"
	"chorale/node/admission/budget"
	"chorale/node/recovery/subscription"
	"chorale/node/service/servicetest"

	"google.golang.org/grpc"
)

const fileMessages = servicetest.FileMessages

// packedTap checks the packed batches that a client receives, and counts them.
type packedTap struct {
	t               testing.TB
	batches, blocks atomic.Int64
}

type tappedStream struct {
	grpc.ClientStream
	tap      *packedTap
	compress bool
}

func (s tappedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if f, ok := m.(*api.Frame); ok && err == nil && f.Packed != nil {
		b, err := packedtest.Decode(f.PackedBytes(), true)
		if err != nil {
			s.tap.t.Errorf("the packed batch up to seq %d: %v", f.ScannedSeq, err)
		}
		if size := len(f.PackedBytes()); b.Parts > 0 && !s.compress && size%packedtest.PaddingBytes != 0 {
			s.tap.t.Errorf("a batch with blocks has %d bytes, so it isn't padded", size)
		}
		s.tap.batches.Add(1)
		s.tap.blocks.Add(int64(b.Parts))
	}
	return err
}

// events reads to the end with the Go client. It returns all that the program sees, with the positions.
func (r *rig) events(ctx context.Context, o client.SubscribeOptions) (events []string, _ *packedTap) {
	tap := &packedTap{t: r.t}
	intercept := func(
		ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer,
		with ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := open(ctx, d, c, method, with...)
		return tappedStream{s, tap, o.Compress}, err
	}
	c := must.Get(client.Dial([]string{r.conn.Target()}, client.Options{
		Nodes: client.GivenOnly, DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(intercept)},
	}))
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	add := func(event ...any) { events = append(events, fmt.Sprintln(event...)) }
	o.OnExpired = func(g client.Gap) { add("gap", g) }
	o.OnReplaced = o.OnExpired
	o.OnDeleted = func(d client.Deletion) { add("deletion", d.Seq, d.Filter) }
	o.OnLive = func() { add("live") }
	if o.Filters == nil {
		o.Filters = []string{"a/**"}
	}
	if o.Until == (client.Moment{}) {
		o.Until = client.AtTip()
	}

	s := must.Get(c.Subscribe(ctx, o))
	defer s.Close()
	for m, err := range s.Messages(ctx) {
		must.OK(r.t, err)
		add(m.Seq, m.Prev, m.Time.UnixNano(), m.Topic, m.Headers, string(m.Payload), m.Position())
	}
	add("end", s.Position())
	return events, tap
}

// expectSameEvents compares a read that accepts packed batches with one that doesn't. It returns the events.
func (r *rig) expectSameEvents(name string, o client.SubscribeOptions) ([]string, *packedTap) {
	r.t.Helper()
	got, tap := r.events(r.t.Context(), o)
	o.BatchBytes, o.Compress = defaultBatchBytes, false
	want, plain := r.events(r.t.Context(), o)

	if tap.batches.Load() == 0 || plain.batches.Load() > 0 {
		r.t.Errorf("%s: got %d packed batches, and %d with BatchBytes", name, tap.batches.Load(), plain.batches.Load())
	}
	for i := range min(len(got), len(want)) { // the last event is "end", so this also compares the lengths
		if got[i] != want[i] {
			r.t.Errorf("%s: event %d:\ngot  %.500s\nwant %.500s", name, i, got[i], want[i])
			break
		}
	}
	return got, tap
}

func countEvents(events []string, kind string) (n int) {
	for _, e := range events {
		if strings.HasPrefix(e, kind) {
			n++
		}
	}
	return n
}

func TestPackedReadsHaveTheSameEvents(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("early", "a/x/0", "a/x/1")
	later := time.Now().Add(time.Millisecond)
	r.ClockAhead.Store(int64(10 * time.Millisecond))
	r.PublishToFile(servicetest.TenTopics)
	r.Publish("in the tip", "a/x/0")

	for name, x := range map[string]struct {
		client.SubscribeOptions
		messages int
	}{
		"all":        {client.SubscribeOptions{}, fileMessages + 3},
		"compressed": {client.SubscribeOptions{Compress: true}, fileMessages + 3},
		"start":      {client.SubscribeOptions{From: client.AfterSeq(12)}, fileMessages - 9},
		"end":        {client.SubscribeOptions{Until: client.AtSeq(fileMessages - 20)}, fileMessages - 20},
		"last":       {client.SubscribeOptions{From: client.Last(fileMessages - 20)}, fileMessages - 20},
		"time":       {client.SubscribeOptions{From: client.FromTime(later)}, fileMessages + 1},
	} {
		events, tap := r.expectSameEvents(name, x.SubscribeOptions)
		if messages := len(events) - countEvents(events, "live") - 1; messages != x.messages || tap.blocks.Load() == 0 {
			t.Errorf("%s: got %d messages and %d blocks, want %d messages", name, messages, tap.blocks.Load(), x.messages)
		}
	}
}

// Each step removes more messages from the same file. The tap would find their bytes in a block.
func TestPackedReadsLeaveOutRemovedMessages(t *testing.T) {
	t.Parallel()
	p := &past{rig: newRig(t, true)}
	p.PublishToFile(func(i int) string {
		if i%400 < 3 {
			return []string{"a/x/deleted", "a/x/expired", "a/x/replaced"}[i%400]
		}
		return servicetest.TenTopics(i)
	})

	keepLast := &api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "a/x/replaced", KeepLast: 1}}
	for _, step := range []struct {
		name           string
		remove         func()
		messages, gaps int
	}{
		{"deletion", func() {
			must.Get(p.access.Delete(t.Context(), &api.DeleteRequest{Filter: "a/x/deleted"}))
		}, fileMessages - 5, 0},
		{"keep-last", func() {
			must.Get(p.access.SetRetention(t.Context(), keepLast))
			p.Until("messages are replaced", func() bool {
				return must.Get(p.Catalog().Topics("a/x/replaced"))[0].TrimPoint > 1200 // after the fourth of five
			})
		}, fileMessages - 9, 1},
		{"expiry", func() { p.expireAll("a/x/expired") }, fileMessages - 14, 2},
	} {
		step.remove()
		events, tap := p.expectSameEvents(step.name, client.SubscribeOptions{From: client.AfterSeq(0)})
		gaps := countEvents(events, "gap")
		messages := len(events) - gaps - countEvents(events, "deletion") - countEvents(events, "live") - 1
		if messages != step.messages || gaps != step.gaps || tap.blocks.Load() == 0 {
			t.Errorf("%s: got %d messages, %d gaps and %d blocks", step.name, messages, gaps, tap.blocks.Load())
		}
	}
}

// A response has at most 256 deletions. The rest of the window waits in the subscription, with its blocks.
func TestWindowWithMoreDeletionsThanAResponse(t *testing.T) {
	t.Parallel()
	const deletions = 270
	r := newRig(t, true)
	for i := range deletions {
		name := fmt.Sprint("a/x/deleted", i)
		r.Publish("", name)
		must.Get(r.access.Delete(t.Context(), &api.DeleteRequest{Filter: name}))
	}
	r.PublishToFile(servicetest.TenTopics)

	events, tap := r.expectSameEvents("all", client.SubscribeOptions{From: client.AfterSeq(0)})
	if got := countEvents(events, "deletion"); got != deletions || tap.blocks.Load() == 0 {
		t.Errorf("got %d deletions and %d blocks", got, tap.blocks.Load())
	}

	// A subscription may stay live for months, so it must not keep the blocks.
	bytesAtEnd := func(takesBlocks bool) int64 {
		q := subscription.Request{Filters: []string{"a/**"}, UntilTip: true}
		q.Owner.TakesBlocks = func(int64) bool { return takesBlocks }
		s := must.Get(r.Stream().Subscribe(t.Context(), q))
		defer s.Close()
		for {
			_, _, err := s.Next(t.Context(), nil, defaultBatchBytes)
			if err == io.EOF {
				return s.Bytes()
			}
			must.OK(t, err)
		}
	}
	must.Equal(t, bytesAtEnd(true), bytesAtEnd(false))
}

func TestWindowWithLongNamesComesInParts(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.PublishLongNames()

	events, tap := r.expectSameEvents("all", client.SubscribeOptions{})
	if len(events) < servicetest.LongNames || tap.batches.Load() < servicetest.LongNames/1024 {
		t.Errorf("got %d events in %d batches", len(events), tap.batches.Load())
	}
}

func TestCompressPacksTheTip(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("payload ", 1000), "a/1", "a/2")

	r.expectSameEvents("compressed", client.SubscribeOptions{Compress: true})
	_, tap := r.events(t.Context(), client.SubscribeOptions{})
	must.Equal(t, tap.batches.Load(), 0)
}

func TestUserTokenGetsBlocksOnlyIfItAsks(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.PublishToFile(servicetest.TenTopics)
	filters := []string{"a/**"}
	backend := r.token(t.Context(), "backend", &api.Rights{Subscribe: filters})
	issued := must.Get(r.access.IssueUserToken(backend, &api.IssueUserTokenRequest{User: "u", Subscribe: filters}))
	user := r.with(&api.TokenSecret{Secret: issued.Token})

	for name, x := range map[string]struct {
		caller         context.Context
		compress, want bool
	}{
		"backend": {backend, false, true}, "user": {user, false, false}, "user who asks": {user, true, true},
	} {
		q := &api.SubscribeRequest{Filters: filters, UntilTip: true, AcceptPacked: true, Compress: x.compress}
		stream := must.Get(r.client.Subscribe(x.caller, q))
		must.Get(stream.Recv()) // it opens the subscription

		var blocks int
		if response := must.Get(stream.Recv()); response.Packed != nil {
			blocks = must.Get(packedtest.Decode(response.Packed, true)).Parts
		}
		if hasBlocks := blocks > 1; hasBlocks != x.want { // compressed records would be one part
			t.Errorf("%s: got %d blocks", name, blocks)
		}
	}
}

// Unsent blocks have an allowance of their own. When that is used up, the tenant's readers go on with records.
func TestTenantWithSlowReadersGetsRecords(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.PublishToFile(servicetest.TenTopics)

	slow, stopSlow := context.WithCancel(t.Context())
	defer stopSlow()
	for getsBlocks, stalled := true, 0; getsBlocks; stalled += 50 {
		if stalled > 1000 {
			t.Fatalf("%d readers have stalled, and another one still gets blocks", stalled)
		}
		streams := api.NewStreamClient(r.dialSmallWindow())
		for range 50 {
			must.Get(streams.Subscribe(slow, &api.SubscribeRequest{Filters: []string{"**"}, AcceptPacked: true}))
		}

		events, tap := r.events(t.Context(), client.SubscribeOptions{})
		if len(events) < fileMessages {
			t.Fatalf("got %d events", len(events))
		}
		getsBlocks = tap.batches.Load() > 0
	}

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	live := must.Get(r.client.Subscribe(ctx, &api.SubscribeRequest{Filters: []string{"live"}, AcceptPacked: true}))
	r.Publish("now", "live")
	for must.Get(live.Recv()).Records == nil {
	}

	stopSlow()
	r.untilBudget("the share is free", func(s budget.Status) bool { return s.UnsentBytes < 1<<20 })
	if _, tap := r.events(t.Context(), client.SubscribeOptions{}); tap.blocks.Load() == 0 {
		t.Error("the tenant gets no blocks although its share is free")
	}
}
