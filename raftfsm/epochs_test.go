package raftfsm

import (
	"testing"

	"pgregory.net/rapid"
)

// epochModel is a stream that remembers the ID of each message's epoch.
type epochModel struct {
	epochs Epochs
	term   uint64
	ids    []uint64 // by seq-1
}

// grow applies random publish entries. The first one has a new term, as after a restart of all nodes. The entries'
// clock readings start at now.
func (m epochModel) grow(t *rapid.T, now uint64) epochModel {
	m.ids = append([]uint64(nil), m.ids...)
	var id uint64
	for i := range rapid.IntRange(0, 8).Draw(t, "entries") {
		if now++; i == 0 || rapid.Bool().Draw(t, "election") {
			m.term, id = m.term+1, now
		}
		m.epochs, _ = m.epochs.with(Epoch{ID: now, Term: m.term, First: uint64(len(m.ids)) + 1})
		for range rapid.IntRange(0, 3).Draw(t, "messages") {
			m.ids = append(m.ids, id)
		}
	}
	return m
}

// TestEpochs sets a stream back to a copy, and lets it grow again. A position must be confirmed if and
// only if the copy has it.
func TestEpochs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		copied := epochModel{}.grow(t, 100)
		lost := copied
		for range rapid.IntRange(0, 3).Draw(t, "later messages of the same term") {
			if n := len(lost.epochs); n > 0 {
				lost.ids = append(lost.ids[:len(lost.ids):len(lost.ids)], lost.epochs[n-1].ID)
			}
		}
		lost = lost.grow(t, 200)
		again := copied.grow(t, 300)
		for i, want := range lost.ids {
			seq := uint64(i + 1)
			if got := lost.epochs.Of(seq); got != want {
				t.Fatalf("seq %d is in epoch %d, want %d", seq, got, want)
			}
			for _, later := range lost.ids[i:] { // a response can end in a later epoch than the position
				if !lost.epochs.Confirm(later, seq) {
					t.Fatalf("the stream doesn't confirm its own seq %d with epoch %d", seq, later)
				}
			}
			if got, want := again.epochs.Confirm(want, seq), i < len(copied.ids); i < len(again.ids) && got != want {
				t.Fatalf("seq %d after the rollback: confirmed is %v, want %v", seq, got, want)
			}
		}
	})
}

// TestOldEpochs checks that the list is limited, and that positions in forgotten epochs stay valid.
func TestOldEpochs(t *testing.T) {
	var all Epochs
	for i := uint64(1); i <= maxEpochs+5; i++ {
		all, _ = all.with(Epoch{ID: 1000 + i, Term: i, First: i})
	}
	if len(all) != maxEpochs || all.Of(5) != 0 || all.Of(6) != 1006 {
		t.Errorf("%d epochs; seq 5 is in %d, and seq 6 in %d", len(all), all.Of(5), all.Of(6))
	}
	if !all.Confirm(1005, 5) || all.Confirm(1005, 6) {
		t.Error("epoch 1005 must be confirmed for seq 5, but not for seq 6")
	}
}
