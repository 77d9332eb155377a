package raftfsm

import (
	"slices"
	"sort"
)

// An Epoch is a part of the stream that was written in one Raft term. If all nodes go back to older copies of their
// data, the cluster uses seqs again, but in a new epoch. A node can then refuse a position from the lost epoch. See
// raftfsm/DESIGN.md.
//
// For example, a subscriber has read up to seq 900 in epoch A. The nodes go back to 800, and write 801 to 950 in epoch
// B. Resuming after 900 would silently skip 100 new messages. But 900 is now in B, so the position (A, 900) is refused.
type Epoch struct {
	// ID is the leader's wall-clock time when the epoch began, in µs since 1970. It is never 0. The term can't serve as
	// the ID, because terms are used again, too.
	ID    uint64 `json:"id,omitzero"`
	Term  uint64 `json:"term,omitzero"`
	First uint64 `json:"first,omitzero"` // the seq of the first message
}

// Epochs lists the newest epochs of a stream, oldest first. A list is never modified.
type Epochs []Epoch

// maxEpochs limits the length of Epochs. Positions from before the oldest epoch are accepted unchecked.
const maxEpochs = 1000

// with returns the list after a publish entry of the term e.Term. It adds e if that term has no epoch yet.
// An entry may store nothing, so the last epoch can be empty. e then replaces it.
func (all Epochs) with(e Epoch) (_ Epochs, added bool) {
	n := len(all)
	if n > 0 && all.term() == e.Term {
		return all, false
	}

	if n > 0 && all[n-1].First == e.First { // the last epoch has no messages
		n--
	}
	return append(slices.Clone(all[max(0, n+1-maxEpochs):n]), e), true
}

// Of returns the ID of the epoch that contains a seq. It returns 0 if the seq is before the oldest epoch in the list.
func (all Epochs) Of(seq uint64) uint64 {
	if i := all.after(seq); i > 0 {
		return all[i-1].ID
	}
	return 0
}

// Confirm reports whether a subscriber can resume after seq. That is the case if the epoch with this ID contains
// seq, or begins after it. Confirm also returns true if it can't tell, because the ID is 0 or seq is before the
// oldest epoch in the list.
//
// A later epoch counts because a position from the middle of a response names the epoch of that response's end. If the
// stream still has that epoch, it has lost nothing before it.
func (all Epochs) Confirm(id, seq uint64) bool {
	i := all.after(seq)
	return id == 0 || i == 0 || slices.ContainsFunc(all[i-1:], func(e Epoch) bool { return e.ID == id })
}

// term returns the term of the newest epoch, or 0.
func (all Epochs) term() uint64 {
	if len(all) == 0 {
		return 0
	}
	return all[len(all)-1].Term
}

// after returns the index of the first epoch that begins after seq.
func (all Epochs) after(seq uint64) int {
	return sort.Search(len(all), func(i int) bool { return all[i].First > seq })
}

// Epochs returns the epochs of the stream. They cover every message that readers can see.
func (f *FSM) Epochs() Epochs {
	if all := f.epochs.Load(); all != nil {
		return *all
	}
	return nil
}

// noteTerm begins an epoch if this is the first entry of its term that can take a seq. The caller must hold f.mu.
func (f *FSM) noteTerm(term uint64, now Clock) {
	e := Epoch{ID: uint64(max(now.Time/1000, 1)), Term: term, First: f.state.seq + 1}
	if all, added := f.state.epochs.with(e); added {
		f.setEpochs(all)
	}
}

// setEpochs sets the epochs of the state. It shows them to readers, unless readers already see a newer list. That
// happens if a leader sends a snapshot that is older than this node's state. Its list may lack the epochs of messages
// that readers have already seen.
func (f *FSM) setEpochs(all Epochs) {
	f.state.epochs = all
	if all.term() >= f.Epochs().term() {
		f.epochs.Store(&all)
	}
}
