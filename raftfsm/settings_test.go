package raftfsm

import (
	"errors"
	"testing"
)

// TestSettings: a change affects only the named settings, an invalid one has no effect, and snapshots keep
// the result.
func TestSettings(t *testing.T) {
	f := newFixture(t, 0)
	if r := f.apply(Encode(Settings{PayloadLimit: 5})); !errors.Is(r.Err, ErrNoGenesis) {
		t.Errorf("before the genesis: %v", r.Err)
	}

	// Two valid changes add up, and invalid ones change nothing.
	f = newFixture(t, 500)
	f.must(Encode(Settings{PayloadLimit: 5}))
	f.must(Encode(Settings{SegmentBytes: 1 << 20}))
	for _, bad := range []Settings{
		{PayloadLimit: -1}, {PayloadLimit: 1<<24 + 1}, {SegmentBytes: -1}, {SegmentBytes: 1<<32 + 1, PayloadLimit: 6},
	} {
		if r := f.apply(Encode(bad)); !errors.Is(r.Err, ErrBadSettings) {
			t.Errorf("%+v: %v", bad, r.Err)
		}
	}

	again := newFixture(t, 0)
	if err := again.restore(f.snapshot()); err != nil {
		t.Fatal(err)
	}
	for _, got := range []Settings{f.fsm.Settings(), again.fsm.Settings()} {
		if want := (Settings{SegmentBytes: 1 << 20, PayloadLimit: 5}); got != want {
			t.Errorf("settings %+v, want %+v", got, want)
		}
	}

	// The segment size in force decides where files end, after a restore too.
	for _, e := range randomEntries(4, 4) {
		f.must(e)
		again.must(e)
	}
	for _, n := range []*fixture{f, again} {
		n.build()
		if len(n.history.Manifest().Files) != 0 {
			t.Errorf("files of a few messages in spite of a segment size of 1 MiB")
		}
	}
}
