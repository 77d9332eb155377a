package raftlog

import (
	"bytes"
	"encoding/binary"
)

// Raft stores a vote in two steps: first its term, and then the candidate. A crash in between pairs the new term with
// the candidate of the previous vote. hashicorp/raft 1.8.0 would repeat that "vote" on request, without comparing logs,
// and could elect a leader that lacks acknowledged entries. So the store appends the vote's term to the candidate.
var voteTermKey, candidateKey = []byte("LastVoteTerm"), []byte("LastVoteCand")

// nobody is the candidate of an unfinished vote. It isn't the address of any node.
// Raft therefore thinks that it has voted for another node in that term, and refuses all candidates, which is safe.
var nobody = []byte{0}

// voteTerm returns the term of the last vote, encoded as a suffix of its candidate.
func (s *Store) voteTerm() ([]byte, error) {
	term, err := s.GetUint64(voteTermKey)
	return binary.LittleEndian.AppendUint64(nil, term), err
}

func (s *Store) setCandidate(candidate []byte) error {
	term, err := s.voteTerm()
	if err != nil {
		return err
	}
	return s.set(func() error { return s.inner.Set(candidateKey, append(bytes.Clone(candidate), term...)) })
}

// candidateOf returns the candidate in a value that setCandidate has stored, or nobody if a later vote is unfinished.
func (s *Store) candidateOf(stored []byte) ([]byte, error) {
	term, err := s.voteTerm()
	if candidate, ok := bytes.CutSuffix(stored, term); ok {
		return candidate, err
	}
	return nobody, err
}
