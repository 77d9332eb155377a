package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/membership"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
	"chorale/segments"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/tip"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

var oldCluster, newCluster = raftfsm.ClusterID{1}, raftfsm.NewCluster{ID: raftfsm.ClusterID{2}, FirstSeq: 1001}

// stopped has the files of a stopped node.
type stopped struct {
	t     *testing.T
	logs  *raft.InmemStore
	files *disk.Mem
	snaps *raft.InmemSnapshotStore
	next  uint64
}

func newStopped(t *testing.T) *stopped {
	return &stopped{t: t, logs: raft.NewInmemStore(), files: disk.NewMem(1), snaps: raft.NewInmemSnapshotStore(), next: 1}
}

func (f *stopped) log(kind raft.LogType, data []byte) {
	f.t.Helper()
	if err := f.logs.StoreLog(&raft.Log{Index: f.next, Term: 3, Type: kind, Data: data}); err != nil {
		f.t.Fatal(err)
	}
	f.next++
}

func (f *stopped) configure(voters ...string) {
	var c raft.Configuration
	for _, id := range voters {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id + ":1")})
	}
	f.log(raft.LogConfiguration, raft.EncodeConfiguration(c))
}

func (f *stopped) bootstrap() {
	f.log(raft.LogCommand, raftfsm.Encode(raftfsm.Genesis{
		Cluster: oldCluster, Settings: raftfsm.Settings{SegmentBytes: 4096, PayloadLimit: 1 << 20},
	}))
}

func (f *stopped) member(c members.Change) { f.log(raft.LogCommand, raftfsm.Encode(c)) }

// publish stores n messages of 1,000 bytes.
func (f *stopped) publish(n int) {
	for i := range n {
		var b message.Builder
		b.Add(1, message.Entry{Topic: "a/b", Draft: message.Draft{Payload: bytes.Repeat([]byte{byte(i)}, 1000)}})
		f.log(raft.LogCommand, raftfsm.EncodePublish(raftfsm.Clock{Time: int64(1000 + i)},
			[][]byte{b.Encode(nil, message.ProducerID{1, byte(f.next)})}))
	}
}

func (f *stopped) open(id string, incarnation members.Incarnation) (*Survivor, error) {
	identity := membership.Identity{Node: id, Directory: members.Directory{Incarnation: incarnation}}
	r := &Survivor{dir: &Dir{Files: f.files, identity: identity}, log: f.logs, snapshots: f.snaps}
	return r, r.load()
}

// TestRecover recovers one of three nodes, which has messages in its log and in a data file. Reading must change
// nothing, and the new cluster must have all messages.
func TestRecover(t *testing.T) {
	f := newStopped(t)
	f.configure("a", "b", "c")
	f.bootstrap()
	f.member(members.Change{Op: members.Join, ID: "a", Incarnation: 7, Voter: true, HasData: true})
	f.member(members.Change{Op: members.Join, ID: "b", Incarnation: 8, Voter: true, HasData: true})
	f.publish(20)
	f.log(raft.LogCommand, raftfsm.Encode(segments.Edit{Add: f.build(8)}))
	f.publish(1)

	before := f.list()
	s, err := f.open("a", 7)
	if err != nil {
		t.Fatal(err)
	}
	if s.LastIndex != f.next-1 || s.LastTerm != 3 || s.SnapshotIndex != 0 || s.LastSeq != 21 || s.OldestSeq != 1 ||
		s.CommittedSeq != 8 ||
		s.Problem != "" || len(s.Missing) != 0 || s.Cluster != fmt.Sprintf("%x", oldCluster) {
		t.Errorf("the report is %+v", s.Report)
	}
	if after := f.list(); after != before {
		t.Errorf("reading changed the files from %s to %s", before, after)
	}
	if err := s.writeSnapshot(newCluster); err != nil {
		t.Fatal(err)
	}
	if after := f.list(); !strings.HasPrefix(after, before) {
		t.Errorf("the recovery changed the data files from %s to %s", before, after)
	}
	if last, _ := f.logs.LastIndex(); last != 0 {
		t.Errorf("the log goes up to %d", last)
	}

	// A repeated recovery has the same result.
	again, err := f.open("a", 7)
	if err != nil {
		t.Fatal(err)
	}
	list, _ := again.fsm.Members()
	if got := fmt.Sprint(list); !strings.Contains(got, "{a 7 0 true false ") ||
		!strings.Contains(got, "{b 8 0 false true ") || !strings.Contains(got, "{c 0 0 false true ") {
		t.Errorf("the members are %s", got)
	}
	if len(again.Servers) != 1 || again.LastSeq != 1000 || len(again.Missing) > 0 || again.LastIndex != s.LastIndex ||
		again.LastTerm != 3 ||
		again.Cluster != fmt.Sprintf("%x", newCluster.ID) || again.Problem != "" {
		t.Errorf("afterwards the report is %+v", again.Report)
	}
	if err := again.writeSnapshot(newCluster); err != nil {
		t.Error(err)
	}
}

// build writes the first data file, which ends with message upTo, as a running node does.
func (f *stopped) build(upTo uint64) []segments.FileMeta {
	f.t.Helper()
	topics := topic.NewTable()
	history, err := segments.Open(segments.Options{FS: f.files, Dir: "segments", Topics: topics})
	if err != nil {
		f.t.Fatal(err)
	}
	fsm := raftfsm.New(raftfsm.Options{Topics: topics, Tip: tip.New(tip.MinBytes), History: history})
	for i := uint64(1); i < f.next; i++ {
		var l raft.Log
		if err := f.logs.GetLog(i, &l); err != nil {
			f.t.Fatal(err)
		}
		if l.Type == raft.LogCommand {
			fsm.Apply(&l)
		}
	}
	files := history.Proposals()
	n := slices.IndexFunc(files, func(m segments.FileMeta) bool { return m.Last == upTo })
	if n < 0 {
		f.t.Fatalf("no file ends with %d: %v", upTo, files)
	}
	return files[:n+1]
}

func (f *stopped) list() string {
	entries, err := f.files.List("segments")
	if err != nil {
		f.t.Fatal(err)
	}
	var out []string
	for _, e := range entries {
		out = append(out, fmt.Sprintf("%s:%d", e.Name(), e.Size()))
	}
	return strings.Join(out, " ")
}

// TestMissing checks that the report lists missing data files.
func TestMissing(t *testing.T) {
	f := newStopped(t)
	f.configure("a", "b", "c")
	f.bootstrap()
	f.publish(20)
	f.log(raft.LogCommand, raftfsm.Encode(segments.Edit{Add: f.build(8)}))
	first, err := f.open("a", 7)
	if err != nil {
		t.Fatal(err)
	}
	if err := first.writeSnapshot(newCluster); err != nil { // now only the file has the messages
		t.Fatal(err)
	}
	name := first.history.Manifest().Files[0].Name()
	if err := f.files.Remove("segments/" + name); err != nil {
		t.Fatal(err)
	}
	s, err := f.open("a", 7)
	if err != nil {
		t.Fatal(err)
	}
	if len(s.Missing) != 1 || s.Missing[0].Name != name || s.Missing[0].Bytes == 0 {
		t.Errorf("missing are %v, want %s", s.Missing, name)
	}
}

// TestProblems checks nodes that can't be recovered.
func TestProblems(t *testing.T) {
	for want, make := range map[string]func(*stopped){
		"no cluster data": func(f *stopped) { f.configure("a", "b") },
		"was removed from its cluster": func(f *stopped) {
			f.configure("a", "b")
			f.bootstrap()
			f.member(members.Change{Op: members.Join, ID: "a", Incarnation: 7, Voter: true, HasData: true})
			f.member(members.Change{Op: members.Remove, ID: "a"})
		},
		"now belongs to another data directory": func(f *stopped) {
			f.configure("a", "b")
			f.bootstrap()
			f.member(members.Change{Op: members.Join, ID: "a", Incarnation: 9, Voter: true})
		},
		"is not in the configuration": func(f *stopped) { f.configure("b", "c"); f.bootstrap() },
	} {
		f := newStopped(t)
		make(f)
		s, err := f.open("a", 7)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(s.Problem, want) {
			t.Errorf("%q, want %q", s.Problem, want)
		}
		if _, err := s.Run(); err == nil {
			t.Errorf("%s: recovered", want)
		}
		if last, _ := f.logs.LastIndex(); last != f.next-1 {
			t.Errorf("%s: the log was cut", want)
		}
	}
}

// TestUnreadable checks the errors for a damaged entry and a damaged snapshot.
func TestUnreadable(t *testing.T) {
	f := newStopped(t)
	f.configure("a", "b")
	f.bootstrap()
	f.log(raft.LogCommand, []byte("no entry"))
	if _, err := f.open("a", 7); err == nil || !strings.Contains(err.Error(), "apply the Raft log: entry 3") {
		t.Errorf("a damaged entry: %v", err)
	}
	f = newStopped(t)
	_, addresses := raft.NewInmemTransport("")
	sink, err := f.snaps.Create(1, 5, 3, raft.Configuration{}, 1, addresses)
	if err == nil {
		_, err = io.WriteString(sink, "no snapshot")
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := f.open("a", 7); err == nil || !strings.Contains(err.Error(), "snapshot ") {
		t.Errorf("a damaged snapshot: %v", err)
	}
}

// TestCompare checks that the term of the last entry counts first, then its index, then missing files.
func TestCompare(t *testing.T) {
	reports := []Report{
		{Node: "long", LastTerm: 4, LastIndex: 900, Term: 9, LastSeq: 99},
		{Node: "lacks", LastTerm: 5, LastIndex: 700, Missing: []File{{}}},
		{Node: "new", LastTerm: 5, LastIndex: 700},
		{Node: "short", LastTerm: 5, LastIndex: 699},
	}
	slices.SortStableFunc(reports, Compare)
	var got []string
	for _, r := range reports {
		got = append(got, r.Node)
	}
	if want := "new lacks short long"; strings.Join(got, " ") != want {
		t.Errorf("%v, want %s", got, want)
	}
}

// TestRecoverFromOlderSnapshot damages the newest snapshot. After the recovery, only the new
// cluster's snapshot may remain.
func TestRecoverFromOlderSnapshot(t *testing.T) {
	f, path := newStopped(t), t.TempDir()
	d, err := Open(path, "a")
	must.OK(t, err)
	must.OK(t, d.Change(func(*membership.Identity) {}))
	store, snapshots, err := d.OpenLog(2, hclog.NewNullLogger())
	must.OK(t, err)
	f.configure("a", "b", "c")
	f.bootstrap()
	var sink raft.SnapshotSink
	_, transport := raft.NewInmemTransport("")
	for range 2 {
		f.publish(1)
		r, err := f.open("a", 7)
		must.OK(t, err)
		state, err := r.fsm.Snapshot()
		must.OK(t, err)
		sink, err = snapshots.Create(raft.SnapshotVersionMax, r.LastIndex, r.LastTerm, raft.Configuration{Servers: r.servers},
			1, transport)
		must.OK(t, err)
		for last, _ := store.LastIndex(); last < r.LastIndex; last++ {
			var l raft.Log
			must.OK(t, errors.Join(f.logs.GetLog(last+1, &l), store.StoreLog(&l)))
		}
		must.OK(t, state.Persist(sink))
	}
	f.publish(1)
	var l raft.Log
	must.OK(t, errors.Join(f.logs.GetLog(f.next-1, &l), store.StoreLog(&l), store.SetUint64([]byte("CurrentTerm"), 3),
		store.Close(),
		d.Close()))
	state, err := os.OpenFile(filepath.Join(path, snapshotsDir, sink.ID(), "state.bin"), os.O_WRONLY, 0)
	must.OK(t, err)
	_, err = state.WriteString("damage")
	must.OK(t, errors.Join(err, state.Close()))

	r, err := OpenSurvivor(path)
	must.OK(t, err)
	_, err = r.Run()
	must.OK(t, errors.Join(err, r.Close()))
	if left, _ := os.ReadDir(filepath.Join(path, snapshotsDir)); r.LastSeq != 3 || len(left) != 1 {
		t.Errorf("%d messages and %d snapshots, want 3 and 1", r.LastSeq, len(left))
	}
}

// TestColdFilesCount checks that a node with a copy of a file is preferred to one that relies on the object store. The
// manifest still lists the objects after a cluster has gone back to local disks.
func TestColdFilesCount(t *testing.T) {
	f := newStopped(t)
	f.configure("a", "b", "c")
	f.bootstrap()
	f.publish(20)
	list := f.build(8)
	f.log(raft.LogCommand, raftfsm.Encode(segments.Edit{Add: list}))
	path := "segments/" + list[0].Name()
	o := manifest.Object{Key: manifest.Bucket{}.Key(fmt.Sprintf("%x", oldCluster), list[0])}
	must.OK(t, disk.ReadFile(f.files, path, func(r io.Reader) error {
		b, err := io.ReadAll(r)
		o.Footer = b[len(b)-format.FooterBytes:]
		return err
	}))
	f.log(raft.LogCommand, raftfsm.Encode(segments.ObjectEdit{Add: []manifest.Upload{manifest.NewUpload(list[0], o)}}))
	first, err := f.open("a", 7)
	must.OK(t, err)
	must.OK(t, first.writeSnapshot(newCluster)) // now only the file has the messages
	has, err := f.open("a", 7)
	must.OK(t, err)
	must.OK(t, f.files.Remove(path))
	lacks, err := f.open("a", 7)
	must.OK(t, err)
	if len(lacks.Missing) > 0 || Compare(has.Report, lacks.Report) >= 0 {
		t.Errorf("with the file: %+v; without it: %+v", has.Report, lacks.Report)
	}
}
