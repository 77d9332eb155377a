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
		_, _, err = s.log.SeekTime(s.time)
		must.OK(t, err)
	}
}
