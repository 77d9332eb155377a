package consensus

import (
	"context"
	"errors"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

// This file stops requests that must not leave: those of a past term, and those of a leader that has muted itself
// because it can't commit its entries.

const (
	// stepDownAfter is how long a leader with pending entries can go without a commit before it steps down. It equals
	// the timeout of calls to followers, so waiting longer wouldn't help.
	stepDownAfter = 30 * time.Second
	// muteElections is the number of election timeouts for which a leader stays muted when it steps down. This gives
	// the other nodes time to elect a leader, even after a split vote.
	muteElections = 10
)

var (
	errMute    = errors.New("this node is staying silent so that another one can become the leader")
	errOldTerm = errors.New("this node is no longer the leader")
)

func (t *raftTransport) mute(d time.Duration) { t.mutedUntil.Store(time.Now().Add(d).UnixNano()) }

func (t *raftTransport) muted() error {
	if until := t.mutedUntil.Load(); until > 0 && time.Now().UnixNano() < until {
		return errMute
	}
	return nil
}

// outdated returns an error if this node has left the given term. Raft can still send a request for that term after a
// pause, with entries or a snapshot that came from a later leader.
func (t *raftTransport) outdated(term uint64) error {
	if term < t.term.Load() {
		return errOldTerm
	}
	return nil
}

// RequestVote implements raft.Transport.
func (t *raftTransport) RequestVote(
	id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, a *raft.RequestVoteResponse,
) error {
	if err := t.muted(); err != nil {
		return err
	}
	return t.Transport.RequestVote(id, to, q, a)
}

// stepDown mutes this node for a while if it is the leader but can't commit its entries. Another node can then take
// over. Raft has no call to step down, and keeps a leader as long as a majority answers its heartbeats.
func (n *Node) stepDown(ctx context.Context) {
	type progress struct{ committed, caughtUp uint64 }
	var last progress
	raftNode := n.running()
	since := time.Now()

	for wait.Sleep(ctx, stepDownAfter/30) {
		now := progress{raftNode.CommitIndex(), n.transport.progress.Load()}
		if raftNode.State() != raft.Leader || now != last || now.committed >= raftNode.LastIndex() {
			last = now
			since = time.Now()
		} else if time.Since(since) >= stepDownAfter {
			n.log.Warn("stepping down: heartbeats reach a majority, but entries don't; "+
				"check this node's network, especially the MTU",
				"committed", now.committed, "last", raftNode.LastIndex(), "for", stepDownAfter)
			n.transport.mute(muteElections * n.options.Config.ElectionTimeout)
			since = time.Now()
		}
	}
}
