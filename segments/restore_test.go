package segments

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
)

// TestExplainDuringRestore moves the end backwards between two plans.
func TestExplainDuringRestore(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	for range 2 {
		s.entry(5, func() (string, int) { return "a", 5 })
		must.OK(t, s.log.Cut())
	}
	err := s.log.Explain(topic.NewSelection(s.table, filters(t, "**")), TrimPoints{}, 0, 10, func(Plan) error {
		must.OK(t, s.log.Restore(Manifest{}, 1))
		s.log.Append(s.all[0])
		return nil
	})
	if !errors.Is(err, ErrNotHere) {
		t.Errorf("got %v, want ErrNotHere", err)
	}
}

// TestSeekTimeDuringRestore asks for a time after each step of a restore. The answer is right, or there is none.
func TestSeekTimeDuringRestore(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.entry(4, func() (string, int) { return "a", 5 })
	afterAll := s.time + 1

	refuses := func(step string) {
		if seq, _, err := s.log.SeekTime(afterAll); !errors.Is(err, ErrNotHere) {
			t.Errorf("after %s: got seq %d and the error %v, want ErrNotHere", step, seq, err)
		}
	}
	for range 2 { // the second snapshot arrives before the node has caught up
		must.OK(t, s.log.Restore(Manifest{}, 1))
		refuses("Restore")
		s.log.Append(s.all[0])
		s.log.Publish()
		refuses("the first message")
	}

	for _, r := range s.all[1:] {
		s.log.Append(r)
	}
	s.log.Publish()
	if seq, _, err := s.log.SeekTime(afterAll); seq != 4 || err != nil {
		t.Errorf("after the restore: got seq %d and the error %v, want seq 4", seq, err)
	}
}

// TestReadersDuringRestore is a stress test. A reader must never see the unwritten part of a memtable
// that is being refilled.
func TestReadersDuringRestore(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.entry(4, func() (string, int) { return "a", 5 })
	sel := topic.NewSelection(s.table, filters(t, "**"))
	var done atomic.Bool
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		defer done.Store(true)
		for range 2000 {
			err := s.log.Restore(Manifest{}, 1)
			for i, r := range s.all {
				s.log.Append(r)
				if i == 1 {
					err = errors.Join(err, s.log.Cut())
				}
			}
			s.log.Publish()
			if err != nil {
				t.Error(err)
			}
		}
	})
	for !done.Load() {
		r := s.log.NewReader(sel, 0)
		b, p, err := r.Read(nil, 1<<20)
		r.Close()
		must.OK(t, err)
		s.seqs(t, b, p.Count)

		if seq, _, err := s.log.SeekTime(s.time + 1); !errors.Is(err, ErrNotHere) && (seq != 4 || err != nil) {
			t.Fatalf("the messages before a later time end at seq %d (%v), want 4", seq, err)
		}
	}
}
