package consensus

import (
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// awaitFollower delays the error of a call that carried entries or a snapshot, until the follower answers a heartbeat.
// It also returns when Raft no longer replicates to that follower.
//
// hashicorp/raft doubles its pause after each such error, up to 10 s, and nothing can end a pause early. A follower
// would wait that long for entries after a restart. With the delay, Raft sees one error per outage. Its heartbeats
// continue meanwhile, and their pauses are short.
func (t *raftTransport) awaitFollower(id raft.ServerID, term uint64) {
	for t.replicates(id, term) {
		next := t.pulses.next(id)
		select {
		case <-next.done:
			if next.answered {
				return
			}
		case <-t.closed:
			return
		}
	}
}

// replicates reports whether this node leads in the given term, and has the follower in its configuration.
func (n *Node) replicates(follower raft.ServerID, term uint64) bool {
	raftNode := n.running()
	return raftNode != nil && raftNode.State() == raft.Leader && raftNode.CurrentTerm() == term &&
		slices.ContainsFunc(n.Servers(), func(s raft.Server) bool { return s.ID == follower })
}

// isHeartbeat recognizes a heartbeat, which Raft sends as a request without entries or indexes.
func isHeartbeat(q *raft.AppendEntriesRequest) bool {
	return q.PrevLogEntry == 0 && len(q.Entries) == 0 && q.LeaderCommitIndex == 0
}

// pulses lets goroutines wait for the results of heartbeats. The zero value is ready. It is safe for concurrent use.
// raftTransport.AppendEntries reports each result, and awaitFollower waits for them.
type pulses struct {
	mu      sync.Mutex
	awaited map[raft.ServerID]*pulse
}

// pulse is the result of one heartbeat.
type pulse struct {
	done     chan struct{} // closed when answered is set
	answered bool
}

// next returns the pulse that will get the next result of a heartbeat to the follower.
func (p *pulses) next(id raft.ServerID) *pulse {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.awaited == nil {
		p.awaited = make(map[raft.ServerID]*pulse)
	}
	if p.awaited[id] == nil {
		p.awaited[id] = &pulse{done: make(chan struct{})}
	}
	return p.awaited[id]
}

// report passes the result of a heartbeat to the goroutines that wait for it.
func (p *pulses) report(id raft.ServerID, answered bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if next := p.awaited[id]; next != nil {
		next.answered = answered
		close(next.done)
		delete(p.awaited, id)
	}
}
