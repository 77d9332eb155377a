package disk

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
)

const mib = 1 << 20

// TestSpaceMonitor checks that the disk is low below the reserve, and stays low until the margin is free,
// too. Messages in memory count as used space.
func TestSpaceMonitor(t *testing.T) {
	space := Space{Free: 50 * mib, Total: 100 * mib}
	pending := int64(0)
	fail := error(nil)
	r := NewSpaceMonitor(func() (Space, error) { return space, fail }, func() int64 {
		return pending
	}, 0, hclog.NewNullLogger())
	for _, step := range []struct {
		free, pending int64
		low, spare    bool
	}{
		{50, 0, false, true},
		{10, 0, false, true},
		{20, 11, true, true},
		{11, 0, true, true}, // the reserve is free, but not the margin
		{4, 0, true, false},
		{12, 0, false, true},
	} {
		space.Free, pending = step.free*mib, step.pending*mib
		s := r.Measure()
		if s.Low != step.low || s.Reserve != 10*mib || s.Free != (step.free-step.pending)*mib {
			t.Errorf("%+v: %+v", step, s)
		}
		if err := r.Spare(); (err == nil) != step.spare || err != nil && !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%+v: spare: %v", step, err)
		}
	}
	space.Free, fail = 0, errors.New("no answer")
	if s := r.Measure(); s.Low || s.Free != 12*mib {
		t.Errorf("an unknown disk: %+v, want what was known before", s)
	}
	space.Total, fail = 100<<30, nil
	if s := r.Measure(); s.Reserve != 1<<30 {
		t.Errorf("the reserve of 100 GiB is %d bytes", s.Reserve)
	}
	if s := NewSpaceMonitor(nil, nil, 0, hclog.NewNullLogger()).Measure(); s.Low {
		t.Errorf("a disk without end: %+v", s)
	}
}

// TestFiles: a disk that can hold few more files is low, however many bytes are free.
func TestFiles(t *testing.T) {
	space := Space{Free: 50 * mib, Total: 100 * mib, FreeFiles: 400, Files: 400}
	r := NewSpaceMonitor(func() (Space, error) { return space, nil }, func() int64 { return 0 }, 0, hclog.NewNullLogger())
	for _, step := range []struct {
		free       int64
		low, spare bool
	}{{40, false, true}, {39, true, true}, {44, true, true}, {19, true, false}, {45, false, true}} {
		space.FreeFiles = step.free
		s := r.Measure()
		if s.Low != step.low || s.Low && !strings.Contains(s.String(), "of 400 inodes free, 40 reserved") {
			t.Errorf("%+v: %v, %v", step, s.Low, s)
		}
		if err := r.Spare(); (err == nil) != step.spare {
			t.Errorf("%+v: spare: %v", step, err)
		}
	}
}

// TestAllocateSpareBetweenChecks writes faster than Run would notice. The Raft log must keep some space.
func TestAllocateSpareBetweenChecks(t *testing.T) {
	const reserve, piece = 800, 10
	space := Space{Total: 10_000, Free: 1000}
	m := NewSpaceMonitor(func() (Space, error) { return space, nil }, func() int64 { return 0 }, reserve,
		hclog.NewNullLogger())

	var err error
	for ; err == nil && space.Free > 0; space.Free -= piece {
		err = m.AllocateSpare(piece)
	}
	if !errors.Is(err, syscall.ENOSPC) || space.Free > reserve/2 || space.Free < reserve/4 {
		t.Errorf("stopped with %d bytes free: %v", space.Free, err)
	}
}
