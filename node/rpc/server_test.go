package rpc

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/admission/budget"
	"chorale/node/service"
	"chorale/node/service/servicetest"
	"chorale/node/transport/handshake"
	"chorale/node/web"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const timeout = servicetest.Timeout

// The sizes of a response that the API documents, and the size of a page of topics.
const (
	minBatchBytes, defaultBatchBytes, maxBatchBytes = 4 << 10, 256 << 10, 4 << 20
	topicsPerPage                                   = 1000
)

// rig is a server with a replica in memory.
type rig struct {
	*servicetest.Node
	t       testing.TB
	service *service.Service
	server  *Server
	budget  *budget.Budget
	conn    *grpc.ClientConn
	client  api.StreamClient
	peer    api.PeerClient
	access  api.AdminClient
	health  grpc_health_v1.HealthClient
	mu      sync.Mutex
	members func() []*api.MemberStatus
}

// newRig starts a node, and forms a cluster of one if bootstrap is true.
func newRig(t testing.TB, bootstrap bool) *rig {
	t.Helper()
	return serve(t, servicetest.Solo(t, bootstrap), nil)
}

// serve starts a server for a node. The function forward can be nil if the node is alone.
func serve(t testing.TB, node *servicetest.Node, forward service.Forward) *rig {
	r := newServer(t, node, forward)
	r.listen()
	return r
}

// newInMemoryRig is newRig for a test in virtual time, which doesn't advance while a goroutine waits for a socket.
func newInMemoryRig(t testing.TB) *rig {
	r := newServer(t, servicetest.Solo(t, true), nil)
	l := bufconn.Listen(1 << 20)
	r.serveOn(l, grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
		return l.DialContext(ctx)
	}))
	return r
}

// newServer returns a rig that doesn't listen yet.
func newServer(t testing.TB, node *servicetest.Node, forward service.Forward) *rig {
	r := &rig{Node: node, t: t}
	r.members = func() []*api.MemberStatus {
		return []*api.MemberStatus{
			{NodeId: "solo", Gossip: "alive", ApiAddress: "me:1"}, {NodeId: "b", Gossip: "alive", ApiAddress: "b:1"},
			{NodeId: "c", Gossip: "dead", ApiAddress: "c:1"},
		}
	}
	log := hclog.NewNullLogger()
	r.budget = budget.New(budget.Limits{Bytes: rigBytes, Connections: 1000, Processors: 100}, log)
	r.service = service.New(service.Options{
		Replica: r.Replica, Forward: forward, Log: log, Version: "test", Budget: r.budget,
		ElectionTimeout: time.Second, Plaintext: true,
		Members: func() []*api.MemberStatus { r.mu.Lock(); defer r.mu.Unlock(); return r.members() },
	})
	self := handshake.Node{
		ID: r.ID(), Cluster: r.State().Cluster, Directory: func() (none members.Directory) { return none },
	}
	r.server = New(Options{Service: r.service, Self: self})
	return r
}

func (r *rig) listen() {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		r.t.Fatal(err)
	}
	r.serveOn(l)
}

func (r *rig) serveOn(l net.Listener, options ...grpc.DialOption) {
	served := make(chan struct{})
	go func() { defer close(served); r.server.Serve(countingListener{l, r.budget}) }()
	options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))
	target := l.Addr().String()
	if l.Addr().Network() != "tcp" { // a listener in memory has no name that DNS could resolve
		target = "passthrough:///" + target
	}
	conn, err := grpc.NewClient(target, append(api.DialOptions(), options...)...)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { conn.Close(); r.server.Stop(); <-served })
	r.conn, r.access = conn, api.NewAdminClient(conn)
	r.client = api.NewStreamClient(conn)
	r.peer = api.NewPeerClient(conn)
	r.health = grpc_health_v1.NewHealthClient(conn)
}

// received has what a subscription delivered.
type received struct {
	opened   *api.Opened
	lines    []string // seq and name of each message
	progress int      // responses without records
	frames   int      // with records
	last     uint64   // scanned_seq
}

// take adds a response and checks what must hold for every subscription.
func (g *received) take(t testing.TB, r *api.SubscribeResponse, names map[uint32]string) {
	t.Helper()
	if (g.opened == nil) != (r.Opened != nil) {
		t.Fatalf("opened is %v in response %d", r.Opened, g.progress+g.frames)
	}
	if r.Opened != nil {
		g.opened = r.Opened
		return
	}
	if r.ScannedSeq < g.last || r.TipSeq < r.ScannedSeq {
		t.Errorf("scanned %d after %d, tip %d", r.ScannedSeq, g.last, r.TipSeq)
	}
	g.last = r.ScannedSeq
	for _, n := range r.Topics {
		if names[n.Id] != "" {
			t.Errorf("topic %q is named twice", n.Name)
		}
		names[n.Id] = n.Name
	}
	if len(r.Records) == 0 {
		g.progress++
		return
	}
	g.frames++
	for rest := r.Records; len(rest) > 0; {
		rec, tail, err := message.Split(rest)
		if err != nil || rec.Check() != nil || names[rec.Topic()] == "" || rec.Seq() > r.ScannedSeq {
			t.Fatalf("record %d of topic %q in a response up to %d: %v, %v",
				rec.Seq(), names[rec.Topic()], r.ScannedSeq, err, rec.Check())
		}
		g.lines = append(g.lines, fmt.Sprint(rec.Seq(), " ", names[rec.Topic()]))
		rest = tail
	}
}

// drain reads a subscription until it ends.
func (r *rig) drain(q *api.SubscribeRequest) (*received, error) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	defer cancel()
	stream, err := r.client.Subscribe(ctx, q)
	if err != nil {
		return nil, err
	}
	g, names := &received{}, map[uint32]string{}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return g, nil
		}
		if err != nil {
			return g, err
		}
		g.take(r.t, m, names)
	}
}

// TestSubscribe checks that a subscription delivers exactly what its filters and its start ask for.
func TestSubscribe(t *testing.T) {
	r := newRig(t, true)
	for range 3 {
		r.Publish(strings.Repeat("x", 3000), "a/1", "a/2", "b/1")
	}
	g, err := r.drain(&api.SubscribeRequest{Filters: []string{"a/1", "a/**"}, UntilTip: true, MaxBatchBytes: 1})
	if err != nil {
		t.Fatal(err)
	}
	o := g.opened
	if o.NodeId != "solo" || o.AfterSeq != 0 || o.UntilSeq != 9 || o.OldestSeq != 1 || len(o.ClusterId) != 32 ||
		!slices.Equal(o.Filters, []string{"a/**"}) {
		t.Errorf("opened with %v", o)
	}
	if got, want := strings.Join(g.lines, ", "), "1 a/1, 2 a/2, 4 a/1, 5 a/2, 7 a/1, 8 a/2"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if g.last != 9 || g.frames < 3 {
		t.Errorf("ended at %d after %d responses with records", g.last, g.frames)
	}
	if g, err = r.drain(&api.SubscribeRequest{Filters: []string{"c"}, UntilTip: true}); err != nil || len(g.lines) != 0 ||
		g.progress != 1 || g.last != 9 {
		t.Errorf("no matching message: %+v, %v", g, err)
	}
	if g, err = r.drain(&api.SubscribeRequest{
		Filters: []string{"**"}, UntilTip: true, ClusterId: o.ClusterId, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: 8},
	}); err != nil || len(g.lines) != 1 {
		t.Errorf("after 8: %+v, %v", g, err)
	}
	if g, err = r.drain(&api.SubscribeRequest{
		Filters: []string{"**"}, UntilTip: true, Start: &api.SubscribeRequest_FromTip{FromTip: true},
	}); err != nil || len(g.lines) != 0 || g.opened.AfterSeq != 9 {
		t.Errorf("from the tip: %+v, %v", g, err)
	}
}

// TestLive checks that a waiting subscription gets its position and new messages, and ends when the node stops.
func TestLive(t *testing.T) {
	r := newRig(t, true)
	stream, err := r.client.Subscribe(t.Context(), &api.SubscribeRequest{Filters: []string{"a"}})
	if err != nil {
		t.Fatal(err)
	}
	g, names := &received{}, map[uint32]string{}
	next := func() {
		t.Helper()
		m, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		g.take(t, m, names)
	}
	next()
	r.Publish("x", "b", "b")
	for g.last != 2 {
		next()
	}
	if g.frames != 0 {
		t.Errorf("%+v", g)
	}
	r.Publish("x", "a")
	for g.frames == 0 {
		next()
	}
	if len(g.lines) != 1 || g.lines[0] != "3 a" {
		t.Errorf("%+v", g)
	}
	for before := g.progress; g.progress < before+2; { // also without new messages
		next()
	}
	r.service.End()
	for err == nil {
		_, err = stream.Recv()
	}
	if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "shutting down") ||
		!strings.Contains(err.Error(), "b=b:1") || strings.Contains(err.Error(), "c:1") {
		t.Errorf("the stream ended with %v", err)
	}
}

// TestCutOff checks that a node which has lost its cluster sends its subscribers to other nodes.
func TestCutOff(t *testing.T) {
	r := newRig(t, true)
	r.Publish("x", "a")
	stream, err := r.client.Subscribe(t.Context(), &api.SubscribeRequest{Filters: []string{"a"}})
	if err != nil {
		t.Fatal(err)
	}
	g, names := &received{}, map[uint32]string{}
	for err == nil {
		var m *api.SubscribeResponse
		if m, err = stream.Recv(); err == nil {
			g.take(t, m, names)
		}
		if len(g.lines) == 1 {
			r.Blockers().SetJoining("no word from a leader") // any reason would do
		}
	}
	if status.Code(err) != codes.Unavailable ||
		!strings.Contains(err.Error(), "no word from a leader; other nodes: b=b:1") {
		t.Errorf("the stream ended with %v", err)
	}
}

// TestPublish sends many batches, some of them invalid. Each gets its own result, in order, and the stream
// ends when the node stops.
func TestPublish(t *testing.T) {
	r := newRig(t, true)
	stream, err := r.client.Publish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	const count = 300
	go func() {
		for i := range count {
			q := &api.PublishRequest{Id: uint64(i + 1000), Batch: servicetest.Batch("x", "a")}
			if i%10 == 3 {
				q.Batch = servicetest.Batch("x", "a//b")
			}
			if stream.Send(q) != nil {
				return
			}
		}
	}()
	seq := uint64(0)
	for i := range count {
		m, err := stream.Recv()
		if err != nil || m.Id != uint64(i+1000) {
			t.Fatalf("result %d: %v, %v", i, m, err)
		}
		if i%10 == 3 {
			if m.Error.GetKind() != api.PublishError_INVALID || !strings.Contains(m.Error.Message, "a//b") {
				t.Errorf("result %d: %v", i, m)
			}
			continue
		}
		seq++
		if m.Error != nil || len(m.Outcomes) != 1 || m.Outcomes[0].Kind != api.Outcome_STORED || m.Outcomes[0].Seq != seq {
			t.Fatalf("result %d: %v, want seq %d", i, m, seq)
		}
	}
	r.service.End()
	if _, err = stream.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("the stream ended with %v", err)
	}
}

// TestWithoutCluster calls a node that belongs to no cluster.
func TestWithoutCluster(t *testing.T) {
	r := newRig(t, false)
	for name, c := range map[string]struct {
		ctx  context.Context
		says string
	}{
		"direct":    {t.Context(), "no leader is known"},
		"forwarded": {metadata.AppendToOutgoingContext(t.Context(), api.ForwardedKey, "1"), "is not the leader"},
	} {
		stream, err := r.client.Publish(c.ctx)
		if err != nil {
			t.Fatal(err)
		}
		if err := stream.Send(&api.PublishRequest{Id: 1, Batch: servicetest.Batch("x", "a")}); err != nil {
			t.Fatal(err)
		}
		if m, err := stream.Recv(); err != nil || m.Error.GetKind() != api.PublishError_UNAVAILABLE ||
			!strings.Contains(m.Error.Message, c.says) {
			t.Errorf("%s: %v, %v", name, m, err)
		}
	}
	if _, err := r.drain(&api.SubscribeRequest{Filters: []string{"**"}}); status.Code(err) != codes.Unavailable ||
		!strings.Contains(err.Error(), "cluster") {
		t.Errorf("subscribe: %v", err)
	}
	if err := finalError(must.Get(r.client.ListTopics(t.Context(),
		&api.ListTopicsRequest{}))); status.Code(err) != codes.Unavailable {
		t.Errorf("topics: %v", err)
	}
	if st, err := r.client.GetStatus(t.Context(), &api.GetStatusRequest{}); err != nil || st.NotReady == "" ||
		st.ClusterId != "" {
		t.Errorf("status: %v, %v", st, err)
	}
	if _, err := r.client.GetProducer(t.Context(),
		&api.GetProducerRequest{ProducerId: make([]byte, 16)}); status.Code(err) != codes.Unavailable {
		t.Errorf("producer: %v", err)
	}
	h, err := r.health.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
	if err != nil || h.Status != grpc_health_v1.HealthCheckResponse_NOT_SERVING {
		t.Errorf("health: %v, %v", h, err)
	}
	if code, body := r.get("/readyz"); code != 503 || !strings.Contains(body, "cluster") {
		t.Errorf("/readyz: %d %s", code, body)
	}
	if code, _ := r.get("/healthz"); code != 200 {
		t.Errorf("/healthz: %d", code)
	}
}

func (r *rig) get(path string) (code int, body string) {
	w := httptest.NewRecorder()
	web.Monitoring(r.service, true).ServeHTTP(w, httptest.NewRequest("GET", path, nil))
	return w.Code, w.Body.String()
}

// TestStatus checks the list of topics, the status, health checks and metrics.
func TestStatus(t *testing.T) {
	r := newRig(t, true)
	var topics []string
	for i := range topicsPerPage + 1 {
		topics = append(topics, fmt.Sprintf("t/%04d", (i*2)%(topicsPerPage+1)))
	}
	r.Publish("12345", topics...)
	r.Publish("x", "u")
	stream, err := r.client.ListTopics(t.Context(), &api.ListTopicsRequest{Filters: []string{"t/**"}})
	if err != nil {
		t.Fatal(err)
	}
	pages, got := 0, []*api.TopicStats(nil)
	for ; ; pages++ {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, m.Topics...)
	}
	sorted := slices.IsSortedFunc(got, func(a, b *api.TopicStats) int { return strings.Compare(a.Name, b.Name) })
	if pages != 2 || len(got) != len(topics) || !sorted || got[0].Name != "t/0000" || got[0].PublishedMessages != 1 ||
		got[0].LastSeq != 1 || got[0].PublishedBytes == 0 {
		t.Errorf("%d topics in %d pages, sorted %v, first %v", len(got), pages, sorted, got[0])
	}
	st, err := r.client.GetStatus(t.Context(), &api.GetStatusRequest{})
	if err != nil || st.State != "leader" || st.LeaderId != "solo" || st.NotReady != "" ||
		st.LastSeq != uint64(len(topics)+1) ||
		st.Topics != uint64(len(topics)+1) || st.Tip.LastSeq != st.LastSeq || st.Version != "test" || len(st.Members) != 3 ||
		st.RaftTerm == 0 {
		t.Errorf("status: %v, %v", st, err)
	}
	r.server.SetReady(true)
	h, err := r.health.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{Service: "chorale.v1.Stream"})
	if err != nil || h.Status != grpc_health_v1.HealthCheckResponse_SERVING {
		t.Errorf("health: %v, %v", h, err)
	}
	_, metrics := r.get("/metrics")
	for _, line := range []string{
		`chorale_queue_wait_seconds_total{queue="recovery"} 0`, "chorale_ready 1", "chorale_subscriptions_recovering 0",
		`chorale_build_info{node_id="solo",version="test"} 1`, fmt.Sprintf("chorale_last_seq %d", st.LastSeq),
		"chorale_raft_leader 1", "chorale_publish_ack_seconds_count 0", "go_goroutines",
	} {
		if !strings.Contains(metrics, line) {
			t.Errorf("/metrics lacks %q", line)
		}
	}
	if code, _ := r.get("/debug/pprof/goroutine?debug=1"); code != 200 {
		t.Errorf("pprof: %d", code)
	}
}

// TestFetchFile fetches a whole data file, parts of it, and an unknown file.
func TestFetchFile(t *testing.T) {
	r := newRig(t, true)
	for r.Status().History.Files == 0 {
		r.Publish(strings.Repeat("y", 10000), "a")
	}
	hash := r.Catalog().Files()[0].Hash
	whole, err := r.fetch(hash[:], 0)
	if err != nil || sha256.Sum256(whole) != hash {
		t.Fatalf("%d bytes, %v", len(whole), err)
	}
	for _, offset := range []int{1, len(whole) - 1, len(whole)} {
		if part, err := r.fetch(hash[:], uint64(offset)); err != nil || string(part) != string(whole[offset:]) {
			t.Errorf("from %d: %d bytes, %v", offset, len(part), err)
		}
	}
	for _, c := range []struct{ offset, length int }{
		{0, 1}, {1, 5}, {0, len(whole)}, {len(whole) - 1, 1}, {len(whole) - 1, 2}, {len(whole), 1}, {5, math.MaxInt},
	} {
		want := whole[c.offset:][:min(c.length, len(whole)-c.offset)]
		if part, err := r.fetch(hash[:], uint64(c.offset), uint64(c.length)); err != nil || string(part) != string(want) {
			t.Errorf("%d from %d: %d bytes, %v", c.length, c.offset, len(part), err)
		}
	}
	for _, bad := range []struct {
		hash   []byte
		offset uint64
		code   codes.Code
	}{
		{hash[:], uint64(len(whole) + 1), codes.InvalidArgument}, {hash[:5], 0, codes.InvalidArgument},
		{make([]byte, 32), 0, codes.NotFound},
	} {
		if _, err := r.fetch(bad.hash, bad.offset); status.Code(err) != bad.code {
			t.Errorf("%x from %d: %v, want %v", bad.hash, bad.offset, err, bad.code)
		}
	}
}

func (r *rig) fetch(hash []byte, offset uint64, length ...uint64) (out []byte, err error) {
	q := &api.FetchFileRequest{Hash: hash, Offset: offset}
	for _, n := range length {
		q.Length = n
	}
	return r.ask(q)
}

func (r *rig) ask(q *api.FetchFileRequest) (out []byte, err error) {
	stream, err := r.peer.FetchFile(r.t.Context(), q)
	for err == nil {
		var m *api.FetchFileResponse
		if m, err = stream.Recv(); err == nil {
			out = append(out, m.Data...)
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return out, err
}

// TestPanic checks that a panic ends only its request.
func TestPanic(t *testing.T) {
	r := newRig(t, true)
	good := r.members
	r.mu.Lock()
	r.members = func() []*api.MemberStatus { panic("a bug") }
	r.mu.Unlock()
	if _, err := r.client.GetStatus(t.Context(), &api.GetStatusRequest{}); status.Code(err) != codes.Internal {
		t.Errorf("%v", err)
	}
	r.mu.Lock()
	r.members = good
	r.mu.Unlock()
	if _, err := r.client.GetStatus(t.Context(), &api.GetStatusRequest{}); err != nil {
		t.Errorf("the next request: %v", err)
	}
	if _, metrics := r.get("/metrics"); !strings.Contains(metrics, "chorale_handler_panics_total 1") {
		t.Error("the panic was not counted")
	}
}
