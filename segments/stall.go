package segments

import (
	"context"
	"time"
)

// A reader keeps its files and its window (the messages that it has loaded) between two calls of Read. All windows
// share one memory budget, and a file can't be deleted while it has readers. A slow client must not block either, so
// the reader gives both back if it stalls, and loads them again when it is next used.
const (
	// stallCheck is how often a reader that has open scans is checked. The other limits are counted in these checks.
	stallCheck = 100 * time.Millisecond
	// If other readers wait for memory, a reader may keep a window for turnChecks. It loses the window sooner if it is
	// unused for a whole check, unless it has come back for that window before. So loading windows again costs at most
	// the size of the budget per turnChecks.
	turnChecks = 20
	// A reader that exceeds turnChecks asks for half as much next time. If it finishes a window within quickChecks, it
	// asks for twice as much. So fast readers take turns with whole row groups, and slow ones keep a part each.
	quickChecks = turnChecks / 4
	// If nobody waits, a reader may be unused for idleChecks.
	idleChecks = 50
)

// stall is what Reader.checkStall remembers.
type stall struct {
	timer   *time.Timer // nil until the reader has opened a scan
	armed   bool        // a check is scheduled
	waiting bool        // the owner is in Reader.Wait
	queued  func() bool // reports that the owner waits for the node, which isn't the client's fault; may be nil
	again   bool        // the window is incomplete, or is being used for the second time or more
	idle    int         // checks since the reader was last used
	age     int         // checks since its window was loaded
}

func (s *stall) stop() {
	s.armed = false
	if s.timer != nil {
		s.timer.Stop()
	}
}

// watchStall notes that the reader was just used. The caller holds r.mu.
func (r *Reader) watchStall() {
	s := &r.stall
	s.idle = 0

	hasNoScans := r.scan == nil && len(r.ahead.ranges) == 0
	if s.armed || r.h.o.AfterFunc == nil || hasNoScans {
		return
	}
	s.armed = true
	s.timer = r.h.o.AfterFunc(stallCheck, r.checkStall)
}

// checkStall takes the window and the files from a reader that has stalled. It runs in the goroutine of the timer.
func (r *Reader) checkStall() {
	if !r.mu.TryLock() { // the reader is in use
		r.h.o.AfterFunc(stallCheck, r.checkStall)
		return
	}

	release := func() {}
	s := &r.stall
	switch {
	case s.waiting:
		s.idle, s.age = 0, 0
	case s.queued == nil || !s.queued():
		s.idle++
		s.age++
	}

	blocksOthers := r.scan != nil && r.scan.BlocksOthers()
	overdue := blocksOthers && s.age > turnChecks
	abandoned := blocksOthers && s.idle > 1 && r.scan.Loaded() && !s.again
	switch {
	case !s.armed:
	case s.idle > idleChecks, overdue, abandoned:
		if overdue {
			r.q.Portion = r.scan.Reserved() / 2
		}
		s.armed = false
		release = r.detach()
	default:
		s.timer = r.h.o.AfterFunc(stallCheck, r.checkStall)
	}

	r.mu.Unlock()
	release()
}

// Waiting reports whether the reader can't continue until other readers have given memory back; see
// Options.WindowBytes.
func (r *Reader) Waiting() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.scan != nil && r.scan.Waiting() != nil
}

// Wait blocks while Waiting is true. If ctx ends first, Wait returns its error, and the reader keeps its place in the
// queue.
func (r *Reader) Wait(ctx context.Context) error {
	granted := r.setWaiting(true)
	if granted == nil {
		return nil
	}
	defer r.setWaiting(false)
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// setWaiting tells checkStall whether the owner is in Wait. It returns the channel to wait for, or nil.
func (r *Reader) setWaiting(on bool) (granted <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.scan != nil {
		granted = r.scan.Waiting()
	}

	// A Wait that returns at once isn't a use of the reader. An idle subscription calls it after each keep-alive, and
	// would keep its files for ever.
	if on && granted == nil {
		return nil
	}

	r.stall.waiting = on
	if !on {
		r.stall.age = 0
	}
	r.watchStall()
	return granted
}
