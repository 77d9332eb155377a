package consensus

import (
	"cmp"
	"context"
	"runtime"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file sends entries and the commit index sooner than Raft would. announcingLog tells the pipelines of new
// entries, and raftTransport.commit tells them of a commit. pipeline.sendAhead then sends both.

// position holds the index of a committed entry, and the term that this node was in just after the commit. The entry's
// own term can be lower.
type position struct{ index, term uint64 }

// logWrite is a write of new entries to the leader's log.
type logWrite struct {
	entries []*raft.Log
	stored  chan struct{} // closed if and when the write succeeds
}

// announcingLog passes a leader's new commands to the transport before it stores them. The leader and its followers
// then sync at the same time (Ongaro, "Consensus: Bridging Theory and Practice", section 10.2.1).
type announcingLog struct {
	raft.LogStore
	transport *raftTransport
}

// IsMonotonic implements raft.MonotonicLogStore.
func (l announcingLog) IsMonotonic() bool {
	m, ok := l.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

// StoreLogs implements raft.LogStore.
func (l announcingLog) StoreLogs(entries []*raft.Log) error {
	// Entries that come from a leader already have their checksum in Extensions. So if Extensions is set, this node is
	// a follower.
	if first := entries[0]; first.Type != raft.LogCommand || len(first.Extensions) > 0 {
		return l.LogStore.StoreLogs(entries)
	}

	for _, e := range entries {
		raftfsm.Seal(e)
	}
	w := &logWrite{entries, make(chan struct{})}
	l.transport.newest.Store(w)
	l.transport.wakePipelines()
	runtime.Gosched() // let the pipelines send before this thread blocks in the sync

	begin := time.Now()
	if err := l.LogStore.StoreLogs(entries); err != nil {
		// Raft steps down now. Close the pipelines, because they may be waiting for this write. Otherwise Raft could
		// get stuck and keep sending heartbeats.
		l.transport.mu.Lock()
		defer l.transport.mu.Unlock()
		l.transport.closePipelines()
		return err
	}
	l.transport.writeTime.Store(int64(time.Since(begin)))
	close(w.stored)
	return nil
}

// maxUnread is how many answers a pipeline can buffer until Raft reads them.
const maxUnread = 64

// pipeline wraps a raft.AppendPipeline, and sends entries and the commit index sooner than Raft would. See sendAhead.
//
// The wrapper also closes itself after a refusal. Raft then stops reading answers, although another send may already be
// under way. That send would block forever, and the follower would get no more entries.
type pipeline struct {
	raft.AppendPipeline
	follower  raft.ServerID
	answers   chan raft.AppendFuture
	transport *raftTransport
	closed    context.Context
	close     context.CancelFunc
	wake      wait.Signal // transport.committed or transport.newest has changed, or the queue has room again
	queue     followerQueue

	sending disk.IOLock
	// last is a copy of the newest request, without its entries. The lock p.sending guards it.
	last raft.AppendEntriesRequest
	// held is a request that waits for room in the queue, or nil. Raft takes its entries for sent. The lock p.sending
	// guards it.
	held *raft.AppendEntriesRequest
	// failed is the error of a request that couldn't be sent. The queue would wait for its answer forever, so Raft must
	// open a new pipeline. The lock p.sending guards it.
	failed error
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
		AppendPipeline: inner,
		follower:       id,
		answers:        make(chan raft.AppendFuture, maxUnread),
		transport:      t,
		wake:           wait.NewSignal(),
		sending:        disk.NewIOLock(),
	}
	p.closed, p.close = context.WithCancel(context.Background())
	t.pipelines[p] = struct{}{}

	go func() {
		for wait.For(p.closed, p.wake) {
			p.sendAhead()
		}
	}()
	go p.receive()
	return p, nil
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.answers }

// receive passes the follower's answers on to Raft, until the pipeline is closed or the follower refuses.
func (p *pipeline) receive() {
	for {
		select {
		case a := <-p.AppendPipeline.Consumer():
			p.transport.places.answered(p.follower, a.Request(), a.Response().Success)
			p.transport.storedIndexes.answered(a.Request(), a.Response())

			sent := a.Request().Entries
			if len(sent) > 0 && p.queue.pop() {
				p.wake.Notify()
			}

			// Delay the answer until the leader's own write is done. hashicorp/raft assumes that the leader stores each
			// entry before a follower acknowledges it.
			w := p.transport.newest.Load()
			if w != nil && len(sent) > 0 && sent[0] == w.entries[0] && !wait.For(p.closed, w.stored) {
				return
			}
			select {
			case p.answers <- a:
			case <-p.closed.Done():
				return
			}

			if !a.Response().Success || a.Response().Term > a.Request().Term {
				_ = p.Close()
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
	t.wakePipelines()
}

func (t *raftTransport) wakePipelines() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.pipelines {
		p.wake.Notify()
	}
}

// AppendEntries implements raft.AppendPipeline. It returns no future, because Raft reads the answers from Consumer.
func (p *pipeline) AppendEntries(
	q *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	p.sending.Lock()
	defer p.sending.Unlock()
	if p.failed != nil {
		return nil, p.failed
	}
	if sent := p.last.PrevLogEntry; q.PrevLogEntry < sent && q.PrevLogEntry+uint64(len(q.Entries)) <= sent {
		return nil, nil // sendAhead got there first
	}
	if err := p.hold(q); err != nil {
		return nil, err
	}

	switch {
	case len(p.held.Entries) == 0 || !p.queue.full():
		return nil, p.sendHeld()
	case len(q.Entries) == 0:
		// An empty request costs no sync, so send one. During a transfer of leadership, Raft repeats it without a pause,
		// and only the transport's window slows that loop down.
		return nil, p.send(p.transport.withNewestCommit(p.last))
	}
	return nil, nil
}

// send sends a request, and makes p.last point after its entries. The caller holds p.sending.
func (p *pipeline) send(q raft.AppendEntriesRequest) error {
	if p.failed != nil {
		return p.failed
	}

	p.failed = p.transport.inPieces(q, func(piece raft.AppendEntriesRequest) (more bool, err error) {
		if err := cmp.Or(p.transport.muted(), p.transport.outdated(piece.Term)); err != nil {
			return false, err
		}
		if len(piece.Entries) > 0 {
			p.queue.push()
		}
		if _, err := p.AppendPipeline.AppendEntries(&piece, new(raft.AppendEntriesResponse)); err != nil {
			return false, err
		}
		p.last = following(piece)
		return true, nil
	})
	return p.failed
}

// withNewestCommit returns a request with the highest commit index of its term.
func (t *raftTransport) withNewestCommit(q raft.AppendEntriesRequest) raft.AppendEntriesRequest {
	if c := t.committed.Load(); c != nil && c.term == q.Term {
		q.LeaderCommitIndex = max(q.LeaderCommitIndex, c.index)
	}
	return q
}

// sendAhead sends the held entries if the queue has room. Then it sends two things to a follower that is up to date:
//   - the commit index, whenever it rises. Raft would send it with the next entry, or after CommitTimeout. The index
//     gets its own request, because a follower would first sync any entries that came with it.
//   - the entries that the leader is storing. Raft would send them after the sync.
//
// If a request fails, Raft's next request fails too, so sendAhead ignores errors.
// The pipeline may be left over from an earlier term, so sendAhead ignores entries and commits of other terms.
func (p *pipeline) sendAhead() {
	p.sending.Lock()
	defer p.sending.Unlock()
	if p.held != nil && !p.queue.full() {
		_ = p.sendHeld()
	}

	q := p.transport.withNewestCommit(p.last)
	risen := q.LeaderCommitIndex > p.last.LeaderCommitIndex
	if risen && q.LeaderCommitIndex <= q.PrevLogEntry && q.PrevLogTerm == q.Term {
		_ = p.send(q)
	}

	w := p.transport.newest.Load()
	isNext := w != nil && w.entries[0].Term == q.Term && w.entries[0].Index == q.PrevLogEntry+1
	if isNext && p.held == nil && !p.queue.full() {
		q.Entries = w.entries
		_ = p.send(q)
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

// closePipelines makes all sends on the open pipelines fail. The caller holds t.mu.
func (t *raftTransport) closePipelines() {
	for p := range t.pipelines {
		p.close()
		_ = p.AppendPipeline.Close()
	}
}
