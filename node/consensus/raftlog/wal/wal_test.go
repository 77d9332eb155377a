package wal

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"
)

var small = Limits{File: 3 * blockBytes, Cache: 500}

func open(t testing.TB, fsys disk.FS) *Log {
	t.Helper()
	l, err := Open(fsys, "raft", small)
	must.OK(t, err)
	return l
}

func entries(first, last, term uint64) (out []*raft.Log) {
	for i := first; i <= last; i++ {
		out = append(out, &raft.Log{
			Index: i, Term: term, Data: fmt.Appendf(nil, "%d.%d", term, i), AppendedAt: time.Unix(0, int64(i)),
		})
	}
	return out
}

// model is what a store must contain.
type model struct {
	first, end uint64 // of the entries
	// durable has consecutive entries that are on the disk. Some were deleted, and may be back after a restart.
	durable []*raft.Log
	term    uint64
}

func newModel() *model { return &model{first: 1, end: 1} }

func (m *model) clone() *model {
	c := *m
	c.durable = slices.Clone(m.durable)
	return &c
}

// step is one call of a store.
type step struct {
	logs []*raft.Log
	last uint64 // of the entries to delete
}

// next draws a step that Raft could do.
func (m *model) next(draw func(n int) int) step {
	m.term++
	size := int(m.end - m.first)
	if size == 0 || draw(10) < 7 {
		from := m.end
		switch how := draw(12); {
		case how < 3 && size > 0:
			from = m.first + uint64(draw(size)) // replaces entries
		case how == 3:
			from += uint64(draw(5)) // after a snapshot was installed
		}
		logs := entries(from, from+uint64(draw(4)), m.term)
		for _, l := range logs {
			l.Data = append(l.Data, bytes.Repeat([]byte{byte(m.term)}, draw(2*blockBytes))...)
		}
		return step{logs: logs}
	}
	to := m.end - 1
	if draw(5) > 0 {
		to -= uint64(draw(size))
	}
	return step{last: to}
}

func (x step) do(s raft.LogStore) error {
	if x.logs != nil {
		return s.StoreLogs(x.logs)
	}
	first, err := s.FirstIndex()
	return errors.Join(err, s.DeleteRange(first, x.last))
}

// began changes the model when a step begins. A crash can then leave the old or the new state.
func (m *model) began(x step) {
	switch {
	case x.logs != nil:
		from := x.logs[0].Index
		if from > m.end || len(m.durable) == 0 {
			m.first, m.durable = from, nil
		} else {
			m.durable = m.durable[:from-m.durable[0].Index]
		}
		m.durable = append(slices.Clip(m.durable), x.logs...)
		m.end = x.logs[len(x.logs)-1].Index + 1
	default:
		m.first = x.last + 1
	}
}

// ended changes the model when a step has succeeded.
func (m *model) ended() {
	if m.first == m.end {
		m.durable = nil
	}
}

// restarted adds entries back to the model if they were deleted but reappeared in the store after a restart.
func (m *model) restarted(s raft.LogStore) {
	if len(m.durable) == 0 {
		return
	}
	first, _ := s.FirstIndex()
	interrupted := m.first == m.end // the deletion of all entries; any number can be left
	if interrupted && first == 0 {
		m.durable = nil
		return
	}
	m.end = m.durable[len(m.durable)-1].Index + 1
	if first >= m.durable[0].Index && (first < m.first || interrupted) {
		m.first = first
	}
}

// compare returns how a store differs from the model.
func (m *model) compare(s raft.LogStore) error {
	first, err := s.FirstIndex()
	last, err2 := s.LastIndex()
	wantFirst, wantLast := m.first, m.end-1
	if m.first == m.end {
		wantFirst, wantLast = 0, 0
	}
	if first != wantFirst || last != wantLast || err != nil || err2 != nil {
		return fmt.Errorf("it has entries %d to %d, %v, %v; want %d to %d", first, last, err, err2, wantFirst, wantLast)
	}
	for i := m.first; i < m.end; i++ {
		var got raft.Log
		want := m.durable[i-m.durable[0].Index]
		if err := s.GetLog(i, &got); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		if got.Index != i || got.Term != want.Term || !bytes.Equal(got.Data, want.Data) ||
			!got.AppendedAt.Equal(want.AppendedAt) {
			return fmt.Errorf("entry %d is %v of term %d, want term %d", i, got.Index, got.Term, want.Term)
		}
	}
	for _, i := range []uint64{m.first - 1, m.end} {
		if err := s.GetLog(i, new(raft.Log)); err != raft.ErrLogNotFound {
			return fmt.Errorf("entry %d: %v, want %v", i, err, raft.ErrLogNotFound)
		}
	}
	return nil
}

// TestModel does random steps and restarts, and compares the log with the model after each.
func TestModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fsys, m := disk.NewMem(1), newModel()
		l, err := Open(fsys.Mount(), "raft", small)
		must.OK(t, err)

		draw := func(n int) int { return rapid.IntRange(0, n-1).Draw(t, "n") }
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			if restart := draw(12); restart < 3 {
				switch restart {
				case 0: // kill -9
				case 1: // a power cut
					fsys.Crash()
				case 2: // an orderly stop
					must.OK(t, l.Close())
				}
				if l, err = Open(fsys.Mount(), "raft", small); err != nil {
					t.Fatal(err)
				}
				m.restarted(l)
			} else {
				x := m.next(draw)
				if err := x.do(l); err != nil {
					t.Fatalf("%+v: %v", x, err)
				}
				m.began(x)
				m.ended()
			}

			must.OK(t, m.compare(l))
		}
	})
}

// TestCrashes cuts the power at each operation of the disk. Then the log must have what was acknowledged, and at most
// what was written.
func TestCrashes(t *testing.T) {
	for seed := range uint64(20) {
		for after := 0; ; after++ {
			fsys, rng := disk.NewMem(seed), rand.New(rand.NewPCG(seed, 1))
			must.OK(t, fsys.Fault(fmt.Sprintf("on any * after %d crash", after)))

			// Take steps until the power fails. Keep the models from before and after the last step.
			before := newModel()
			now := before.clone()
			l, err := Open(fsys.Mount(), "raft", small)
			for i := 0; i < 12 && err == nil; i++ {
				now.ended()
				before = now.clone()
				x := now.next(rng.IntN)
				now.began(x)
				err = x.do(l)
			}
			if err == nil { // the steps have fewer operations, so all were tried
				break
			}
			if !errors.Is(err, disk.ErrPowerLost) {
				t.Fatalf("seed %d, operation %d: %v", seed, after, err)
			}

			// After a restart, the log must equal one of the two.
			l, err = Open(fsys.Mount(), "raft", small)
			if err != nil {
				t.Fatalf("seed %d, operation %d: %v", seed, after, err)
			}
			before.restarted(l)
			now.restarted(l)
			if err, err2 := before.compare(l), now.compare(l); err != nil && err2 != nil {
				t.Fatalf("seed %d, operation %d: the log is neither in the old state (%v) nor in the new one (%v)",
					seed, after, err, err2)
			}
		}
	}
}

// written returns a disk with a log of several files, and its model. The process was killed.
func written(t *testing.T) (*disk.Mem, *model) {
	t.Helper()
	fsys, m := disk.NewMem(1), newModel()
	l := open(t, fsys.Mount())
	for i := range uint64(5) {
		x := step{logs: entries(2*i+1, 2*i+2, 1)}
		x.logs[0].Data = bytes.Repeat([]byte("data"), 200)
		must.OK(t, x.do(l))
		m.began(x)
	}
	if len(l.files) < 2 {
		t.Fatalf("the log has %d files, want several", len(l.files))
	}
	return fsys, m
}

// TestDamage changes each byte and each sector. That has no effect, or Open says where the damage is.
func TestDamage(t *testing.T) {
	fsys, m := written(t)
	infos, err := fsys.List("raft")
	must.OK(t, err)

	found := 0
	try := func(name string, at int, intact, damaged []byte) {
		if bytes.Equal(intact, damaged) {
			return
		}
		must.OK(t, fsys.PutFile("raft/"+name, damaged))

		l, err := Open(fsys, "raft", small)
		switch {
		case err == nil:
			err = m.compare(l)
		case errors.Is(err, ErrDamaged) &&
			strings.Contains(err.Error(), fmt.Sprintf("%s at byte %d", name, at/blockBytes*blockBytes)):
			found++
			err = nil
		case at == 3 && strings.Contains(err.Error(), "newer version"):
			err = nil
		}
		if err != nil {
			t.Fatalf("%s changed at byte %d: %v", name, at, err)
		}

		// Open adds a file if the last seal is damaged. That file would reveal the next damage, even without seals.
		if l != nil && len(l.files) > len(infos) {
			must.OK(t, fsys.Lose("raft/"+fileName(l.tail.number)))
		}
	}

	for _, info := range infos {
		intact, err := fsys.ReadFile("raft/" + info.Name())
		must.OK(t, err)

		// Flip single bits.
		for at := range intact {
			if intact[at] == 0 && at%32 > 0 {
				continue // most of these bytes only fill blocks
			}
			damaged := bytes.Clone(intact)
			damaged[at] ^= 1 << (at % 8)
			try(info.Name(), at, intact, damaged)
		}

		// Overwrite whole sectors, with zeros and with text.
		for _, sector := range []int{512, 4096} {
			for at := 0; at+sector <= len(intact); at += sector {
				damaged := bytes.Clone(intact)
				clear(damaged[at : at+sector])
				try(info.Name(), at, intact, damaged)
				copy(damaged[at:at+sector], bytes.Repeat([]byte("damage!!"), sector/8))
				try(info.Name(), at, intact, damaged)
			}
		}

		// Truncate the file, and then repair it for the next round.
		try(info.Name(), 0, intact, intact[:100])
		must.OK(t, fsys.PutFile("raft/"+info.Name(), intact))
	}

	if found < 1000 {
		t.Errorf("%d changes were found, want most", found)
	}
}

// TestMissingFile deletes each file. The log can do without the first one only after a snapshot, which package raftlog
// checks.
func TestMissingFile(t *testing.T) {
	fsys, _ := written(t)
	infos, err := fsys.List("raft")
	must.OK(t, err)
	for _, info := range infos[1:] {
		b, err := fsys.ReadFile("raft/" + info.Name())
		must.OK(t, err)
		must.OK(t, fsys.Lose("raft/"+info.Name()))
		if _, err := Open(fsys, "raft", small); !errors.Is(err, ErrDamaged) ||
			!strings.Contains(err.Error(), info.Name()+" is missing") {
			t.Errorf("without %s: %v", info.Name(), err)
		}
		must.OK(t, fsys.PutFile("raft/"+info.Name(), b))
	}
}

// TestTornSector destroys all blocks that were written after the last sync. No acknowledged entry may be in them.
func TestTornSector(t *testing.T) {
	fsys, m := disk.NewMem(1), newModel()
	l := open(t, fsys)
	for i := range uint64(8) {
		x := step{logs: entries(i+1, i+1, 1)}
		must.OK(t, x.do(l))
		m.began(x)
		name := "raft/" + fileName(l.tail.number)
		intact, err := fsys.ReadFile(name)
		must.OK(t, err)
		durable := l.tail.size &^ (blockBytes - 1)
		if err := fsys.PutFile(name,
			append(bytes.Clone(intact[:durable]), bytes.Repeat([]byte{7}, blockBytes)...)); err != nil {
			t.Fatal(err)
		}
		must.OK(t, m.compare(open(t, fsys)))
		repeated := "raft/" + fileName(l.tail.number+1) // because the seal was lost
		must.OK(t, errors.Join(fsys.PutFile(name, intact), fsys.Lose(repeated)))
	}
}

// TestShortages lets each operation of the disk fail once. The log must then accept an entry, and
// have it after a restart.
func TestShortages(t *testing.T) {
	for seed := range uint64(20) {
		for after := 0; ; after++ {
			fsys := disk.NewMem(seed)
			rng := rand.New(rand.NewPCG(seed, 1))
			m := newModel()
			l := open(t, fsys)
			err := fsys.Fault(fmt.Sprintf("on any * after %d times 1 fail EMFILE", after))
			must.OK(t, err)

			// Take steps until one fails.
			for i := 0; i < 12 && err == nil; i++ {
				x := m.next(rng.IntN)
				m.began(x)
				err = x.do(l)
				m.ended()
			}
			if err == nil && after > 100 { // the log ignores some failures
				break
			}
			if failed := new(fs.PathError); errors.As(err, &failed) && failed.Op == "sync" {
				continue // syncing an open file needs no file descriptor
			}

			// The shortage is over.
			fsys.ClearFaults()
			if err = l.StoreLogs(entries(m.end, m.end, 99)); err == nil {
				l, err = Open(fsys, "raft", small)
			}
			var got raft.Log
			if err != nil || l.GetLog(m.end, &got) != nil || got.Term != 99 {
				t.Fatalf("seed %d, operation %d: term %d, error %v", seed, after, got.Term, err)
			}
		}
	}
}

// TestFailures lets writes and syncs fail. After a full disk the log goes on, after anything else it doesn't.
func TestFailures(t *testing.T) {
	for _, c := range []struct {
		fault string
		final bool
	}{
		{"on write * fail ENOSPC", false},
		{"on write * limit 100 fail ENOSPC", false},
		{"on create * fail EMFILE", false},
		{"on write * fail EIO", true},
		{"on sync * fail EIO", true},
		{"on sync * fail ENOSPC", true},
		{"on syncdir * fail EIO", true},
	} {
		for before := range uint64(8) { // some of these writes begin a file
			fsys := disk.NewMem(1)
			l := open(t, fsys)
			for i := range before {
				must.OK(t, l.StoreLogs(entries(i+1, i+1, 1)))
			}

			// One write meets the fault.
			must.OK(t, fsys.Fault(c.fault))
			first := l.StoreLogs(entries(before+1, before+1, 2))
			if first == nil {
				continue // the fault doesn't concern this write
			}

			// The next one finds a working disk.
			fsys.ClearFaults()
			err := l.StoreLogs(entries(before+1, before+1, 3))
			if c.final && err != first || !c.final && err != nil {
				t.Errorf("%s: got %v, then %v", c.fault, first, err)
			}
			if c.final {
				continue
			}

			// The failed write has left nothing, also after a restart.
			m := newModel()
			for i := range before {
				m.began(step{logs: entries(i+1, i+1, 1)})
			}
			m.began(step{logs: entries(before+1, before+1, 3)})
			if err := errors.Join(m.compare(l), m.compare(open(t, fsys))); err != nil {
				t.Errorf("%s: %v", c.fault, err)
			}
		}
	}
}

// TestLyingSync makes sure that the simulated disk can show a missing sync.
func TestLyingSync(t *testing.T) {
	lost := 0
	for seed := range uint64(20) {
		fsys := disk.NewMem(seed)
		l := open(t, fsys.Mount())
		must.OK(t, l.StoreLogs(entries(1, 1, 1)))
		must.OK(t, fsys.Fault("on sync * lie"))
		must.OK(t, l.StoreLogs(entries(2, 5, 1)))
		fsys.Crash()
		l, err := Open(fsys.Mount(), "raft", small)
		if err != nil {
			lost++
		} else if last, _ := l.LastIndex(); last < 5 {
			lost++
		}
	}
	if lost == 0 {
		t.Error("20 crashes lost nothing")
	}
}

// TestKilledProcess opens a log whose last write was complete, but not synced. It must be durable afterwards.
func TestKilledProcess(t *testing.T) {
	for seed := range uint64(20) {
		fsys := disk.NewMem(seed)
		l := open(t, fsys.Mount())
		must.OK(t, l.StoreLogs(entries(1, 1, 1)))
		must.OK(t, fsys.Fault("on sync * lie"))
		must.OK(t, l.StoreLogs(entries(2, 3, 1)))
		fsys.ClearFaults()
		open(t, fsys.Mount())
		fsys.Crash()
		if last, _ := open(t, fsys.Mount()).LastIndex(); last != 3 {
			t.Errorf("the log ends at %d, want 3", last)
		}
	}
}

func TestCommitIndex(t *testing.T) {
	fsys := disk.NewMem(1)
	l := open(t, fsys)
	check := func(s *Log, want uint64) {
		t.Helper()
		if got, err := s.GetCommitIndex(); got != want || err != nil {
			t.Errorf("the commit index is %d, %v; want %d", got, err, want)
		}
	}
	_ = l.StageCommitIndex(2)
	_ = l.StageCommitIndex(1)
	must.OK(t, l.StoreLogs(entries(1, 4, 1)))
	_ = l.StageCommitIndex(3)
	check(open(t, fsys), 2)
	must.OK(t, l.Close())
	check(open(t, fsys), 3)
	if err := l.StoreLogs(entries(5, 5, 1)); !errors.Is(err, fs.ErrClosed) {
		t.Errorf("StoreLogs after Close returned %v", err)
	}
}

// TestCache checks which entries stay in memory.
func TestCache(t *testing.T) {
	fsys := disk.NewMem(1)
	l := open(t, fsys)
	for i := range uint64(20) {
		must.OK(t, l.StoreLogs(entries(i+1, i+1, 1)))
	}
	must.OK(t, fsys.Fault("on read * fail EIO"))
	for i := uint64(18); i <= 20; i++ { // each takes 169 of 500 bytes
		if err := l.GetLog(i, new(raft.Log)); err != nil && i > 18 {
			t.Errorf("entry %d was read from the disk: %v", i, err)
		} else if err == nil && i == 18 {
			t.Error("entry 18 is in memory")
		}
	}
	must.OK(t, l.StoreLogs([]*raft.Log{{Index: 21, Data: make([]byte, 5000)}}))
	if err := l.GetLog(21, new(raft.Log)); err != nil {
		t.Errorf("the newest entry is not in memory: %v", err)
	}
}

// TestConcurrentUse reads old entries while others are stored and deleted, as replication does.
func TestConcurrentUse(t *testing.T) {
	l := open(t, disk.NewMem(1))
	var readers sync.WaitGroup
	done := make(chan struct{})
	for range 2 {
		readers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				first, _ := l.FirstIndex()
				var got raft.Log
				if err := l.GetLog(first, &got); err != nil && err != raft.ErrLogNotFound || err == nil && got.Index != first {
					t.Errorf("entry %d: got %d, %v", first, got.Index, err)
					return
				}
			}
		})
	}

	// Keep only the newest entries, so that the readers' files are deleted under them.
	for i := range uint64(300) {
		must.OK(t, l.StoreLogs(entries(i+1, i+1, 1)))
		if i > 20 {
			must.OK(t, l.DeleteRange(1, i-20))
		}
	}

	close(done)
	readers.Wait()
	if len(l.files) > 12 {
		t.Errorf("%d files are left", len(l.files))
	}
}

// TestSlowDeletion stores entries while the disk is busy deleting a file. If they had to wait, the test would deadlock.
func TestSlowDeletion(t *testing.T) {
	for _, last := range []uint64{8, 10} { // some entries, and all
		synctest.Test(t, func(t *testing.T) {
			fsys, m := written(t)
			l := open(t, fsys)

			// Begin a deletion, which stalls.
			must.OK(t, fsys.Fault("on remove * stall"))
			deletion, deleted := step{last: last}, make(chan error)
			go func() { deleted <- deletion.do(l) }()
			synctest.Wait()
			m.began(deletion)

			for i := uint64(11); i < 20; i++ { // enough to start new files
				x := step{logs: entries(i, i, 1)}
				must.OK(t, x.do(l))
				m.began(x)
			}

			// Let the deletion finish.
			fsys.ClearFaults()
			must.OK(t, errors.Join(<-deleted, m.compare(l)))
			if _, err := fsys.ReadFile("raft/" + fileName(1)); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("the oldest file wasn't deleted: %v", err)
			}

			// The result survives a power cut.
			fsys.Crash()
			l = open(t, fsys.Mount())
			m.restarted(l)
			must.OK(t, m.compare(l))
		})
	}
}

// FuzzOpen opens a file with any content.
func FuzzOpen(f *testing.F) {
	source := &file{salt: newSalt()}
	start := source.appendFrame(nil, 0, 1, []*raft.Log{{Type: startType}})
	f.Add(start)
	f.Add(source.appendFrame(start, int64(len(start)), 2, entries(1, 3, 1)))
	f.Add([]byte("CHW\xff\x00"))

	f.Fuzz(func(t *testing.T, b []byte) {
		fsys := disk.NewMem(1)
		must.OK(t, fsys.MkdirAll("raft"))
		must.OK(t, fsys.PutFile("raft/"+fileName(1), b))

		l, err := Open(fsys, "raft", small)
		if err != nil {
			newer := len(b) > 3 && b[3] > start[3] && strings.Contains(err.Error(), "newer version")
			if !errors.Is(err, ErrDamaged) && !newer {
				t.Fatal(err)
			}
			return
		}

		// A log that opens must be able to read all its entries.
		first, _ := l.FirstIndex()
		last, _ := l.LastIndex()
		for i := first; i <= last && i > 0; i++ {
			must.OK(t, l.GetLog(i, new(raft.Log)))
		}
	})
}

// other wraps Raft's in-memory store. Like Raft, it deletes conflicting entries before it stores new ones.
type other struct{ *raft.InmemStore }

func (s other) StoreLogs(logs []*raft.Log) error {
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	if from := logs[0].Index; from <= last {
		first = from
	} else if from == last+1 {
		first = from + 1
	}
	if last > 0 && first <= last {
		if err := s.DeleteRange(first, last); err != nil {
			return err
		}
	}
	return s.InmemStore.StoreLogs(logs)
}

// TestModelOfOthers checks the model itself with Raft's own store. raft-boltdb has passed this test, too.
func TestModelOfOthers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s, m := other{raft.NewInmemStore()}, newModel()
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			x := m.next(func(n int) int { return rapid.IntRange(0, n-1).Draw(t, "n") })
			if err := x.do(s); err != nil {
				t.Fatalf("%+v: %v", x, err)
			}
			m.began(x)
			m.ended()
			must.OK(t, m.compare(s))
		}
	})
}

// TestTornFrameStaysTorn cuts the last frame at each of its bytes. The log must ignore the frame at the next start, and
// also at the start after that, when the file has been marked as continued.
func TestTornFrameStaysTorn(t *testing.T) {
	limits, name := Limits{File: 1 << 20}, fileName(1)
	whole := disk.NewMem(1)
	l, err := Open(whole, ".", limits)
	must.OK(t, err)
	must.OK(t, l.StoreLog(&raft.Log{Index: 1}))
	b, err := whole.ReadFile(name)
	must.OK(t, err)
	for size := blockBytes; size < 2*blockBytes; size++ {
		torn := disk.NewMem(1)
		must.OK(t, torn.PutFile(name, b[:size]))
		for start := range uint64(2) {
			if l, err = Open(torn, ".", limits); err != nil {
				t.Fatalf("cut at byte %d, start %d: %v", size, start, err)
			}
			if last, _ := l.LastIndex(); last != start {
				t.Fatalf("cut at byte %d, start %d: the last entry is %d", size, start, last)
			}
			must.OK(t, l.StoreLog(&raft.Log{Index: start + 1}))
		}
	}
}

// TestRestartAfterFailedSync fails each sync, and the next few, and restarts the process without a reboot. What the log
// has after that must survive a power cut, whether or not more is written first.
func TestRestartAfterFailedSync(t *testing.T) {
	for seed := range uint64(240) {
		fsys := disk.NewMem(seed)
		must.OK(t, fsys.Fault(fmt.Sprintf("on sync * after %d times %d fail EIO", seed%8, 1+seed%3)))

		// Write until a sync fails, and restart until the log opens.
		l, err := Open(fsys.Mount(), "raft", small)
		for i := uint64(1); err == nil; i += 2 {
			err = l.StoreLogs(entries(i, i+1, 1))
		}
		for try := 0; err != nil && try < 3; try++ {
			l, err = Open(fsys.Mount(), "raft", small)
		}
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}

		// Write up to four more entries.
		last, _ := l.LastIndex()
		for range seed % 5 {
			last++
			if err := l.StoreLogs(entries(last, last, 1)); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}

		// The log must be the same before and after a power cut.
		m := &model{first: 1, end: last + 1, durable: entries(1, last, 1)}
		before := m.compare(l)
		fsys.Crash()
		if err := errors.Join(before, m.compare(open(t, fsys.Mount()))); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

// TestSalvage destroys each frame of a log in which a leader has replaced entries. The result must never mix the two
// leaders' entries, and must not lose more than it has to.
func TestSalvage(t *testing.T) {
	frames := [][]*raft.Log{entries(1, 1, 1), entries(2, 3, 1), entries(2, 3, 2), nil, entries(4, 4, 2), entries(5, 5, 2)}
	for _, row := range []struct {
		frame    int    // the one that is destroyed
		snapshot uint64 // its last index
		want     string // the entries after the snapshot, as TERM.INDEX
	}{
		{0, 0, ""},
		{0, 1, "2.2 2.3 2.4 2.5"},
		{1, 1, "2.2 2.3 2.4 2.5"},
		{2, 0, "1.1 1.2 1.3"},
		{2, 3, "2.4 2.5"},
		{3, 0, "1.1 2.2 2.3 2.4 2.5"},
		{4, 0, "1.1 2.2 2.3"},
	} {
		fsys := disk.NewMem(1)
		l := open(t, fsys)
		for i, logs := range frames {
			err := l.StoreLogs(logs)
			if i == row.frame && err == nil {
				err = fsys.FlipBit("raft/"+fileName(l.tail.number), 8*(l.tail.size-blockBytes+sealBytes))
			}
			must.OK(t, err)
		}

		l, seen, err := Salvage(fsys, "raft", row.snapshot)
		must.OK(t, err)

		var got []string
		var e raft.Log
		for i := row.snapshot + 1; l.GetLog(i, &e) == nil; i++ {
			got = append(got, string(e.Data))
		}
		if strings.Join(got, " ") != row.want || seen != 5 {
			t.Errorf("%+v: got %q, and saw entry %d", row, got, seen)
		}
	}
}
