package peers

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/node/replica"
	"chorale/node/transport/handshake"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
	"chorale/segments"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeNode is another node.
type fakeNode struct {
	api.UnimplementedStreamServer
	api.UnimplementedPeerServer
	publish func(grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error
	id      raft.ServerID
	file    []byte
	breakAt int  // if above 0, FetchFile fails at this offset
	damaged bool // it fails because the file is damaged

	frozen chan struct{} // if not nil, GetHealth reports each call here, and never answers
}

func (f *fakeNode) Publish(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
	return f.publish(s)
}

func (f *fakeNode) GetEnd(context.Context, *api.GetEndRequest) (*api.GetEndResponse, error) {
	return &api.GetEndResponse{Seq: 7}, nil
}

func (f *fakeNode) FetchFile(q *api.FetchFileRequest, s grpc.ServerStreamingServer[api.FetchFileResponse]) error {
	if f.file == nil {
		return status.Error(codes.NotFound, "not here")
	}
	end := min(len(f.file), int(q.Offset+q.Length))
	for at := int(q.Offset); at < end; at += 10 {
		if f.breakAt > 0 && at >= f.breakAt && f.damaged {
			return status.Error(codes.DataLoss, "bad sector")
		}
		if f.breakAt > 0 && at >= f.breakAt {
			return status.Error(codes.Unavailable, "connection lost")
		}
		if err := s.Send(&api.FetchFileResponse{Data: f.file[at:min(at+10, end)], Size: uint64(len(f.file))}); err != nil {
			return err
		}
	}
	return nil
}

func (f *fakeNode) GetHealth(ctx context.Context, _ *api.GetHealthRequest) (*api.GetHealthResponse, error) {
	if f.frozen != nil {
		f.frozen <- struct{}{}
		<-ctx.Done()
		return nil, status.Error(codes.DeadlineExceeded, "frozen")
	}

	self := handshake.Node{
		ID:        f.id,
		Cluster:   func() raftfsm.ClusterID { return raftfsm.ClusterID{} },
		Directory: func() members.Directory { return members.Directory{} },
		Members:   func() members.List { return nil },
	}
	return &api.GetHealthResponse{Health: []byte("{}")}, self.CheckCall(ctx)
}

// TestSecondAddress checks that a call uses the second address if the first fails, but doesn't stay with another node.
func TestSecondAddress(t *testing.T) {
	p, d := serve(t, &fakeNode{id: "a"})
	d.addresses["a"] = "127.0.0.1:1," + d.addresses["a"]
	d.addresses["b"] = d.addresses["a"]
	for id, right := range map[raft.ServerID]bool{"a": true, "b": false} {
		_, err := p.Health(t.Context(), id, replica.HealthRequest{})
		if kept := p.peers[id] != nil; (err == nil) != right || kept != right {
			t.Errorf("node %s: got %v, and the connection is kept: %t", id, err, kept)
		}
	}
}

// TestWrongFirstAddress checks that calls reach a node although another one answers at its first address.
func TestWrongFirstAddress(t *testing.T) {
	p, d := serve(t, &fakeNode{id: "a"}, &fakeNode{id: "b"})
	d.addresses["b"] = d.addresses["a"] + "," + d.addresses["b"]
	var err error
	for range 10 { // on a busy machine, gRPC tries both addresses at once
		if _, err = p.Health(t.Context(), "b", replica.HealthRequest{}); err == nil {
			return
		}
	}
	t.Error(err)
}

// fakeDirectory implements Directory.
type fakeDirectory struct {
	addresses map[raft.ServerID]string
	order     []raft.ServerID
}

func (d *fakeDirectory) API(id raft.ServerID) (string, bool) { a, ok := d.addresses[id]; return a, ok }
func (d *fakeDirectory) Hello(to raft.ServerID) handshake.Hello {
	return handshake.Hello{From: "me", To: to}
}
func (d *fakeDirectory) Others() []raft.ServerID { return d.order }

// serve runs fake nodes with the IDs a, b, c ... and returns Peers that reach them.
func serve(t *testing.T, nodes ...*fakeNode) (*Peers, *fakeDirectory) {
	t.Helper()
	d := &fakeDirectory{addresses: map[raft.ServerID]string{}}
	for i, n := range nodes {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		s := grpc.NewServer(api.ServerOptions()...)
		api.RegisterStreamServer(s, n)
		api.RegisterPeerServer(s, n)
		served := make(chan struct{})
		go func() { defer close(served); s.Serve(l) }()
		t.Cleanup(func() { s.Stop(); <-served })
		id := raft.ServerID(rune('a' + i))
		d.addresses[id], d.order = l.Addr().String(), append(d.order, id)
	}
	p := New(d)
	t.Cleanup(p.Close)
	return p, d
}

type result struct {
	outcomes []raftfsm.Outcome
	err      error
}

// submit forwards count batches and returns their results in the order of arrival.
func submit(p *Peers, leader raft.ServerID, count int) []result {
	results := make(chan result, count)
	for i := range count {
		p.Submit(context.Background(), leader, replica.Root, fmt.Appendf(nil, "batch %d", i),
			func(o []raftfsm.Outcome, err error) { results <- result{o, err} })
	}
	out := make([]result, count)
	for i := range out {
		out[i] = <-results
	}
	return out
}

// TestForward checks that batches arrive in order and get their own results.
func TestForward(t *testing.T) {
	p, _ := serve(t, &fakeNode{publish: func(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		if md, _ := metadata.FromIncomingContext(s.Context()); len(md.Get(api.ForwardedKey)) == 0 {
			return status.Error(codes.Internal, "not marked as forwarded")
		}
		for i := 0; ; i++ {
			q, err := s.Recv()
			if err != nil {
				return err
			}
			if want := fmt.Sprintf("batch %d", i); string(q.Batch) != want {
				return status.Errorf(codes.Internal, "got %q, want %q", q.Batch, want)
			}
			r := &api.PublishResponse{
				Id: q.Id, Outcomes: []*api.Outcome{{Kind: api.Outcome_STORED, Seq: uint64(i + 1), AtomicBatches: 3}},
			}
			switch i {
			case 1:
				r = &api.PublishResponse{Id: q.Id, Error: &api.PublishError{Kind: api.PublishError_INVALID, Message: "bad"}}
			case 2:
				r = &api.PublishResponse{Id: q.Id, Error: &api.PublishError{Kind: api.PublishError_UNAVAILABLE, Message: "no"}}
			case 3:
				r = &api.PublishResponse{Id: q.Id, Error: &api.PublishError{Kind: api.PublishError_UNKNOWN, Message: "lost"}}
			}
			if err := s.Send(r); err != nil {
				return err
			}
		}
	}})
	for i, a := range submit(p, "a", 500) {
		want := map[int]error{1: replica.ErrInvalid, 2: replica.ErrUnavailable, 3: replica.ErrUnknown}[i]
		if !errors.Is(a.err, want) {
			t.Fatalf("batch %d: %v, want %v", i, a.err, want)
		}
		if stored := (raftfsm.Outcome{Kind: raftfsm.Stored, Seq: uint64(i + 1), AtomicBatches: 3}); want == nil &&
			(len(a.outcomes) != 1 || a.outcomes[0] != stored) {
			t.Fatalf("batch %d: %v", i, a.outcomes)
		}
	}
}

// TestForwardFails ends a stream. Batches without a result end with ErrUnknown, and the next ones use a new stream. If
// the node can't be reached, they end with ErrUnavailable.
func TestForwardFails(t *testing.T) {
	streams := 0
	p, d := serve(t, &fakeNode{publish: func(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		streams++
		for i := 0; ; i++ {
			q, err := s.Recv()
			if err != nil {
				return err
			}
			if streams == 1 && i == 2 {
				return status.Error(codes.Unavailable, "stopped")
			}
			if err := s.Send(&api.PublishResponse{Id: q.Id}); err != nil {
				return err
			}
		}
	}})
	got := submit(p, "a", 3)
	if got[0].err != nil || got[1].err != nil || !errors.Is(got[2].err, replica.ErrUnknown) {
		t.Errorf("%v", got)
	}
	if got := submit(p, "a", 2); got[0].err != nil || got[1].err != nil {
		t.Errorf("on a new stream: %v", got)
	}
	if got := submit(p, "z", 1); !errors.Is(got[0].err, replica.ErrUnavailable) {
		t.Errorf("an unknown node: %v", got)
	}
	d.addresses["b"] = "127.0.0.1:1"
	if got := submit(p, "b", 1); !errors.Is(got[0].err, replica.ErrUnavailable) {
		t.Errorf("a stopped node: %v", got)
	}
}

// TestForwardReleasesBatch overwrites each batch as soon as it has failed, as a publisher may. The race detector
// reports it if Submit still reads the batch.
func TestForwardReleasesBatch(t *testing.T) {
	p, _ := serve(t, &fakeNode{publish: func(grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		return status.Error(codes.Unavailable, "stopped")
	}})
	batch, failed := make([]byte, 1<<20), make(chan error, 1)
	for range 100 {
		p.Submit(context.Background(), "a", replica.Root, batch, func(_ []raftfsm.Outcome, err error) {
			batch[0]++
			failed <- err
		})
		if <-failed == nil {
			t.Fatal("a stopped node has stored a batch")
		}
	}
}

// TestForwardWrongResult receives a result for another batch. That ends the stream.
func TestForwardWrongResult(t *testing.T) {
	p, _ := serve(t, &fakeNode{publish: func(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		q, err := s.Recv()
		if err == nil {
			err = s.Send(&api.PublishResponse{Id: q.Id + 1})
		}
		if err == nil {
			_, err = s.Recv()
		}
		return err
	}})
	if got := submit(p, "a", 1); !errors.Is(got[0].err, replica.ErrUnknown) {
		t.Errorf("%v", got)
	}
}

// TestClose checks that pending batches end before Close returns, and that later ones are refused.
func TestClose(t *testing.T) {
	arrived := make(chan struct{}, 1)
	p, _ := serve(t, &fakeNode{publish: func(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		_, err := s.Recv()
		arrived <- struct{}{}
		<-s.Context().Done()
		return err
	}})
	var got error
	p.Submit(context.Background(), "a", replica.Root, []byte("x"), func(_ []raftfsm.Outcome, err error) { got = err })
	<-arrived
	p.Close()
	if !errors.Is(got, replica.ErrUnknown) {
		t.Errorf("a pending batch: %v", got)
	}
	if got := submit(p, "a", 1); !errors.Is(got[0].err, replica.ErrUnavailable) {
		t.Errorf("after Close: %v", got)
	}
}

// TestSilentNodeIsDropped checks that all calls which wait for a frozen node end with errors that allow a retry.
func TestSilentNodeIsDropped(t *testing.T) {
	node := &fakeNode{frozen: make(chan struct{}, 2)}
	node.publish = func(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		<-s.Context().Done()
		return nil
	}
	p, _ := serve(t, node)

	published, forwarded := make(chan error, 1), make(chan error, 1)
	p.Submit(t.Context(), "a", replica.Root, []byte("x"), func(_ []raftfsm.Outcome, err error) { published <- err })
	go func() {
		const method = api.Peer_GetHealth_FullMethodName
		forwarded <- p.Forward(t.Context(), "a", method, &api.GetHealthRequest{}, &api.GetHealthResponse{})
	}()
	<-node.frozen

	p.DropIfSilent(t.Context(), "a", time.Millisecond)
	if err := <-published; !errors.Is(err, replica.ErrUnknown) {
		t.Errorf("the batch: got %v, want ErrUnknown", err)
	}
	if err := <-forwarded; status.Code(err) != codes.Unavailable {
		t.Errorf("the unary call: got %v, want Unavailable", err)
	}
}

// TestAnsweringNodeIsKept checks that a batch keeps its result if the node is only slow to store it.
func TestAnsweringNodeIsKept(t *testing.T) {
	stored := make(chan struct{})
	node := &fakeNode{id: "a"}
	node.publish = func(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		<-stored
		return s.Send(&api.PublishResponse{Id: 1})
	}
	p, _ := serve(t, node)

	published := make(chan error, 1)
	p.Submit(t.Context(), "a", replica.Root, []byte("x"), func(_ []raftfsm.Outcome, err error) { published <- err })
	p.DropIfSilent(t.Context(), "a", time.Hour)

	close(stored)
	if err := <-published; err != nil {
		t.Error(err)
	}
}

// TestFetch fetches parts of files from nodes with different faults.
func TestFetch(t *testing.T) {
	file := bytes.Repeat([]byte("0123456789"), 10)
	without := &fakeNode{}
	broken := &fakeNode{file: file, breakAt: 30}
	whole := &fakeNode{file: file}
	p, _ := serve(t, without, broken, whole, &fakeNode{file: file, breakAt: 30, damaged: true})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, c := range []struct {
		from           raft.ServerID
		offset, length int64
		want           []byte
		err            error
	}{
		{"a", 5, 20, nil, segments.ErrNotHere},
		{"b", 5, 20, file[5:25], nil},
		{"b", 5, 40, file[5:35], status.Error(codes.Unavailable, "connection lost")},
		{"c", 5, 40, file[5:45], nil},
		{"c", 90, 20, file[90:], io.ErrUnexpectedEOF},
		{"c", 200, 20, nil, segments.ErrCorrupt},
		{"d", 20, 20, file[20:30], segments.ErrCorrupt},
		{"z", 5, 40, nil, replica.ErrUnavailable},
	} {
		var got bytes.Buffer
		err := p.Fetch(ctx, c.from, segments.Hash{1}, c.offset, c.length, &got)
		if !bytes.Equal(got.Bytes(), c.want) || !errors.Is(err, c.err) && status.Code(err) != status.Code(c.err) {
			t.Errorf("%s from %d, %d bytes: %q, %v", c.from, c.offset, c.length, got.Bytes(), err)
		}
	}
	if got := p.Others(); !slices.Equal(got, []raft.ServerID{"a", "b", "c", "d"}) {
		t.Errorf("others: %v", got)
	}
}

// TestAddressChange changes the address of a node. The next call uses the new one.
func TestAddressChange(t *testing.T) {
	p, d := serve(t, &fakeNode{})
	address := d.addresses["a"]
	for _, at := range []string{"127.0.0.1:1", address} {
		d.addresses["a"] = at
		end, _, _, err := p.LeaderEnd(t.Context(), "a", replica.EndRequest{})
		if at == address && (err != nil || end != 7) || at != address && err == nil {
			t.Errorf("%s: %d, %v", at, end, err)
		}
	}
	if err := p.Forward(t.Context(), "z", api.Peer_GetEnd_FullMethodName, &api.GetEndRequest{},
		&api.GetEndResponse{}); !errors.Is(err, replica.ErrUnavailable) {
		t.Errorf("%v", err)
	}
}

// TestSubmitIsCancelled submits batches to a leader that hangs. They end when their clients disconnect.
func TestSubmitIsCancelled(t *testing.T) {
	p, _ := serve(t, &fakeNode{publish: func(s grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]) error {
		<-s.Context().Done()
		return nil
	}})
	var senders sync.WaitGroup
	defer senders.Wait()
	defer p.Close()
	// The sender blocks, because this is more than the connection buffers.
	senders.Go(func() {
		for range 64 {
			p.Submit(t.Context(), "a", replica.Root, make([]byte, 1<<20), func([]raftfsm.Outcome, error) {})
		}
	})
	for range 100 {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		answered := make(chan error, 1)
		p.Submit(ctx, "a", replica.Root, []byte("x"), func(_ []raftfsm.Outcome, err error) { answered <- err })
		if err := <-answered; !errors.Is(err, replica.ErrUnavailable) {
			t.Fatalf("a cancelled batch ended with %v", err)
		}
	}
}

func TestLeaderErrorNamesItsKindOnce(t *testing.T) {
	const text = "unavailable: this node is not the leader"
	_, err := publishResult(&api.PublishResponse{
		Error: &api.PublishError{Kind: api.PublishError_UNAVAILABLE, Message: text},
	})
	if !errors.Is(err, replica.ErrUnavailable) || err.Error() != text {
		t.Errorf("got %q", err)
	}
}
