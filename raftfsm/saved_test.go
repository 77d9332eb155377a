package raftfsm

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/raftfsm/members"
)

// TestForNewCluster checks what ForNewCluster changes, and that the result can be restored.
func TestForNewCluster(t *testing.T) {
	f := newFixture(t, 2_000)
	for _, e := range randomEntries(4, 12) {
		f.must(e)
	}
	f.build()
	f.must(Encode(SetRetention{Retention: Retention{Age: 7, Bytes: 1 << 40}}))
	f.must(Encode(members.Change{Op: members.Join, ID: "n1", Incarnation: 7, Voter: true}))
	full, want := f.snapshot(), f.fsm.View()
	f.fsm.setMembers(nil)
	f.fsm.setEpochs(nil)
	f.fsm.state.registers.version = max(f.fsm.state.registers.version+1, want.LastSeq)
	f.fsm.state.registers.floor = f.fsm.state.registers.version
	bare := f.snapshot()

	saved, err := ReadSaved(bytes.NewReader(full))
	if err != nil {
		t.Fatal(err)
	}
	if saved.View != want || saved.Topics != f.topics.Len() ||
		len(saved.Manifest.Files) != len(f.history.Manifest().Files) {
		t.Errorf("read %+v, %d topics, %d files; want %+v", saved.View, saved.Topics, len(saved.Manifest.Files), want)
	}
	refound := func(c NewCluster) []byte {
		saved, _ := ReadSaved(bytes.NewReader(full))
		state, err := saved.ForNewCluster(c, disk.NewMem(1), "segments")
		if err != nil {
			t.Fatal(err)
		}
		var to sink
		if err := state.Persist(&to); err != nil {
			t.Fatal(err)
		}
		return to.Bytes()
	}
	if !bytes.Equal(refound(NewCluster{testCluster, want.LastSeq + 1}), bare) {
		t.Error("under the same id the state differs from one without members and epochs")
	}
	other := ClusterID{9}
	copied := newFixture(t, 0)
	if err := copied.restore(refound(NewCluster{other, 1 << 50})); err != nil {
		t.Fatal(err)
	}
	copied.fsm.changes.maxTopics = 0 // only the search by recency is left, which must cross the jump
	if o := copied.fsm.checkUnchanged(&message.Unchanged{Filters: []string{"*/none"}, Since: want.LastSeq}); o.Kind != 0 {
		t.Errorf("a condition from before the jump: %v", o)
	}
	want.Genesis.Cluster, want.LastSeq = other, 1<<50-1
	if got := copied.fsm.View(); got != want {
		t.Errorf("restored %+v, want %+v", got, want)
	}
	if list, _ := copied.fsm.Members(); len(list) != 0 {
		t.Errorf("members %v came along", list)
	}
	if _, err := ReadSaved(bytes.NewReader(full[:len(full)-1])); err == nil {
		t.Error("a cut state was taken")
	}
}

// TestInheritedBackups checks that a new cluster doesn't take the pins of the old one's backups for its own.
func TestInheritedBackups(t *testing.T) {
	f := newFixture(t, 2_000)
	f.must(Encode(RecordBackup{Backup: Backup{Place: "thin", Index: 1, Pin: "backup-1"}}))
	_, err := f.fsm.become(NewCluster{ClusterID{9}, 1 << 50}, nil)
	if got := f.fsm.state.erasures.Backups; err != nil || len(got) != 1 || got[0].Pin != "" {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestSuccessor(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	young := View{LastSeq: 7, ConfirmedTime: now.UnixNano()}
	for _, c := range []struct {
		old   View
		now   time.Time
		first uint64
		want  string // in the error
	}{
		{young, now.Add(-time.Second), 0, ""},
		{young, now.AddDate(50, 0, 0), 0, ""},
		{young, time.Unix(0, 0), 8, ""},
		{young, now.Add(-time.Hour), 0, "still running at 2030"},
		{View{}, time.Unix(0, 0), 0, "clock says 1970"},
		{View{LastSeq: 1 << 52}, now, 0, "too early"},
		{young, now.AddDate(900, 0, 0), 0, "too far in the future"},
		{young, now, 7, "want 8 to"},
		{young, now, 1 << 53, "want 8 to"},
	} {
		got, err := c.old.Successor(c.now, c.first)
		if c.want == "" && got.FirstSeq <= c.old.LastSeq ||
			c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("at %v with %d: %v, %v; want %q", c.now, c.first, got, err, c.want)
		}
	}
}
