package raftlog

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// ErrForked means that a leader has sent an entry that conflicts with a committed entry. A majority of the voters must
// have lost acknowledged messages, for example because old copies of data directories were restored. Without this
// error, Raft would overwrite the last copies of those messages.
var ErrForked = errors.New("the cluster has lost acknowledged messages that this node still has")

// Committed records that the entries up to index are committed. From then on they can't be replaced (ErrForked).
func (s *Store) Committed(index uint64) {
	_ = s.inner.StageCommitIndex(index) // the next write reports an error
}

// CommitIndex returns the highest index that was passed to Committed. After a crash, it can return the index from up to
// two seconds before the crash.
func (s *Store) CommitIndex() uint64 {
	index, _ := s.inner.GetCommitIndex() // it only reads memory
	return index
}

// checkCommitted returns ErrForked if a new entry differs from the committed entry at the same index. Identical entries
// are allowed, because Raft can store them again after it installs a snapshot. The comparison uses checksums, because
// two forked histories can have the same terms. The leader has put an entry's checksum into its Extensions.
func (s *Store) checkCommitted(logs []*raft.Log) error {
	committed, err := s.inner.GetCommitIndex()
	if err != nil {
		return err
	}

	for _, l := range logs {
		if l.Index > committed {
			return nil
		}

		var old raft.Log
		switch err := s.inner.GetLog(l.Index, &old); {
		case errors.Is(err, raft.ErrLogNotFound):
		case err != nil:
			return err
		case !bytes.Equal(old.Extensions, l.Extensions):
			return Forked("entry", l.Index)
		}
	}
	return nil
}

// Forked returns an ErrForked that names an entry or a message, and says what to do.
func Forked(what string, number uint64) error {
	return fmt.Errorf("%w: the leader lacks this node's %s %d; "+
		"keep this node's history, or give it up with chorale reset. "+
		"First read \"If the cluster has lost messages\" in "+
		"/usr/share/doc/chorale/docs/how-to/operating.md", ErrForked, what, number)
}
