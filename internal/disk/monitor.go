package disk

import (
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"chorale/internal/human"
	"chorale/internal/wait"

	"github.com/hashicorp/go-hclog"
)

const (
	checkEvery = time.Second
	// The reserve is the space that must be free for the node to accept messages. The default is a tenth of the disk, up
	// to maxDefault. That is enough for the messages that aren't in files yet, a snapshot and the growing log.
	defaultShare = 10
	maxDefault   = 1 << 30
	// A tenth of the disk's inodes is reserved, too, up to maxFiles.
	maxFiles = 1000
	// To avoid flapping, publishing resumes only when reserve + reserve/margin is free.
	margin = 8
)

// SpaceStatus is the free space of a disk, and whether it's enough.
type SpaceStatus struct {
	// Space.Free is reduced by the size of the messages in memory that will soon be written to files.
	Space
	Reserve int64
	// Low becomes true when the free bytes or the free inodes fall below their reserve. It becomes false again when both
	// have risen to at least reserve + reserve/margin.
	Low bool
}

// reservedFiles returns the number of reserved inodes.
func (s SpaceStatus) reservedFiles() int64 { return min(s.Files/defaultShare, maxFiles) }

// AboveReserve returns how many bytes can be written before the reserve is close. It keeps a distance of two margins,
// because the disk is only checked after each margin of bytes. It is math.MaxInt64 if the disk isn't watched.
func (s SpaceStatus) AboveReserve() int64 {
	switch {
	case s.Total == 0:
		return math.MaxInt64
	case s.Low:
		return 0
	}
	return max(s.Free-s.Reserve-2*s.Reserve/margin, 0)
}

// AboveHalfReserve returns how many bytes can be written before SpaceMonitor.Spare fails. If Spare fails already, the
// result is negative, and says how much must be freed first.
func (s SpaceStatus) AboveHalfReserve() int64 {
	switch {
	case s.Total == 0:
		return math.MaxInt64
	case s.FreeFiles < s.reservedFiles()/2:
		return 0
	}
	return s.Free - s.Reserve/2
}

// Missing returns how many bytes must be freed until the disk isn't low any more.
func (s SpaceStatus) Missing() int64 {
	if !s.Low {
		return 0
	}
	return max(s.Reserve+s.Reserve/margin-s.Free, 0)
}

// String says how much is free.
func (s SpaceStatus) String() string {
	if files := s.reservedFiles(); s.FreeFiles < files+files/margin {
		return fmt.Sprintf("%d of %d inodes free, %d reserved", s.FreeFiles, s.Files, files)
	}
	return fmt.Sprintf("%s of %s free, %s reserved", human.Size(s.Free), human.Size(s.Total), human.Size(s.Reserve))
}

// SpaceMonitor watches the free space of a disk, so that a node can refuse messages before the disk is full. It
// is safe for concurrent use.
type SpaceMonitor struct {
	space   func() (Space, error)
	pending func() int64
	reserve int64
	log     hclog.Logger

	written atomic.Int64 // bytes since the last check

	mu     sync.Mutex
	status SpaceStatus
	failed bool // the last measurement has failed, and that was logged
}

// NewSpaceMonitor returns a monitor that calls space to measure the disk. If space is nil, the disk never
// counts as full. The pending callback returns how many bytes in memory will soon be written to files. A
// reserve of 0 selects the default.
func NewSpaceMonitor(space func() (Space, error), pending func() int64, reserve int64, log hclog.Logger) *SpaceMonitor {
	m := &SpaceMonitor{space: space, pending: pending, reserve: reserve, log: log}
	m.Measure()
	return m
}

// Run checks the disk every second until ctx ends.
func (m *SpaceMonitor) Run(ctx context.Context) error {
	tick := time.Tick(checkEvery)
	for wait.For(ctx, tick) {
		m.Measure()
	}
	return nil
}

// Status returns the result of the last check.
func (m *SpaceMonitor) Status() SpaceStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.status
}

// Allocate counts bytes that are about to be written by work that must not stop publishing, such as a merge. It returns
// an error that wraps ENOSPC if they would come close to the reserve.
//
// Such work can fill a small disk between two of Run's checks. So Allocate measures the disk itself once it has counted
// more than Reserve/margin bytes.
func (m *SpaceMonitor) Allocate(bytes int64) error {
	if s := m.count(bytes); s.AboveReserve() < bytes {
		return fmt.Errorf("%w above the reserve: %v", syscall.ENOSPC, s)
	}
	return nil
}

// AllocateSpare is Allocate for work that may use half of the reserve; see Spare.
func (m *SpaceMonitor) AllocateSpare(bytes int64) error {
	m.count(bytes)
	return m.Spare()
}

// count notes bytes that are about to be written, and returns a recent status.
func (m *SpaceMonitor) count(bytes int64) SpaceStatus {
	s := m.Status()
	if m.written.Add(bytes) > s.Reserve/margin {
		return m.Measure()
	}
	return s
}

// Spare returns an error that wraps ENOSPC if less than half of the reserve is free. Work that frees space or repairs
// files, but can be postponed, calls Spare so that it leaves the last half of the reserve untouched.
func (m *SpaceMonitor) Spare() error {
	if s := m.Status(); s.Free < s.Reserve/2 || s.FreeFiles < s.reservedFiles()/2 {
		return fmt.Errorf("%w: %v", syscall.ENOSPC, s)
	}
	return nil
}

// Measure checks the disk now. If that fails, it returns the result of the last check.
func (m *SpaceMonitor) Measure() SpaceStatus {
	m.written.Store(0)
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.space == nil {
		return m.status
	}

	space, err := m.space()
	if err != nil {
		if !m.failed {
			m.log.Warn("the free space of the disk is unknown", "error", err)
		}
		m.failed = true
		return m.status
	}
	m.failed = false

	space.Free = max(space.Free-m.pending(), 0)
	was := m.status.Low
	s := SpaceStatus{Space: space, Reserve: m.reserve}
	if s.Reserve == 0 {
		s.Reserve = min(space.Total/defaultShare, maxDefault)
	}

	short := func(free, reserve int64) bool { return free < reserve || (was && free < reserve+reserve/margin) }
	s.Low = short(s.Free, s.Reserve) || short(s.FreeFiles, s.reservedFiles())
	m.status = s

	switch {
	case s.Low && !was:
		m.log.Warn("the disk is nearly full: this node takes no new messages until space is freed", "disk", s)
	case was && !s.Low:
		m.log.Info("the disk has enough space again", "disk", s)
	}
	return s
}
