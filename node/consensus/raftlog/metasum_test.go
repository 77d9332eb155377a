package raftlog

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"chorale/internal/must"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestDamagedMeta flips each bit of a snapshot's meta.json. Raft must get either the original snapshot or none.
func TestDamagedMeta(t *testing.T) {
	const state = "the state"
	dir := t.TempDir()
	store, err := openSnapshots(dir, 1, hclog.NewNullLogger())
	must.OK(t, err)

	// Write a snapshot.
	members := raft.Configuration{
		Servers: []raft.Server{{ID: "n1", Address: "a1"}, {Suffrage: raft.Nonvoter, ID: "n2", Address: "a2"}},
	}
	_, transport := raft.NewInmemTransport("")
	sink, err := store.Create(raft.SnapshotVersionMax, 70, 3, members, 5, transport)
	must.OK(t, err)
	_, err = io.WriteString(sink, state)
	file := filepath.Join(dir, snapshotsDir, sink.ID(), metaFile)
	closed := errors.Join(sink.Close(), sink.Close()) // both the state machine and Raft close it
	intact, unread := os.ReadFile(file)
	must.OK(t, cmp.Or(err, closed, unread))

	want := raft.SnapshotMeta{
		Version:            raft.SnapshotVersionMax,
		Index:              70,
		Term:               3,
		Configuration:      members,
		ConfigurationIndex: 5,
		Size:               int64(len(state)),
	}

	// check returns how many of the calls List and Open have returned the snapshot.
	check := func(meta []byte) (found int) {
		err := os.WriteFile(file, meta, 0o600)
		list, unlisted := store.List()
		must.OK(t, cmp.Or(err, unlisted))
		if m, r, err := store.Open(sink.ID()); err == nil {
			got, err := io.ReadAll(r)
			if err = errors.Join(err, r.Close()); string(got) != state || err != nil {
				t.Fatalf("%s: got %q and %v, want %q", meta, got, err, state)
			}
			list = append(list, m)
		}

		for _, m := range list {
			m.ID, m.Peers = "", nil // a wrong ID names no directory, and Raft ignores Peers
			if !reflect.DeepEqual(*m, want) {
				t.Fatalf("%s: got %+v, want %+v", meta, *m, want)
			}
		}
		return len(list)
	}

	if found := check(intact); found != 2 {
		t.Fatalf("%d calls returned the intact snapshot, want 2", found)
	}
	for bit := range 8 * len(intact) {
		damaged := bytes.Clone(intact)
		damaged[bit/8] ^= 1 << (bit % 8)
		check(damaged)
	}
}

// TestOldSnapshots checks that the newest snapshots are kept and the others deleted, whatever the meta.json
// of the first one says.
func TestOldSnapshots(t *testing.T) {
	for _, damage := range [][2]string{{"", ""}, {`"ID"`, `"IE"`}, {`"Term":1`, `"Term":9`}, {"{", "["}} {
		dir := t.TempDir()
		store, err := openSnapshots(dir, 2, hclog.NewNullLogger())
		must.OK(t, err)
		stray := filepath.Join(dir, snapshotsDir, "9-9-9") // it looks newer than all snapshots, but must not replace any
		must.OK(t, os.Mkdir(stray, 0o700))

		var names []string
		for _, index := range []uint64{8, 9, 10, 11} {
			sink, err := store.Create(raft.SnapshotVersionMax, index, 1, raft.Configuration{}, 1, nil)
			must.OK(t, err)
			must.OK(t, sink.Close())
			names = append(names, filepath.Join(dir, snapshotsDir, sink.ID()))

			// Damage the first snapshot.
			if index == 8 {
				file := filepath.Join(names[0], metaFile)
				meta, err := os.ReadFile(file)
				if err = cmp.Or(err,
					os.WriteFile(file, bytes.Replace(meta, []byte(damage[0]), []byte(damage[1]), 1), 0o600)); err != nil {
					t.Fatal(err)
				}
			}

			// Only the newest two may be left.
			want := append(slices.Sorted(slices.Values(names[max(len(names)-2, 0):])), stray)
			if got, _ := filepath.Glob(filepath.Join(dir, snapshotsDir, "*")); !slices.Equal(got, want) {
				t.Fatalf("with %s for %s: got %q, want %q", damage[1], damage[0], got, want)
			}
		}
	}
}
