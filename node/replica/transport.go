package replica

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"chorale/disk"
	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

const (
	// stepDownAfter is how long a leader may have pending entries without committing any. It equals the timeout of calls to
	// followers, so waiting longer wouldn't help.
	stepDownAfter = 30 * time.Second
	// muteElections is how long a leader stays muted when it steps down, in election timeouts. This gives the other nodes
	// time to elect a leader, even after a split vote.
	muteElections = 10
)

var errMute = errors.New("this node is staying silent so that another one can become the leader")

// Transport is the Raft transport that a replica needs.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// raftTransport is a transport that can be muted. A muted node still answers other nodes, but sends no entries,
// heartbeats or vote requests. The transport is safe for concurrent use.
//
// Close also closes all open pipelines, so that Raft's shutdown doesn't wait for an unresponsive node.
type raftTransport struct {
	Transport
	mutedUntil atomic.Int64 // in ns since 1970
	// progress counts the entries and parts of snapshots that lagging followers have accepted.
	progress atomic.Uint64
	// committed is the newest entry that this node has committed as leader.
	committed atomic.Pointer[position]

	mu        sync.Mutex
	pipelines map[*pipeline]struct{} // the open pipelines; nil after Close
}

func newRaftTransport(t Transport) *raftTransport {
	return &raftTransport{Transport: t, pipelines: make(map[*pipeline]struct{})}
}

func (t *raftTransport) mute(d time.Duration) { t.mutedUntil.Store(time.Now().Add(d).UnixNano()) }

func (t *raftTransport) muted() error {
	if until := t.mutedUntil.Load(); until > 0 && time.Now().UnixNano() < until {
		return errMute
	}
	return nil
}

// AppendEntries implements raft.Transport.
func (t *raftTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) error {
	if err := t.muted(); err != nil {
		return err
	}
	err := t.Transport.AppendEntries(id, to, q, a)
	if err == nil && a.Success && len(q.Entries) > 0 {
		t.progress.Add(1)
	}
	return err
}

// RequestVote implements raft.Transport.
func (t *raftTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, a *raft.RequestVoteResponse) error {
	if err := t.muted(); err != nil {
		return err
	}
	return t.Transport.RequestVote(id, to, q, a)
}

// RequestPreVote implements raft.WithPreVote.
func (t *raftTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, a *raft.RequestPreVoteResponse) error {
	if err := t.muted(); err != nil {
		return err
	}
	return t.Transport.RequestPreVote(id, to, q, a)
}

// InstallSnapshot implements raft.Transport.
func (t *raftTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse, data io.Reader) error {
	return t.Transport.InstallSnapshot(id, to, q, a, countingReader{data, &t.progress})
}

type countingReader struct {
	io.Reader
	reads *atomic.Uint64
}

// Read implements io.Reader.
func (r countingReader) Read(b []byte) (int, error) {
	r.reads.Add(1)
	return r.Reader.Read(b)
}

// position holds the index of a committed entry and this node's term after the commit. The entry's own term can be lower.
type position struct{ index, term uint64 }

// maxUnread is how many unread answers a pipeline can buffer. Raft stops sending before the buffer is full.
const maxUnread = 64

// pipeline wraps a raft.AppendPipeline. It sends the commit index as soon as the follower's newest entry commits. Raft
// itself only sends the commit index with the next entry, or after CommitTimeout.
//
// The wrapper also buffers answers. When a follower refuses entries, Raft stops reading answers, but it may already be
// sending more entries. Without the buffer, that send would block forever, and the follower would get no more entries.
type pipeline struct {
	raft.AppendPipeline
	answers   chan raft.AppendFuture
	transport *raftTransport
	closed    context.Context
	close     context.CancelFunc
	wake      wait.Signal // transport.committed has changed
	sending   disk.IOLock
	// last is a copy of the newest request, without its entries. The lock p.sending guards it.
	last raft.AppendEntriesRequest
}

// AppendEntriesPipeline implements raft.Transport.
func (t *raftTransport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	if err := t.muted(); err != nil {
		return nil, err
	}
	inner, err := t.Transport.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pipelines == nil {
		_ = inner.Close()
		return nil, raft.ErrTransportShutdown
	}
	p := &pipeline{
		AppendPipeline: inner, answers: make(chan raft.AppendFuture, maxUnread), transport: t, wake: wait.NewSignal(), sending: disk.NewIOLock(),
	}
	p.closed, p.close = context.WithCancel(context.Background())
	t.pipelines[p] = struct{}{}
	go p.tell()
	go p.receive()
	return p, nil
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.answers }

func (p *pipeline) receive() {
	for {
		select {
		case a := <-p.AppendPipeline.Consumer():
			select {
			case p.answers <- a:
			case <-p.closed.Done():
				return
			}
		case <-p.closed.Done():
			return
		}
	}
}

// commit lets the followers know that an entry is committed.
func (t *raftTransport) commit(p position) {
	t.committed.Store(&p)
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.pipelines {
		p.wake.Notify()
	}
}

// AppendEntries implements raft.AppendPipeline.
func (p *pipeline) AppendEntries(q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	p.sending.Lock()
	defer p.sending.Unlock()
	return p.send(q, a)
}

func (p *pipeline) send(q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if err := p.transport.muted(); err != nil {
		return nil, err
	}
	p.last = *q
	if n := len(q.Entries); n > 0 {
		p.last.PrevLogEntry, p.last.PrevLogTerm, p.last.Entries = q.Entries[n-1].Index, q.Entries[n-1].Term, nil
	}
	return p.AppendPipeline.AppendEntries(q, a)
}

// tell notifies the follower when the last entry that was sent is committed. Earlier entries need no notification,
// because later requests carry the commit index. A pipeline from an earlier term may have sent another entry with this
// index, so the terms must match.
func (p *pipeline) tell() {
	for {
		select {
		case <-p.wake:
			p.sending.Lock()
			c, q := *p.transport.committed.Load(), p.last
			if c == (position{q.PrevLogEntry, q.PrevLogTerm}) && q.Term == c.term && q.LeaderCommitIndex < c.index {
				q.LeaderCommitIndex = c.index
				p.send(&q, new(raft.AppendEntriesResponse)) // if this fails, Raft's next request fails too
			}
			p.sending.Unlock()
		case <-p.closed.Done():
			return
		}
	}
}

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	delete(p.transport.pipelines, p)
	p.close()
	return p.AppendPipeline.Close()
}

// Close implements raft.WithClose.
func (t *raftTransport) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.pipelines {
		p.close()
		_ = p.AppendPipeline.Close()
	}
	t.pipelines = nil
	return t.Transport.Close()
}

// stepDown mutes this node for a while if it is the leader but can't commit its entries. Another node can then take over.
func (r *Replica) stepDown(ctx context.Context) error {
	type progress struct{ committed, caughtUp uint64 }
	var last progress
	raftNode, since := r.running(), time.Now()
	for wait.Sleep(ctx, stepDownAfter/30) {
		now := progress{raftNode.CommitIndex(), r.transport.progress.Load()}
		if raftNode.State() != raft.Leader || now != last || now.committed >= raftNode.LastIndex() {
			last, since = now, time.Now()
		} else if time.Since(since) >= stepDownAfter {
			r.log.Warn("stepping down: heartbeats reach a majority, but entries don't; check this node's network, especially the MTU",
				"committed", now.committed, "last", raftNode.LastIndex(), "for", stepDownAfter)
			r.transport.mute(muteElections * r.settings.Raft.ElectionTimeout)
			since = time.Now()
		}
	}
	return nil
}
