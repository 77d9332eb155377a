package sim

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/verify"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
	"chorale/jepsen/sim/wire"

	"google.golang.org/grpc"
)

// dial returns a client that uses only the given addresses. Without addresses, it discovers the
// cluster from a random node.
func (c *cluster) dial(rng *rand.Rand, addresses ...string) *client.Client {
	return c.dialWith("", rng, addresses...)
}

// dialAll returns a client for an operator, who knows all addresses.
func (c *cluster) dialAll() *client.Client { return c.dial(nil, c.addresses()...) }

// addresses returns the API addresses of all machines.
func (c *cluster) addresses() (all []string) {
	for i := range c.machines {
		all = append(all, wire.Address(i)+apiPort)
	}
	return all
}

// dialWith is like dial, with the secret of a token if it isn't "".
func (c *cluster) dialWith(token string, rng *rand.Rand, addresses ...string) *client.Client {
	options := []grpc.DialOption{grpc.WithChainStreamInterceptor(c.interruptValues)}
	if token != "" {
		options = append(options, api.WithCallContext(withToken(token))...)
	}
	return c.dialFrom(c.clients, rng, addresses, options...)
}

// dialFrom is like cluster.dial, for a client on the given host.
func (c *cluster) dialFrom(
	host *wire.Host, rng *rand.Rand, addresses []string, options ...grpc.DialOption,
) *client.Client {
	o := client.Options{Nodes: client.GivenOnly, ConnectTimeout: -1}
	o.OnWait = func(client.Wait) {} // faults cause waits
	o.CloseTimeout = -1             // closing a client stands for a crash
	tap := &wiretap{c: c}
	o.DialOptions = append(options, grpc.WithChainStreamInterceptor(tap.intercept), grpc.WithContextDialer(host.Dial))
	if len(addresses) == 0 {
		o.Nodes = client.AllNodes
		addresses = []string{wire.Address(rng.IntN(len(c.machines))) + apiPort}
	}
	out, err := client.Dial(addresses, o)
	if err != nil {
		panic(err)
	}
	return out
}

// searches has the texts that readers look for in payloads. Most readers want all messages.
var searches = []string{"", "", "", "", "1", "#2"}

// where returns the condition for a search.
func where(search string) string {
	if search == "" {
		return ""
	}
	return fmt.Sprintf("payload.contains(%q)", search)
}

// subscriber reads in sessions. Each session resumes where the last one ended. Use it from one goroutine.
type subscriber struct {
	c       *cluster
	id      int
	node    string // the node to read from; "" for any node
	rng     *rand.Rand
	client  *client.Client
	filters []string
	search  string // if not "", the reader wants only payloads with this text

	from    client.Start
	time    int64  // start time in Unix ns; 0 unless the reader starts at a time
	fromNow bool   // the next session starts at client.Tip or client.Latest
	latest  uint64 // verify.Position.Latest at the start of the first session
	last    uint64 // the next session starts at client.Last, if this isn't 0
	stale   bool   // the next session allows stale reads
	slow    time.Duration
	readsOn bool // sessions have small frames, and don't stop after a few messages

	sessions int
	kept     []client.Delivery // what the session has got
	position client.Position   // after the messages in kept
	ended    bool              // the last session came to the end of the stream
	broken   bool              // this reader has reported a finding
}

func (s *subscriber) found(what, format string, args ...any) {
	s.broken = true
	s.c.found(what, "reader %d: %s", s.id, fmt.Sprintf(format, args...))
}

func (c *cluster) subscriber(id int, filters []string) *subscriber {
	s := &subscriber{c: c, id: id, rng: c.rng("subscriber", id), filters: filters}
	s.client, s.search = c.dial(s.rng), pick(s.rng, searches...)
	return s
}

// start chooses where the first session begins.
func (s *subscriber) start() {
	switch s.rng.IntN(6) {
	case 0:
		s.from, s.fromNow = client.Tip(), true
	case 1:
		s.search = "" // the checker finds the start by the first delivery
		s.time = s.c.begin.Add(time.Duration(s.rng.IntN(20)) * time.Second).UnixNano()
		s.from = client.FromTime(time.Unix(0, s.time))
	case 2:
		s.from = client.AfterSeq(s.rng.Uint64N(s.c.acknowledged() + 1))
	case 3:
		time.Sleep(time.Duration(s.rng.Int64N(int64(s.c.plan.storm)))) // let the topics get a history
		s.from, s.fromNow = client.Latest(), true
	case 4:
		s.from = client.AfterSeq(0)
	}
}

// run reads until ctx ends, and then to the end of the stream.
func (s *subscriber) run(ctx context.Context) {
	defer s.client.Close()
	s.start()
	if s.rng.IntN(4) == 0 {
		s.slow = 300 * time.Millisecond
	}

	for ctx.Err() == nil {
		s.stale = s.rng.IntN(4) == 0
		s.session(ctx, time.Duration(s.rng.Int64N(int64(4*time.Second))), s.rng.IntN(4) == 0)
		time.Sleep(time.Duration(s.rng.Int64N(int64(500 * time.Millisecond))))
	}
	s.finish()
}

// finish reads to the end of the stream.
func (s *subscriber) finish() {
	s.slow, s.stale, s.ended = 0, false, false
	for deadline := time.Now().Add(settleWithin); !s.ended && !s.broken; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			s.found("lagging", "has not come to the end of the stream after %v", settleWithin)
			return
		}
		s.session(context.Background(), time.Until(deadline), true)
	}
}

// probes is the lowest ID of the readers that cluster.probe creates.
const probes = 1_000_000

// probe reads short parts of the stream until ctx ends. Most reads start near the oldest message in the tip, where a
// subscription switches from files to memory.
func (c *cluster) probe(ctx context.Context, number int) {
	rng := c.rng("probe", number)
	cl := c.dial(rng)
	defer cl.Close()
	for i := 0; ctx.Err() == nil; i++ {
		if p := c.machines[rng.IntN(nodes)].process(); p != nil {
			end := c.acknowledged()
			start := rng.Uint64N(end + 1)
			if near := int64(p.replica.Catalog().TipFirst()) - 10 + rng.Int64N(50); near >= 0 && rng.IntN(4) > 0 {
				start = min(uint64(near), end)
			}
			s := &subscriber{
				c:       c,
				id:      probes*(number+1) + i,
				rng:     rng,
				client:  cl,
				filters: pick(rng, filterSets...),
				from:    client.AfterSeq(start),
			}

			switch {
			case i%4 == 0 && !p.replica.Readiness().Ready():
				s.readStale(ctx, p)
			case i%8 == 3:
				s.last = pick(rng, uint64(1), 5, 50)
				s.from = client.Last(s.last)
				s.session(ctx, 200*time.Millisecond, rng.IntN(4) > 0)
			case i%8 == 7:
				s.from, s.fromNow = client.Latest(), true
				s.session(ctx, 200*time.Millisecond, rng.IntN(2) == 0)
			}
			for range 1 + rng.IntN(3) {
				s.session(ctx, 50*time.Millisecond, false)
			}
		}
		time.Sleep(time.Duration(rng.Int64N(int64(100 * time.Millisecond))))
	}
}

// readStale reads from a node that has no leader. Later sessions continue on any node.
func (s *subscriber) readStale(ctx context.Context, p *process) {
	usual := s.client
	s.client = s.c.dial(s.rng, s.c.net.Find(nodes, p.m.index)+apiPort)
	s.stale = true
	s.from = client.First()
	if s.rng.IntN(2) == 0 {
		s.from, s.fromNow = client.Latest(), true
	}
	s.session(ctx, 200*time.Millisecond, true)
	s.c.sawIf(s.ended && !p.replica.CaughtUp(), "a node served a reader after a restart without a leader")
	s.c.sawIf(s.ended && !p.replica.CaughtUp() && s.latest > 0, "a node served latest values after a restart")
	s.client.Close()
	s.client, s.stale = usual, false
}

// session reads for a while, or to the end of the stream if untilTip is set.
// It records what it got as a history.Read, which check.Reads compares with the stream after the run.
func (s *subscriber) session(ctx context.Context, length time.Duration, untilTip bool) history.Read {
	ctx, cancel := context.WithTimeout(ctx, length)
	defer cancel()

	r := history.Read{
		Reader: s.id, Node: s.node, Filters: s.filters, FromTime: s.time, Search: s.search, Listens: s.rng.IntN(4) > 0,
		UnreliableClocks: s.c.plan.clocks != noClock,
	}
	// The session must see what was acknowledged before it. It must not get what was deleted up to shared, a seq that all
	// nodes have reached. boots counts the starts of nodes.
	acknowledged, shared, boots := s.c.acknowledged(), s.c.shared(), s.c.boots.Load()

	o := client.SubscribeOptions{
		Filters: s.filters, From: s.from, AllowStale: s.stale, BatchBytes: pick(s.rng, 0, 0, 4<<10, 16<<10),
		Where: where(s.search), OnReplaced: func(e client.Gap) { r.Expired = append(r.Expired, record.Expired(e)) },
	}
	if s.readsOn {
		o.BatchBytes = 4 << 10
	}
	o.Compress = o.BatchBytes == 0 && s.rng.IntN(4) == 0
	if untilTip {
		o.Until = client.AtTip()
	}
	s.kept = nil
	if r.Listens {
		o.OnDeleted = func(d client.Deletion) { r.Events = append(r.Events, record.Event(d, len(s.kept))) }
	}
	s.sessions++
	if s.sessions%2 == 0 { // the other sessions must stop at a gap, and leave it to the next one
		o.OnExpired = o.OnReplaced
	}

	sub, err := s.client.Subscribe(ctx, o)
	if err != nil {
		if ctx.Err() == nil {
			s.found("bad-subscribe", "%v", err)
		}
		return r
	}
	defer sub.Close()

	if sub.Stale() {
		s.c.saw("a read was stale")
		acknowledged = 0 // a stale read may miss acknowledged messages
	}

	// The position says what the session may leave out. Up to Latest, it gets only each topic's last message. Up to
	// History.End, it gets only what the cluster still keeps.
	opened, _ := verify.ParsePosition(sub.Position().String()) // always valid
	r.After, r.History = opened.Seq, opened.History.End
	if s.last > 0 {
		r.Last = s.last
		r.Now = acknowledged
		s.last = 0
	}
	if s.fromNow {
		s.latest = opened.Latest
	}
	r.Latest = s.latest
	s.c.sawIf(r.After > 0 && r.After < r.Latest && r.Latest < acknowledged,
		"a reader resumed among outdated latest values")
	if now := max(r.After, r.Latest); s.fromNow && now < acknowledged {
		s.found("wrong-now", "starts after %d, but %d was acknowledged before the call", now, acknowledged)
	}

	err = s.read(ctx, sub)
	if o.OnExpired == nil {
		r.Stopped = record.Gap(err)
	}
	s.c.sawIf(r.Stopped != nil, "a reader stopped at a gap")
	s.ended = err == io.EOF
	if err != nil && !s.ended && r.Stopped == nil && ctx.Err() == nil {
		s.found("bad-read", "after %d: %v", sub.Position().Seq(), err)
	}

	r.To = s.position.Seq()
	r.Ended = s.ended
	r.Horizon = s.c.horizon()
	if boots == s.c.boots.Load() { // a node that has restarted meanwhile may be further back
		r.Shared = shared
	}
	if s.ended && r.To < acknowledged {
		s.found("wrong-now", "ends at %d, but %d was acknowledged before the call", r.To, acknowledged)
	}

	r.Messages = slices.Grow(r.Messages, len(s.kept))
	for _, d := range s.kept { // copy the messages only now, to detect buffers that were reused too early
		r.Messages = append(r.Messages, record.Message(d))
	}
	s.c.rec.Read(r)
	s.c.lookAtValues(r)

	// Resume from the text of the position, as an application does that has saved it.
	var resume client.Position
	if err := resume.UnmarshalText([]byte(s.position.String())); err != nil {
		s.found("bad-position", "%v", err)
	}
	s.from, s.fromNow = client.Resume(resume), false
	if len(s.kept) > 0 {
		s.time = 0 // the start time only selects the first message
	}
	s.c.sawIf(len(r.Expired) > 0, "a reader was told of deleted messages")
	return r
}

// read calls Next and NextBatch in a random mix and adds the messages to s.kept. It may stop early.
func (s *subscriber) read(ctx context.Context, sub *client.Subscription) (err error) {
	s.position = sub.Position()
	var unreleased []*client.Batch
	batches := s.rng.IntN(4) // how many of every four reads use NextBatch
	for left := pick(s.rng, 1, 10, 100, math.MaxInt); (left > 0 || s.readsOn) && ctx.Err() == nil; left-- {
		if s.rng.IntN(4) >= batches {
			var d client.Delivery
			if d, err = sub.Next(ctx); err == nil {
				s.kept = append(s.kept, d)
				s.position = d.Position()
			}
		} else {
			var b *client.Batch
			if b, err = sub.NextBatch(ctx); err == nil {
				for d := range b.All() {
					s.kept = append(s.kept, d.Clone())
				}
				unreleased = append(unreleased, b)
				s.position = b.Position()
			}
		}
		if err != nil {
			s.position = sub.Position()
			return err
		}

		if i := s.rng.IntN(len(unreleased) + 1); i < len(unreleased) {
			unreleased[i].Release() // some batches are released twice, and some are never released
		}
		s.c.lagging(s.position.Seq())
		if s.slow > 0 {
			time.Sleep(time.Duration(s.rng.Int64N(int64(s.slow))))
		}
	}
	return ctx.Err()
}
