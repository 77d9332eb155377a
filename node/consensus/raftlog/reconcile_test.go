package raftlog

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"chorale/internal/must"

	"github.com/cockroachdb/datadriven"
	"github.com/hashicorp/raft"
)

// TestReconcile runs the scripts in testdata/reconcile, which have these commands:
//
//	log FIRST-LAST TERM [FIRST-LAST TERM ...]   the entries in the log
//	lost                                        the log and Raft's term are missing
//	term TERM                                   Raft's term; the command log sets it to 9
//	snapshots INDEX/TERM ...                    the snapshots, oldest first
//	known INDEX/TERM                            the newest snapshot that this node ever had
//	start                                       calls Reconcile and prints what Raft would see
func TestReconcile(t *testing.T) {
	datadriven.Walk(t, "testdata/reconcile", func(t *testing.T, path string) {
		var inner *memory
		var list []*raft.SnapshotMeta

		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			switch d.Cmd {
			case "log":
				inner, list = newLog(), nil
				setTerm(t, inner, 9)
				for i := 0; i+1 < len(d.CmdArgs); i += 2 {
					var first, last, term uint64
					fmt.Sscanf(d.CmdArgs[i].String(), "%d-%d", &first, &last)
					fmt.Sscanf(d.CmdArgs[i+1].String(), "%d", &term)
					for j := first; j <= last; j++ {
						must.OK(t, inner.StoreLog(&raft.Log{Index: j, Term: term}))
					}
				}

			case "lost":
				inner = newLog()
			case "term":
				var term uint64
				fmt.Sscan(d.CmdArgs[0].String(), &term)
				setTerm(t, inner, term)

			case "snapshots":
				for _, a := range d.CmdArgs {
					var m raft.SnapshotMeta
					fmt.Sscanf(a.String(), "%d/%d", &m.Index, &m.Term)
					list = append([]*raft.SnapshotMeta{&m}, list...)
				}
			case "known":
				var p position
				fmt.Sscanf(d.CmdArgs[0].String(), "%d/%d", &p.index, &p.term)
				must.OK(t, wrap(t, nopCloser{inner}).setNewest(p))

			case "start":
				return start(t, inner, list)
			default:
				t.Fatalf("unknown command %q", d.Cmd)
			}
			return ""
		})
	})
}

func setTerm(t *testing.T, inner *memory, term uint64) {
	must.OK(t, inner.SetUint64(termKey, term))
}

func start(t *testing.T, inner *memory, list []*raft.SnapshotMeta) string {
	s := wrap(t, nopCloser{inner})
	snaps := s.Snapshots(listed{list: list})
	if err := s.Reconcile(snaps); err != nil {
		return fmt.Sprintf("refused: %v\n", err)
	}
	var b strings.Builder
	fit, _ := snaps.List()
	fmt.Fprint(&b, "snapshots:")
	for _, m := range fit {
		fmt.Fprintf(&b, " %d/%d", m.Index, m.Term)
	}
	first, last, _ := s.bounds()
	fmt.Fprintf(&b, "\nlog: %d-%d\n", first, last)
	if len(fit) > 0 {
		var l raft.Log
		if err := s.GetLog(fit[0].Index, &l); err != nil {
			fmt.Fprintf(&b, "entry %d: %v\n", fit[0].Index, err)
		} else {
			fmt.Fprintf(&b, "entry %d: term %d\n", l.Index, l.Term)
		}
	}
	return b.String()
}

// listed is a snapshot store with only a list.
type listed struct {
	raft.SnapshotStore
	list []*raft.SnapshotMeta
}

func (l listed) List() ([]*raft.SnapshotMeta, error) { return l.list, nil }

// TestStoreRefusesGap stores an entry that doesn't follow the last one.
func TestStoreRefusesGap(t *testing.T) {
	s := wrap(t, newFaulty())
	must.OK(t, s.StoreLogs([]*raft.Log{{Index: 1}, {Index: 2}}))
	if err := s.StoreLog(&raft.Log{Index: 4}); !errors.Is(err, errDiscontinuous) || !errors.Is(err, errFailed) {
		t.Errorf("entry 4 after entry 2: %v", err)
	}
}

// TestStoreReplacesTail stores an entry in the place of another one. All entries after it are deleted.
func TestStoreReplacesTail(t *testing.T) {
	s := wrap(t, newFaulty())
	s.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 1}})
	must.OK(t, s.StoreLog(&raft.Log{Index: 2, Term: 2}))
	if _, last, _ := s.bounds(); last != 2 {
		t.Errorf("the log ends at %d, want 2", last)
	}
}

func TestUndoBootstrap(t *testing.T) {
	for name, c := range map[string]struct {
		term, want uint64
		more       func(*usedDir)
	}{
		"interrupted":    {1, 0, func(*usedDir) {}},
		"has only voted": {2, 2, func(*usedDir) {}},
		"bootstrapped":   {1, 1, func(d *usedDir) { d.add(1) }},
		"restored": {1, 1, func(d *usedDir) {
			sink, err := d.snapshots.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, nil)
			d.must(err)
			d.must(sink.Close())
		}},
	} {
		d := &usedDir{t: t, path: t.TempDir()}
		d.must(d.open())
		d.must(d.SetUint64(termKey, c.term))
		c.more(d)
		d.must(d.Close(), d.open())
		d.must(d.UndoBootstrap())
		if got, err := d.GetUint64(termKey); err != nil || got != c.want {
			t.Errorf("%s: got term %d, %v; want %d", name, got, err, c.want)
		}
		d.must(d.Close())
	}
}
