package consensus

import (
	"cmp"
	"errors"
	"io"
	"strings"
	"sync"
	"time"

	"chorale/node/consensus/raftlog"

	"github.com/hashicorp/raft"
)

// This file sends heartbeats, snapshots, and the entries that go through no pipeline. From their answers, it notes how
// far each follower has come, which Raft doesn't reveal.

var errNotStored = errors.New("the follower couldn't store the entries: see its log")

// AppendEntries implements raft.Transport. If the follower accepts only the first pieces of a request, it removes the
// other entries from q, and reports success. Raft then continues after the accepted ones, instead of repeating them.
func (t *raftTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(q) {
		return t.heartbeat(id, to, q, a)
	}

	accepted := 0 // entries
	err := t.inPieces(*q, func(piece raft.AppendEntriesRequest) (more bool, err error) {
		var answer raft.AppendEntriesResponse
		err = t.appendPiece(id, to, &piece, &answer)
		more = err == nil && answer.Success
		if more || accepted == 0 {
			*a = answer
		}
		if more {
			accepted += len(piece.Entries)
		}
		return more, err
	})
	if accepted > 0 {
		q.Entries = q.Entries[:accepted]
		return nil
	}
	return err
}

// call sends a request, unless it must not leave, and notes how far the follower has come.
func (t *raftTransport) call(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	if err := cmp.Or(t.muted(), t.outdated(q.Term)); err != nil {
		return err
	}

	err := t.Transport.AppendEntries(id, to, q, a)
	t.places.answered(id, q, err == nil && a.Success)
	if err == nil {
		t.storedIndexes.answered(q, a)
	}
	return err
}

// heartbeat sends a heartbeat, and passes its result to those that wait for one.
func (t *raftTransport) heartbeat(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	read := t.confirmations.newestRead.Load() // before the request leaves
	sent := time.Now()
	err := t.call(id, to, q, a)

	t.pulses.report(id, err == nil)
	t.confirmations.record(id, read, err == nil && a.Success)
	if err == nil {
		t.setRoundTrip(id, time.Since(sent))
	}
	return err
}

// appendPiece sends entries. If the logs match but the follower can't store the entries, it returns an error. Raft
// would treat each such refusal as a mismatch, and go back one entry. In the end, it would reach entries that the
// follower has already deleted.
func (t *raftTransport) appendPiece(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	switch err := t.call(id, to, q, a); {
	case err != nil:
		// Delay an error until the follower is back. Raft would pause longer after each one.
		t.awaitFollower(id, q.Term)
		return err
	case !a.Success && !a.NoRetryBackoff && a.Term <= q.Term:
		// The follower has refused, but neither for a mismatch (NoRetryBackoff) nor for its term. So its write has failed.
		// Tell the follower what is committed anyway. An entry that it already has may free its disk.
		empty := *q
		empty.Entries = nil
		return errors.Join(errNotStored, t.Transport.AppendEntries(id, to, &empty, new(raft.AppendEntriesResponse)))
	case a.Success && len(q.Entries) > 0:
		t.progress.Add(1)
	}
	return nil
}

// InstallSnapshot implements raft.Transport.
func (t *raftTransport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	if err := t.outdated(q.Term); err != nil {
		return err
	}

	// The follower gets its place at the first read. A follower that is down never gets that far.
	begin := sync.OnceFunc(func() { t.places.set(id, q.LastLogIndex, q.Term, true) })
	err := t.Transport.InstallSnapshot(id, to, q, a, watchedReader{data, func() {
		begin()
		t.progress.Add(1)
	}})

	// Only the text of a follower's error crosses the network.
	switch {
	case err == nil:
	case strings.Contains(err.Error(), raftlog.ErrOldSnapshot.Error()):
		t.snapshotRefused.Store(true)
	case strings.Contains(err.Error(), errSnapshotNeedless.Error()):
		a.Success = true
		err = nil
	}

	if err == nil && a.Success {
		t.places.set(id, q.LastLogIndex, q.Term, false)
	} else {
		t.places.drop(id)
	}
	if err != nil {
		t.awaitFollower(id, q.Term)
	}
	return err
}

// watchedReader calls a function before each read.
type watchedReader struct {
	io.Reader
	reading func()
}

// Read implements io.Reader.
func (r watchedReader) Read(b []byte) (int, error) {
	r.reading()
	return r.Reader.Read(b)
}
