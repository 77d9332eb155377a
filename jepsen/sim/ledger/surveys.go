package ledger

import (
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// Surveys says what has happened between a raftfsm.Survey and its deletion. The model itself ignores surveys, because
// they must change nothing.
//
// A survey finds the topics of a deletion in pieces, over several log entries. The simulation uses these flags to show
// that its runs have exercised what can come between those entries.
type Surveys struct {
	Published, LeaderChanged bool

	term uint64 // of the unfinished survey, or 0
}

func (s *Surveys) note(entry raft.Log, command any) {
	if s.term != 0 && s.term != entry.Term {
		s.LeaderChanged = true
		s.term = 0
	}

	switch command.(type) {
	case raftfsm.Survey:
		s.term = entry.Term
	case raftfsm.Delete:
		s.term = 0
	case nil: // an entry with published batches
		s.Published = s.Published || s.term != 0
	}
}
