package client

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"

	"go.uber.org/goleak"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
)

// seeds is how many random histories each property test goes through; -run with
// one's name and number repeats it.
var seeds = flag.Uint64("seeds", 30, "histories of the property tests")

func TestMain(m *testing.M) {
	api.Buffers = spoiled{api.Buffers}

	// With the race detector, Go 1.26 can crash if two processors fire timers of one synctest bubble at once
	// (go.dev/issue/78156). That needs timers that are already due, and bufconn starts four of them for each connection.
	// One processor still shows data races, because the detector looks for missing synchronization. The tests in
	// client/integration run the client on all processors.
	if raceEnabled {
		runtime.GOMAXPROCS(1)
	}
	goleak.VerifyTestMain(m)
}

// fakeCluster is the naive model of a cluster: a slice of records and a table of
// producers, the same for all its nodes.
type fakeCluster struct {
	id           string
	nodes        []*fakeNode
	payloadLimit int
	refusal      api.Outcome_Kind    // if set, the outcome of each new atomic batch
	members      []*api.MemberStatus // what the nodes say of each other

	script sync.Mutex // orders the hooks; taken before mu

	mu         sync.Mutex
	records    []message.Record // records[i] has seq i+1
	names      []string
	ids        map[string]uint32
	last       map[uint32]uint64 // topic id -> last seq
	producers  map[ProducerID][]*decided
	instances  map[ProducerID]uint64
	grown      chan struct{}    // closed and made anew with every append
	late       [][]byte         // copies that some node still holds
	trimPoints []*api.TrimPoint // what is deleted
}

type decided struct {
	outcome  *api.Outcome
	messages int
}

func newCluster(t testing.TB, nodes int) *fakeCluster {
	c := &fakeCluster{
		id: "c1", ids: map[string]uint32{}, last: map[uint32]uint64{}, payloadLimit: message.DefaultPayloadLimit,
		producers: map[ProducerID][]*decided{}, instances: map[ProducerID]uint64{}, grown: make(chan struct{}),
	}
	for i := range nodes {
		n := &fakeNode{cluster: c, name: fmt.Sprintf("node%d", i)}
		n.start()
		t.Cleanup(n.stop)
		c.nodes = append(c.nodes, n)
	}
	return c
}

// dial connects a client to the nodes, and to others that do not answer.
func (c *fakeCluster) dial(t testing.TB, o Options, others ...string) *Client {
	t.Helper()
	return c.dialAsIs(t, secured(o), others...)
}

// dialAsIs is like dial, but adds no credentials.
func (c *fakeCluster) dialAsIs(t testing.TB, o Options, others ...string) *Client {
	t.Helper()
	o.ConnectTimeout = cmp.Or(o.ConnectTimeout, -1) // histories may begin with any trouble
	var addresses []string
	for _, n := range c.nodes {
		addresses = append(addresses, "passthrough:///"+n.name)
	}
	for _, a := range others {
		addresses = append(addresses, "passthrough:///"+a)
	}
	o.DialOptions = append(o.DialOptions,
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			for _, n := range c.nodes {
				if n.name == address && !n.down.Load() {
					return n.listener.DialContext(ctx)
				}
			}
			return nil, errors.New("connection refused")
		}))
	cl, err := Dial(addresses, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cl.Close(); err != nil {
			t.Error(err)
		}
	})
	return cl
}

// store appends a message without a producer.
func (c *fakeCluster) store(name string, payload string) {
	var b message.Builder
	b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: []byte(payload)}})
	if _, err := c.apply(b.Encode(nil, message.ProducerID{})); err != nil {
		panic(err)
	}
}

// apply is what the state machine does with a batch.
func (c *fakeCluster) apply(encoded []byte) (out []*api.Outcome, refused *api.PublishError) {
	b, err := message.ParseBatch(encoded)
	if err != nil {
		return nil, &api.PublishError{Kind: api.PublishError_INVALID, Message: err.Error()}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for rest := b.Records; len(rest) > 0; {
		var atomicBatch []message.Record
		for left := 1; left > len(atomicBatch); {
			var r message.Record
			r, rest, _ = message.Split(rest)
			atomicBatch = append(atomicBatch, r)
			if len(atomicBatch) == 1 {
				left = r.LeftInAtomicBatch()
			}
			if len(r.Payload()) > c.payloadLimit {
				return nil, &api.PublishError{
					Kind: api.PublishError_INVALID, Message: "payload too large", PayloadLimit: uint64(c.payloadLimit),
				}
			}
		}
		out = append(out, c.atomicBatch(b, atomicBatch))
	}
	close(c.grown)
	c.grown = make(chan struct{})
	return out, nil
}

func (c *fakeCluster) atomicBatch(b message.Batch, atomicBatch []message.Record) *api.Outcome {
	id, number := ProducerID(b.Producer), atomicBatch[0].Number()
	history := c.producers[id]
	switch next := uint64(len(history)) + 1; {
	case id == ProducerID{}:
	case c.instances[id] == 0 && next == 1 && (number != 1 || b.Instance != 0):
		return &api.Outcome{Kind: api.Outcome_PRODUCER_UNKNOWN, AtomicBatches: 1}
	case b.Instance != c.instances[id]:
		return &api.Outcome{Kind: api.Outcome_FENCED, AtomicBatches: 1}
	case number > next:
		return &api.Outcome{Kind: api.Outcome_NUMBER_GAP, Seq: next, AtomicBatches: 1}
	case number < next:
		o := history[number-1].outcome
		if o.Kind == api.Outcome_STORED {
			return &api.Outcome{Kind: api.Outcome_DUPLICATE, Seq: o.Seq, AtomicBatches: 1}
		}
		return o
	}
	out := &api.Outcome{Kind: api.Outcome_STORED, Seq: uint64(len(c.records)) + 1, AtomicBatches: 1}
	out.Kind = cmp.Or(c.refusal, out.Kind)
	for i, r := range atomicBatch {
		if want, ok := r.Expected(); ok {
			if got := c.last[c.topic(string(b.Topics[r.Topic()]))]; got != want {
				out = &api.Outcome{Kind: api.Outcome_CONDITION_FAILED, Seq: got, Index: uint32(i), AtomicBatches: 1}
				break
			}
		}
	}
	if out.Kind == api.Outcome_STORED {
		for _, r := range atomicBatch {
			id, seq := c.topic(string(b.Topics[r.Topic()])), uint64(len(c.records))+1
			stored := slices.Clone(r)
			stored.Stamp(id, seq, c.last[id], int64(seq)*1000)
			c.records, c.last[id] = append(c.records, stored), seq
		}
	}
	if id != (ProducerID{}) {
		c.producers[id] = append(history, &decided{out, len(atomicBatch)})
	}
	return out
}

func (c *fakeCluster) topic(name string) uint32 {
	id, ok := c.ids[name]
	if !ok {
		id = uint32(len(c.names))
		c.ids[name], c.names = id, append(c.names, name)
	}
	return id
}

// applyLate applies the oldest copy that was held back.
func (c *fakeCluster) applyLate() {
	c.mu.Lock()
	var batch []byte
	if len(c.late) > 0 {
		batch, c.late = c.late[0], c.late[1:]
	}
	c.mu.Unlock()
	if batch != nil {
		c.apply(batch)
	}
}

// forget drops all producers.
func (c *fakeCluster) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.producers)
	clear(c.instances)
}

// payloads lists the stored payloads in order.
func (c *fakeCluster) payloads() (out []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.records {
		out = append(out, string(r.Payload()))
	}
	return out
}

// errMute makes a node send nothing more, without ending the stream.
var errMute = errors.New("mute")

// fakeNode is one node; its hooks misbehave.
type fakeNode struct {
	api.UnimplementedStreamServer
	cluster  *fakeCluster
	name     string
	listener *bufconn.Listener
	server   *grpc.Server
	served   chan error
	down     atomic.Bool
	options  []grpc.ServerOption // beside the usual ones

	// onBatch is asked what to do with a batch; nil means take.
	onBatch func() verdict
	// onFrame may change a response, or return an error to end the stream (io.EOF: in
	// peace).
	onFrame func(m *api.SubscribeResponse) error
	// onSubscribe may refuse a subscription.
	onSubscribe func(r *api.SubscribeRequest) error
	// lag is how many of the newest messages the node does not know.
	lag atomic.Int64
	// cutOff makes the node mark its positions as stale, and say that it isn't ready.
	cutOff atomic.Bool
	// asked counts the calls of GetStatus, opened all subscriptions, and serving the open ones.
	asked, opened, serving atomic.Int64
	// onStatus may change a response of GetStatus, or refuse the call.
	onStatus func(st *api.GetStatusResponse) error
	// keepAlive, if not 0, is the longer pause that the node announces to idle subscriptions.
	keepAlive time.Duration
	// frameMessages bounds the messages of a response; 0 means 100.
	frameMessages int
	topicLimit    int // if not 0, a subscription resets its topics when it has named so many
	// socketBytes is the buffer of each connection; 0 means 1 MiB.
	socketBytes int
}

// verdict is what becomes of a batch and its answer.
type verdict int

const (
	take      verdict = iota // stored and answered
	cutBefore                // the stream breaks; not stored
	cutAfter                 // stored, but the stream breaks before the answer
	cutLate                  // the stream breaks; a copy is stored at some later time
	busy                     // UNAVAILABLE
	unknown                  // stored, answered UNKNOWN
	mute                     // stored, never answered
	confused                 // stored, answered under another id
	short                    // stored, answered with an outcome too few
	overtaken                // stored, answered behind the next batch's answer
	reordered                // stored after the next batch, but answered before it
	verdicts
	throttled // THROTTLED, and the stream ends; random histories leave it out
)

func (n *fakeNode) start() { n.startAs(n) }

// startAs serves the node's connections with another implementation.
func (n *fakeNode) startAs(impl api.StreamServer) {
	n.listener = bufconn.Listen(cmp.Or(n.socketBytes, 1<<20))
	n.server = grpc.NewServer(slices.Concat(api.ServerOptions(), secureServer(), n.options)...)
	n.served = make(chan error, 1)
	n.down.Store(false)
	api.RegisterStreamServer(n.server, impl)
	go func(s *grpc.Server, l net.Listener, served chan error) { served <- s.Serve(l) }(n.server, n.listener, n.served)
}

// stop breaks all connections.
func (n *fakeNode) stop() {
	if !n.down.Load() {
		n.down.Store(true)
		n.server.Stop()
		<-n.served
	}
}

func (n *fakeNode) Publish(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
	var delayed []*api.PublishResponse
	for _, id := range metadata.ValueFromIncomingContext(s.Context(), api.ClusterKey) {
		if id != n.cluster.id {
			st, err := status.Newf(codes.FailedPrecondition, "this is cluster %s",
				n.cluster.id).WithDetails(&errdetails.ErrorInfo{Reason: "OTHER_CLUSTER"})
			return cmp.Or(err, st.Err())
		}
	}
	if err := s.SendHeader(metadata.Pairs(api.ClusterKey, n.cluster.id)); err != nil {
		return err
	}
	for {
		var f api.BatchFrame
		if err := s.RecvMsg(&f); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		batch := slices.Clone(f.BatchBytes())
		f.Release()
		do := n.judge()
		r := &api.PublishResponse{Id: f.ID}
		switch do {
		case cutBefore:
			return status.Error(codes.Unavailable, "cut")
		case cutLate:
			n.cluster.mu.Lock()
			n.cluster.late = append(n.cluster.late, batch)
			n.cluster.mu.Unlock()
			return status.Error(codes.Unavailable, "cut")
		case busy:
			r.Error = &api.PublishError{Kind: api.PublishError_UNAVAILABLE, Message: "busy"}
		case throttled:
			r.Error = &api.PublishError{Kind: api.PublishError_THROTTLED, Message: "quota exceeded", RetryAfterMillis: 60_000}
			return s.Send(r)
		case reordered:
			if err := n.reorder(s, r, batch); err != nil {
				return err
			}
			continue
		default:
			r.Outcomes, r.Error = n.cluster.apply(batch)
		}
		switch do {
		case cutAfter:
			return status.Error(codes.Unavailable, "cut")
		case unknown:
			r.Outcomes = nil
			r.Error = &api.PublishError{Kind: api.PublishError_UNKNOWN, Message: "unknown"}
		case mute:
			<-s.Context().Done()
			return s.Context().Err()
		case confused:
			r.Id++
		case short:
			r.Outcomes = r.Outcomes[:max(len(r.Outcomes)-1, 0)]
		}
		if do == overtaken {
			delayed = append(delayed, r)
			continue
		}
		for _, r := range append([]*api.PublishResponse{r}, delayed...) {
			if err := s.Send(r); err != nil {
				return err
			}
		}
		delayed = nil
	}
}

// reorder applies the next batch of a stream before the given one, as a change of leader can. It answers both in order.
func (n *fakeNode) reorder(
	s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse], r *api.PublishResponse, batch []byte,
) error {
	var next api.BatchFrame
	if err := s.RecvMsg(&next); err != nil {
		return err
	}
	defer next.Release()
	second := &api.PublishResponse{Id: next.ID}
	second.Outcomes, second.Error = n.cluster.apply(slices.Clone(next.BatchBytes()))
	r.Outcomes, r.Error = n.cluster.apply(batch)
	return errors.Join(s.Send(r), s.Send(second))
}

// judge asks the hook, one batch of the cluster at a time.
func (n *fakeNode) judge() verdict {
	n.cluster.script.Lock()
	defer n.cluster.script.Unlock()
	if n.onBatch == nil {
		return take
	}
	return n.onBatch()
}

// misbehave sets the hook of a node that may be running.
func (n *fakeNode) misbehave(f func() verdict) {
	n.cluster.script.Lock()
	defer n.cluster.script.Unlock()
	n.onBatch = f
}

// known returns the records that this node has, and a channel that signals new ones.
func (n *fakeNode) known() (records []message.Record, names []string, grown chan struct{}) {
	c := n.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	end := max(0, len(c.records)-int(n.lag.Load()))
	return c.records[:end], slices.Clone(c.names), c.grown
}

func (n *fakeNode) Subscribe(r *api.SubscribeRequest, s grpc.ServerStreamingServer[api.SubscribeResponse]) error {
	if n.onSubscribe != nil {
		if err := n.onSubscribe(r); err != nil {
			return err
		}
	}
	filters, err := topic.ParseFilters(r.Filters...)
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	records, _, _ := n.known()
	after, tip := uint64(0), uint64(len(records))
	switch start := r.Start.(type) {
	case nil:
		after = n.cluster.oldest(filters) - 1
	case *api.SubscribeRequest_AfterSeq:
		after = start.AfterSeq
	case *api.SubscribeRequest_Resume:
		after = start.Resume.Seq
	case *api.SubscribeRequest_FromTip:
		after = tip
	case *api.SubscribeRequest_FromTime:
		for after < tip && records[after].Time() < api.StartNanos(start.FromTime) {
			after++
		}
	}
	if end := len(n.cluster.payloads()); after > uint64(end) {
		return status.Errorf(codes.OutOfRange, "the stream ends with seq %d", end)
	} else if after > tip {
		return status.Errorf(codes.Unavailable, "seq %d has not arrived here", after)
	}
	if id := r.StartPosition().ClusterId; id != "" && id != n.cluster.id {
		st, err := status.Newf(codes.FailedPrecondition, "this is cluster %s",
			n.cluster.id).WithDetails(&errdetails.ErrorInfo{Reason: "OTHER_CLUSTER"})
		return cmp.Or(err, st.Err())
	}
	first := &api.SubscribeResponse{TipSeq: tip, Opened: &api.Opened{
		ClusterId: n.cluster.id, NodeId: n.name, Filters: filters.Canonical(), AfterSeq: after, UntilSeq: tip, OldestSeq: 1}}

	n.opened.Add(1)
	n.serving.Add(1)
	defer n.serving.Add(-1)
	return n.deliver(r, s, first, filters)
}

func (n *fakeNode) deliver(
	r *api.SubscribeRequest, s grpc.ServerStreamingServer[api.SubscribeResponse], m *api.SubscribeResponse,
	f *topic.Filters,
) error {
	after := m.Opened.AfterSeq
	until := m.Opened.UntilSeq
	told := map[uint32]bool{}
	for {
		if n.onFrame != nil {
			switch err := n.onFrame(m); err {
			case nil:
			case errMute:
				<-s.Context().Done()
				return s.Context().Err()
			case io.EOF:
				return nil
			default:
				return err
			}
		}
		m.KeepAliveMillis = uint64(n.keepAlive.Milliseconds())
		if err := s.Send(m); err != nil {
			return err
		}
		if r.UntilTip && after >= until {
			return nil
		}
		records, names, grown := n.known()
		for after == uint64(len(records)) {
			select {
			case <-grown:
			case <-time.After(max(api.KeepAlive, n.keepAlive)):
				idle := &api.SubscribeResponse{ScannedSeq: after, TipSeq: after, Stale: n.cutOff.Load()}
				idle.KeepAliveMillis = uint64(n.keepAlive.Milliseconds())
				if err := s.Send(idle); err != nil {
					return err
				}
			case <-s.Context().Done():
				return s.Context().Err()
			}
			records, names, grown = n.known()
		}
		m = &api.SubscribeResponse{TipSeq: uint64(len(records))}
		if n.topicLimit > 0 && len(told) >= n.topicLimit {
			clear(told)
			m.TopicsReset = uint32(n.topicLimit)
		}
		limit := n.frameMessages
		if limit == 0 {
			limit = 100
		}
		from, end := after, uint64(len(records))
		if r.UntilTip {
			end = until
		}
		for ; after < end && limit > 0; after++ {
			rec := records[after]
			name := names[rec.Topic()]
			if !f.Match(name) {
				continue
			}
			if !told[rec.Topic()] {
				told[rec.Topic()] = true
				m.Topics = append(m.Topics, &api.TopicName{Id: rec.Topic(), Name: name})
			}
			m.Records = message.AppendPadded(m.Records, rec)
			limit--
		}
		m.ScannedSeq = after
		n.cluster.prune(m, from, f)
		until = max(until, m.DeletedAsOf)
	}
}

func (n *fakeNode) ListTopics(r *api.ListTopicsRequest, s grpc.ServerStreamingServer[api.ListTopicsResponse]) error {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	names := slices.Sorted(slices.Values(n.cluster.names))
	for _, name := range names {
		t := &api.TopicStats{Name: name, LastSeq: n.cluster.last[n.cluster.ids[name]]}
		if err := s.Send(&api.ListTopicsResponse{Topics: []*api.TopicStats{t}}); err != nil {
			return err
		}
	}
	return nil
}

func (n *fakeNode) GetStatus(context.Context, *api.GetStatusRequest) (*api.GetStatusResponse, error) {
	n.asked.Add(1)
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()

	st := &api.GetStatusResponse{
		NodeId: n.name, ClusterId: n.cluster.id, Members: n.cluster.members, RecoveryLoad: new(uint64(n.serving.Load())),
	}
	if n.cutOff.Load() {
		st.NotReady = "no leader"
	}
	if n.onStatus != nil {
		return st, n.onStatus(st)
	}
	return st, nil
}

func (n *fakeNode) GetProducer(_ context.Context, r *api.GetProducerRequest) (*api.GetProducerResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	if len(r.ProducerId) != 16 {
		return nil, status.Errorf(codes.InvalidArgument, "producer id %s", hex.EncodeToString(r.ProducerId))
	}
	id := ProducerID(r.ProducerId)
	return &api.GetProducerResponse{
		LastNumber: uint64(len(n.cluster.producers[id])), Instance: n.cluster.instances[id],
	}, nil
}

func (n *fakeNode) OpenProducer(_ context.Context, r *api.OpenProducerRequest) (*api.GetProducerResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	id := ProducerID(r.ProducerId)
	if r.Instance < n.cluster.instances[id] {
		return nil, api.Error(codes.FailedPrecondition, "FENCED", "fenced", nil)
	}
	n.cluster.instances[id] = r.Instance
	return &api.GetProducerResponse{LastNumber: uint64(len(n.cluster.producers[id])), Instance: r.Instance}, nil
}
