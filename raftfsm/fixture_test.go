package raftfsm

import (
	"bytes"
	"io"

	"chorale/internal/disk"
	"chorale/internal/topic"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

// tester is what testing.TB and rapid.T have in common, as far as needed.
type tester interface {
	Helper()
	Fatal(args ...any)
	Errorf(format string, args ...any)
}

// fixture is one replica without Raft.
type fixture struct {
	tb      tester
	disk    *disk.Mem
	topics  *topic.Table
	tip     *tip.Tip
	history *segments.History
	fsm     *FSM
	halted  []error
	index   uint64
	newest  FeatureLevel // 0: what this build reads
}

var testCluster = ClusterID{1, 2, 3}

// newFixture returns a replica after a genesis with this segment size, or without a genesis if it is 0.
func newFixture(tb tester, segmentBytes int64) *fixture {
	f := &fixture{tb: tb}
	f.restart(segmentBytes)
	return f
}

// restart begins again with nothing.
func (f *fixture) restart(segmentBytes int64) {
	f.disk = disk.NewMem(1)
	f.open()
	if segmentBytes > 0 {
		f.must(Encode(Genesis{
			Cluster: testCluster, Settings: Settings{SegmentBytes: segmentBytes, PayloadLimit: 1 << 20}, ProducerRetention: 1000,
		}))
	}
}

// open makes an empty state machine over the files that are there.
func (f *fixture) open() {
	f.topics = topic.NewTable()
	f.tip = tip.New(1 << 20)
	f.halted = nil
	f.index = 0
	var err error
	f.history, err = segments.Open(segments.Options{FS: f.disk, Dir: "data", Topics: f.topics, MaxSealed: 2})
	if err != nil {
		f.tb.Fatal(err)
	}
	f.fsm = New(Options{
		Topics: f.topics, Tip: f.tip, History: f.history, Features: f.newest,
		Halt:     func(err error) { f.halted = append(f.halted, err) },
		Mismatch: func(err error) { f.tb.Errorf("mismatch: %v", err) },
	})
}

// apply applies the next entry.
func (f *fixture) apply(data []byte) Result {
	f.index++
	return f.fsm.Apply(&raft.Log{Index: f.index, Data: data}).(Result)
}

// must applies an entry and fails the test if it is refused.
func (f *fixture) must(data []byte) Result {
	f.tb.Helper()
	r := f.apply(data)
	if r.Err != nil {
		f.tb.Fatal(r.Err)
	}
	return r
}

// build makes all files that can be made and commits their edits.
func (f *fixture) build() {
	f.tb.Helper()
	for {
		more, err := f.history.BuildOne()
		if err != nil {
			f.tb.Fatal(err)
		}
		if !more {
			break
		}
	}
	for _, m := range f.history.Proposals() {
		f.must(Encode(segments.Edit{Add: []segments.FileMeta{m}}))
	}
}

// sink is a raft.SnapshotSink in memory.
type sink struct {
	bytes.Buffer
	closed, cancelled bool
}

func (s *sink) ID() string    { return "sink" }
func (s *sink) Close() error  { s.closed = true; return nil }
func (s *sink) Cancel() error { s.cancelled = true; return nil }

func (f *fixture) snapshot() []byte {
	f.tb.Helper()
	s, err := f.fsm.Snapshot()
	if err != nil {
		f.tb.Fatal(err)
	}
	defer s.Release()
	f.checkPerTopic()

	var to sink
	if err := s.Persist(&to); err != nil || !to.closed {
		f.tb.Fatal(err, to.closed)
	}
	return to.Bytes()
}

func (f *fixture) restore(b []byte) error {
	err := f.fsm.Restore(io.NopCloser(bytes.NewReader(b)))
	if err == nil {
		f.index = f.fsm.View().Index
	}
	return err
}

// restartFromSnapshot replaces the state machine with one that has only its snapshot and its files.
func (f *fixture) restartFromSnapshot() {
	f.tb.Helper()
	snapshot := f.snapshot()
	f.open()
	if err := f.restore(snapshot); err != nil {
		f.tb.Fatal(err)
	}
}

// checkPerTopic checks the invariants of perTopic. It also counts the usage of the topic limit anew: if that drifted,
// a restored node would accept other topics than the rest. All tests run it whenever they take a snapshot.
func (f *fixture) checkPerTopic() {
	f.tb.Helper()
	all, names := &f.fsm.state.perTopic, f.topics.View()

	var usage topic.Usage
	partitions := map[string]bool{}
	for id := range all.len() {
		name := names.Name(id)
		if name == "" {
			if *all.stats.At(id) != (TopicStats{}) || all.recreatedAt(id) != 0 {
				f.tb.Errorf("the free ID %d has values", id)
			}
			continue
		}

		if all.lastSeq(id) == 0 {
			f.tb.Errorf("topic %s has no last seq", name)
		}
		usage = usage.With(name, !partitions[topic.Partition(name)])
		partitions[topic.Partition(name)] = true
	}

	if int64(all.count) != usage.Topics || names.Usage() != usage {
		f.tb.Errorf("the state has %d topics and the topic table %+v, want %+v", all.count, names.Usage(), usage)
	}
}

// at returns a clock whose wall time and uptime are both now.
func at(now int64) Clock { return Clock{Time: now, Uptime: now} }
