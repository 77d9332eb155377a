package segments

import (
	"context"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
)

func TestAppendDoesNotAllocate(t *testing.T) {
	m := newMemtable(1, 1, new(chunkPool))
	r := message.NewRecord(message.Draft{Payload: []byte("x")}, 0, 1, 0, 0)
	n := testing.AllocsPerRun(1000, func() { // the average is rounded down, so new chunks don't count
		r.Stamp(0, m.first+m.count, 0, 0)
		m.append(r, r.Time())
	})
	if n > 0 {
		t.Errorf("%v allocations per message", n)
	}
}

// TestBuildYields checks that the writer of a memtable yields for each block, unless publishers may soon wait for it.
func TestBuildYields(t *testing.T) {
	message := func() (string, int) { return "a", 1000 }
	for _, c := range []struct {
		newer          int
		sealed, yields bool
	}{
		{newer: 0, yields: true},
		{newer: 249, yields: true},
		{newer: 250},
		{newer: 1, sealed: true},
	} {
		s, steps := newStream(t, disk.NewMem(1)), 0
		s.log.o.MaxSealed = 2
		s.log.o.NewYield = func(context.Context) func() { return func() { steps++ } }
		s.entry(1000, message)
		must.OK(t, s.log.Cut())
		s.entry(c.newer, message)
		if c.sealed {
			must.OK(t, s.log.Cut())
		}

		built, err := s.log.BuildOne()
		must.OK(t, err)
		if !built || c.yields && steps < 15 || !c.yields && steps > 0 {
			t.Errorf("%+v: the writer of 1 MB has yielded %d times; built: %v", c, steps, built)
		}
	}
}

// TestReadYields checks that even a read of one message yields while it loads its row group.
func TestReadYields(t *testing.T) {
	s, steps := newStream(t, disk.NewMem(1)), 0
	names := []string{"a", "b"}
	s.entry(1000, func() (string, int) { return names[len(s.all)%2], 1000 })
	must.OK(t, s.log.Cut())
	s.build(t)
	all, err := topic.ParseFilters("**")
	must.OK(t, err)
	r := s.log.NewReader(topic.NewSelection(s.table, all), 0)
	defer r.Close()
	r.SetOwner(Owner{Yield: func() error { steps++; return nil }})
	if _, p, err := r.Read(nil, 1); err != nil || p.Count != 1 || steps < 15 {
		t.Errorf("read %d messages in %d steps, want 1 message and a step per block: %v", p.Count, steps, err)
	}
}
