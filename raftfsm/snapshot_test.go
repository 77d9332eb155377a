package raftfsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/raftfsm/members"
	"chorale/raftfsm/snapshotfile"
	"chorale/segments"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/raft"
)

// randomEntries is a log of publishes by several producers, some of them retries.
func randomEntries(seed uint64, n int) [][]byte {
	rng := rand.New(rand.NewPCG(seed, 1))
	next := map[string]uint64{"p": 1, "q": 1, "r": 1, "": 0}
	var entries [][]byte
	for i := range n {
		var batches [][]byte
		for range 1 + rng.IntN(3) {
			name := []string{"p", "q", "r", ""}[rng.IntN(4)]
			var b message.Builder
			number := next[name]
			if number > 3 && rng.IntN(5) == 0 { // use some numbers again
				number -= uint64(rng.IntN(3))
			}

			for range 1 + rng.IntN(20) {
				b.Add(number, message.Entry{
					Topic: fmt.Sprintf("part%d/x%d/%d", rng.IntN(9), rng.IntN(3), rng.IntN(1+i)),
					Draft: message.Draft{Payload: make([]byte, rng.IntN(200))},
				})
				if name != "" {
					number++
				}
			}
			next[name] = number

			var id message.ProducerID
			copy(id[:], name)
			batches = append(batches, b.Encode(nil, id))
		}
		entries = append(entries, EncodePublish(at(int64(i)), batches))
	}
	return entries
}

// Replicas that restart from a snapshot at different entries come to the same
// snapshot and to the same files, to the byte.
func TestReplicasAreIdentical(t *testing.T) {
	entries := randomEntries(1, 120)
	var want []byte
	var wantFiles map[string]string
	for _, restarts := range [][]int{{}, {0}, {119}, {40}, {1, 2, 3}, {10, 50, 51, 90}} {
		f := newFixture(t, 5_000)
		for i, e := range entries {
			f.must(e)
			if slices.Contains(restarts, i) {
				f.restartFromSnapshot()
			}
		}

		// Build all files, without adding them to the manifest.
		for more := true; more; {
			var err error
			if more, err = f.history.BuildOne(); err != nil {
				t.Fatal(err)
			}
		}

		// The first replica never restarts. The others must equal it.
		got, files := f.snapshot(), contents(t, f.disk)
		if want == nil {
			want, wantFiles = got, files
			if len(files) < 20 {
				t.Fatalf("only %d files", len(files))
			}
			continue
		}
		if !bytes.Equal(got, want) {
			t.Errorf("restarts %v: another snapshot", restarts)
		}
		for name, c := range wantFiles {
			if files[name] != c {
				t.Errorf("restarts %v: file %s differs", restarts, name)
			}
		}
	}
}

func contents(t *testing.T, fsys disk.FS) map[string]string {
	t.Helper()
	list, err := fsys.List("data")
	if err != nil {
		t.Fatal(err)
	}
	out := make(map[string]string)
	for _, i := range list {
		file, err := fsys.Open("data/" + i.Name())
		if err != nil {
			t.Fatal(err)
		}
		b := make([]byte, i.Size())
		if _, err := file.ReadAt(b, 0); err != nil {
			t.Fatal(err)
		}
		out[i.Name()] = string(b)
		file.Close()
	}
	return out
}

// TestPersistBesideApply checks that a snapshot isn't affected by entries applied while it is written. Views
// are read concurrently.
func TestPersistBesideApply(t *testing.T) {
	entries := randomEntries(2, 200)
	f, twin := newFixture(t, 20_000), newFixture(t, 20_000)

	// A reader runs all the time.
	var done sync.WaitGroup
	stop := make(chan struct{})
	done.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
				f.fsm.View()
				f.fsm.Producer(message.ProducerID{'p'})
				stats, _ := f.fsm.AllTopicStats()
				for id := range stats.Len() {
					if s := stats.At(id); s.Messages > s.LastSeq {
						t.Errorf("topic %d has %+v", id, s)
					}
				}
			}
		}
	})

	// The twin writes each snapshot at once. f writes it while later entries are applied.
	for i, e := range entries {
		f.must(e)
		twin.must(e)
		if i%20 != 7 {
			continue
		}
		s, err := f.fsm.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		want := twin.snapshot()
		done.Go(func() {
			defer s.Release()
			var to sink
			if err := s.Persist(&to); err != nil {
				t.Error(err)
			}
			if !bytes.Equal(to.Bytes(), want) {
				t.Errorf("the snapshot of entry %d has something of a later one", i)
			}
		})
	}

	if err := f.restore(f.snapshot()); err != nil {
		t.Error(err)
	}
	close(stop)
	done.Wait()
}

// TestPersistAfterMemtablesAreGone writes a snapshot only when later memtables have looked for memory to reuse.
func TestPersistAfterMemtablesAreGone(t *testing.T) {
	entries, f := randomEntries(2, 100), newFixture(t, 20_000)
	for _, e := range entries[:10] {
		f.must(e)
	}
	want := f.snapshot()
	s := must.Get(f.fsm.Snapshot())
	defer s.Release()

	for _, e := range entries[10:] {
		f.must(e)
		f.build()
	}
	var to sink
	must.OK(t, s.Persist(&to))
	if !bytes.Equal(to.Bytes(), want) {
		t.Error("the snapshot has changed")
	}
}

// brokenSink fails after so many bytes.
type brokenSink struct {
	sink
	left int
}

var errFull = errors.New("no space left")

func (b *brokenSink) Write(p []byte) (int, error) {
	b.left -= len(p)
	if b.left < 0 {
		return 0, errFull
	}
	return b.sink.Write(p)
}

func TestPersistTellsErrors(t *testing.T) {
	f := newFixture(t, 1<<20)
	for _, e := range randomEntries(3, 20) {
		f.must(e)
	}
	size := len(f.snapshot())
	for _, left := range []int{0, 20, size / 2, size - 1} {
		s, err := f.fsm.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		to := &brokenSink{left: left}
		if err := s.Persist(to); !errors.Is(err, errFull) || !to.cancelled || to.closed {
			t.Errorf("room for %d of %d bytes: %v, cancelled %v, closed %v", left, size, err, to.cancelled, to.closed)
		}
		s.Release()
	}
}

// A snapshot with a flipped bit, cut short or with something behind its end is
// refused, and changes nothing.
func TestRestoreFindsDamage(t *testing.T) {
	f := newFixture(t, 2_000)
	for _, e := range randomEntries(4, 12) {
		f.must(e)
	}
	f.build()
	f.must(randomEntries(5, 1)[0])
	intact := f.snapshot()

	// The node that gets the snapshot has a state of its own.
	g := newFixture(t, 2_000)
	g.must(randomEntries(4, 12)[0])
	before := g.snapshot()
	refused := func(what string, b []byte) {
		t.Helper()
		if err := g.restore(b); !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNewer) {
			t.Fatalf("%s: %v", what, err)
		}
	}

	for bit := 0; bit < 8*len(intact); bit += 1 + bit%13 {
		damaged := bytes.Clone(intact)
		damaged[bit/8] ^= 1 << (bit % 8)
		refused(fmt.Sprint("bit ", bit), damaged)
	}
	for n := 0; n < len(intact); n += 1 + n%7 {
		refused(fmt.Sprint("cut at ", n), intact[:n])
	}
	refused("longer", append(bytes.Clone(intact), 0))
	refused("twice", append(bytes.Clone(intact), intact...))

	if !bytes.Equal(g.snapshot(), before) || len(g.halted) > 0 {
		t.Error("something was changed")
	}
	if err := g.restore(intact); err != nil {
		t.Errorf("the intact one: %v", err)
	}
}

// reseal recomputes the frame checksums of a snapshot, so that tests reach the code that decodes the
// payloads.
func reseal(b []byte) []byte {
	b = bytes.Clone(b)
	if len(b) < 16 {
		return b
	}
	castagnoli := crc32.MakeTable(crc32.Castagnoli)
	sum := crc32.Checksum(b[:12], castagnoli)
	binary.LittleEndian.PutUint32(b[12:], sum)
	for rest := b[16:]; len(rest) >= snapshotfile.FrameHeadBytes; {
		n := min(int(binary.LittleEndian.Uint32(rest[4:])), len(rest)-snapshotfile.FrameHeadBytes)
		sum = crc32.Update(sum, castagnoli, rest[:8])
		sum = crc32.Update(sum, castagnoli, rest[snapshotfile.FrameHeadBytes:snapshotfile.FrameHeadBytes+n])
		binary.LittleEndian.PutUint32(rest[8:], sum)
		rest = rest[snapshotfile.FrameHeadBytes+n:]
	}
	return b
}

// everything returns commands that set each part of the state that publishing doesn't.
func everything(f *fixture) [][]byte {
	return [][]byte{
		Encode(RaiseFeatures{2}),
		Encode(SetRetention{Retention: Retention{Age: 7, Bytes: 1 << 40}}),
		Encode(members.Change{Op: members.Join, ID: "n1", Incarnation: 7, Voter: true}),
		Encode(members.Change{Op: members.Remove, ID: "n2"}),
		Encode(someRules), Encode(someTrims),
		Encode(segments.Job{Inputs: []segments.Hash{f.history.Manifest().Files[0].Hash}, Cuts: []string{"b"}}),
	}
}

// Rules for the topics of randomEntries, and a trim point for the first rule.
var (
	someRules = SetRules{Rules: []retention.Rule{{Filter: "part1/**", Age: 5}, {Filter: "part2/x1/3", Bytes: 7}}}
	someTrims = Trim{Uptime: 1 << 40, Points: []RulePoint{{Rule: someRules.Rules[0], Seq: 9}}}
)

// TestSubscriptionsDuringRestore looks at the state while a restore waits for the disk. If a subscription sees the new
// trim points, it must also see the end of the stream that they belong to.
func TestSubscriptionsDuringRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2_000)
		for _, e := range randomEntries(4, 12) {
			f.must(e)
		}
		f.build()

		// Take a snapshot with a trim point.
		files := f.history.Manifest().Files
		f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "part1/**", Bytes: 1}}}))
		f.must(Encode(Trim{Points: []RulePoint{{Rule: f.fsm.Subtrees().Rules[0].Rule, Seq: files[len(files)-1].First}}}))
		snapshot := f.snapshot()

		// Restore it on an empty node, until the disk stalls.
		f.open()
		if err := f.disk.Fault("on any * stall"); err != nil {
			t.Fatal(err)
		}
		restored := make(chan error, 1)
		go func() { restored <- f.restore(snapshot) }()
		synctest.Wait()
		if len(restored) > 0 {
			t.Fatal("the restore doesn't use the disk")
		}

		if trimmed, last := f.fsm.TrimPoints().Highest(), f.fsm.View().LastSeq; trimmed == 0 || trimmed > last+1 {
			t.Errorf("the trim point is %d, and the stream ends at %d", trimmed, last)
		}

		f.disk.ClearFaults()
		if err := <-restored; err != nil {
			t.Error(err)
		}
	})
}

// TestSnapshotHoldsEveryView checks that a restored state machine returns the same views as the original.
// Comparing only snapshots would miss fields that they omit.
func TestSnapshotHoldsEveryView(t *testing.T) {
	f := newFixture(t, 2_000)
	f.newest, f.fsm.newest = 2, 2
	for _, e := range randomEntries(4, 12) {
		f.must(e)
	}
	f.build()

	view := func() string {
		job, _ := f.fsm.Job()
		list, _ := f.fsm.Members()
		kept := f.fsm.Subtrees()
		return fmt.Sprintf("%+v %+v %+v %+v %+v %+v",
			f.fsm.View(), job.Job, job.TrimPoints.List(), list, kept.Rules, kept.TrimPoints.List())
	}
	check := func(what string) {
		t.Helper()
		want, s := view(), f.snapshot()
		f.open()
		if err := f.restore(s); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		if got := view(); got != want {
			t.Errorf("%s: restored is\n%s\nand was\n%s", what, got, want)
		}
	}

	check("messages")
	for i, e := range everything(f) {
		f.must(e)
		check(fmt.Sprint("command ", i))
	}

	// A restore also wakes the tasks that wait for a change.
	_, changed := f.fsm.Job()
	if err := f.restore(f.snapshot()); err != nil {
		t.Fatal(err)
	}
	select {
	case <-changed:
	default:
		t.Error("the channel isn't closed by a restore")
	}
}

// FuzzRestore restores malformed snapshots with valid checksums. Restore must not panic, and an accepted
// state must be usable.
func FuzzRestore(f *testing.F) {
	x := newFixture(f, 2_000)
	x.newest, x.fsm.newest = 2, 2
	f.Add(x.snapshot())
	for _, e := range randomEntries(4, 12) {
		x.must(e)
	}
	f.Add(x.snapshot())
	x.build()
	x.must(randomEntries(5, 1)[0])
	f.Add(x.snapshot())
	for _, e := range everything(x) {
		x.must(e)
		f.Add(x.snapshot())
	}
	entry := randomEntries(6, 1)[0]
	f.Fuzz(func(t *testing.T, b []byte) {
		g := newFixture(t, 0)
		if g.restore(reseal(b)) != nil {
			return
		}
		if s := g.snapshot(); g.restore(s) != nil || !bytes.Equal(g.snapshot(), s) {
			t.Error("a snapshot of what was restored is not like itself")
		}
		g.fsm.Apply(&raft.Log{Index: g.fsm.View().Index + 1, Data: entry})
	})
}

func FuzzDecodeEntry(f *testing.F) {
	f.Add(randomEntries(1, 1)[0])
	f.Add([]byte{3, 1, 0, 0, 0, 0, 0, 0})
	for _, c := range []any{
		Genesis{Cluster: testCluster, Settings: Settings{SegmentBytes: 1, PayloadLimit: 1 << 20}},
		segments.Job{Inputs: []segments.Hash{{1}, {2}}, Cuts: []string{"b", "c/d"}}, CancelJob{7},
		SetRetention{Retention: Retention{Age: 1, Bytes: 2}},
		Expire{Uptime: 5, Oldest: 9}, members.Change{Op: members.Join, ID: "n1", Incarnation: 7, Voter: true},
		RaiseFeatures{2}, someRules, someTrims, DropFiles{[]segments.Hash{{3}}}, Settings{PayloadLimit: 5},
		segments.Edit{Remove: []segments.Hash{{4}}},
	} {
		f.Add(Encode(c))
	}
	// An empty list means the same as none, and Encode leaves it out.
	f.Add(append(Encode(segments.Job{})[:entryHeadBytes], `{"cuts":[]}`...))
	meaning := cmp.Options{cmpopts.EquateEmpty(), cmp.Exporter(func(reflect.Type) bool { return true })}

	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := DecodeEntry(b)
		if err != nil {
			return
		}

		// Encoding and decoding it again must keep its meaning.
		again := EncodePublish(e.Clock, e.Batches)
		if e.Command != nil {
			again = Encode(e.Command)
		}
		if same, err := DecodeEntry(again); err != nil || !cmp.Equal(same, e, meaning) {
			t.Errorf("%x is decoded and encoded as %x: %v", b, again, err)
		}

		// Applying it must not panic.
		g := newFixture(t, 1000)
		g.fsm.Apply(&raft.Log{Index: 2, Data: b})
	})
}

// TestReadsWithoutLock checks what subscriptions read for each frame. If they took the lock, they would delay
// publishes, and this test would deadlock.
func TestReadsWithoutLock(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(members.Change{Op: members.Join, ID: "n1", Incarnation: 1}))
	f.publishNames(1, "a", "b")
	restored := newFixture(t, 0)
	if err := restored.restore(f.snapshot()); err != nil {
		t.Fatal(err)
	}
	for _, m := range []*FSM{f.fsm, restored.fsm} {
		m.mu.Lock()
		if list, _ := m.Members(); m.End() != 2 || m.Cluster() != testCluster || len(list) != 1 {
			t.Errorf("got end %d, cluster %x and members %v", m.End(), m.Cluster(), list)
		}
		m.mu.Unlock()
	}
}
