package segments

import (
	"context"
	"slices"
	"time"
)

// A reader keeps its files and its window (the messages that it has loaded) between two calls of Read. All windows
// share one memory budget, and a file can't be deleted while it has readers. A slow client must not block either, so
// the reader gives both back if they are needed elsewhere, and loads them again when it is next used.
//
// Loading again is wasted work, so a pause alone is no reason. A client that handles 1,000 messages per second seems to
// stall for 15 s at a time, because flow control lets the node send only when 2 MiB of the client's buffer are free.
const (
	// stallCheck is how often a reader that has open scans is checked. The other limits are counted in these checks.
	stallCheck = 100 * time.Millisecond
	// A reader may keep a window for blockingChecks while other readers wait for memory. If it takes longer, it loses the
	// window, and from then on asks only for its share of the budget (scan.Query.Slow).
	blockingChecks = 5
	// If there are so many slow readers that even their shares don't fit, they take turns. A turn is long, or each would
	// use only a little of what it has decoded. It ends early if the reader is unused for abandonedChecks.
	turnChecks      = 50
	abandonedChecks = 10
	// An unused reader keeps files that the history no longer needs for oldFileChecks, and anything else for idleChecks.
	oldFileChecks = 50
	idleChecks    = 600
)

// stall is what Reader.checkStall remembers.
type stall struct {
	timer    *time.Timer // nil until the reader has opened a scan
	armed    bool        // a check is scheduled
	waiting  bool        // the owner is in Reader.Wait
	queued   func() bool // reports that the owner waits for the node, which isn't the client's fault; may be nil
	idle     int         // checks since the reader was last used
	blocking int         // checks at which its present window has made others wait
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

	s := &r.stall
	switch {
	case s.waiting:
		s.idle, s.blocking = 0, 0
	case s.queued == nil || !s.queued():
		s.idle++
		if r.blocksOthers() {
			s.blocking++
		}
	}

	release := func() {}
	hasTurn := r.q.Slow && s.blocking <= turnChecks && s.idle <= abandonedChecks
	tooSlow := s.blocking > blockingChecks && !hasTurn
	switch {
	case !s.armed:
	case tooSlow, s.idle > idleChecks, s.idle > oldFileChecks && r.keepsOldFiles():
		r.q.Slow = r.q.Slow || tooSlow
		s.armed = false
		s.blocking = 0
		release = r.detach()
	default:
		s.timer = r.h.o.AfterFunc(stallCheck, r.checkStall)
	}

	r.mu.Unlock()
	release()
}

// blocksOthers reports whether other readers wait for memory that this one has. The caller holds r.mu.
func (r *Reader) blocksOthers() bool {
	if r.scan != nil {
		return r.scan.BlocksOthers()
	}
	return r.ahead.awaited != nil && r.ahead.awaited.BlocksOthers()
}

// keepsOldFiles reports whether an erasure waits for the reader, or the reader has local files that the history no
// longer uses. The caller holds r.mu.
func (r *Reader) keepsOldFiles() bool {
	var kept []*file
	if r.scan != nil {
		kept = r.scan.Files()
	}
	for _, early := range r.ahead.ranges {
		kept = append(kept, early.Files...)
	}

	v := r.h.view.Load()
	isOld := func(f *file) bool { return f.Remote == nil && !slices.Contains(v.filesAt(f.Meta.First), f) }
	return r.detached != r.h.detached.Load() || slices.ContainsFunc(kept, isOld)
}

// Waiting reports whether the reader can't continue until the object store has answered, or until other readers have
// given memory back; see Options.WindowBytes.
func (r *Reader) Waiting() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.waitingFor() != nil
}

// WaitingForStore reports whether Waiting is true because of the object store.
func (r *Reader) WaitingForStore() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.scan == nil && r.waitingFor() != nil
}

// waitingFor returns a channel that is closed when the reader can continue, or nil if it can now. The caller holds
// r.mu.
func (r *Reader) waitingFor() <-chan struct{} {
	switch {
	case r.scan != nil:
		return r.scan.Waiting()
	case r.ahead.awaited != nil:
		return r.ahead.awaited.Waiting()
	}
	return nil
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

	granted = r.waitingFor()

	// A Wait that returns at once isn't a use of the reader. An idle subscription calls it after each keep-alive, and
	// would keep its files for ever.
	if on && granted == nil {
		return nil
	}

	r.stall.waiting = on
	if !on {
		r.stall.blocking = 0
	}
	r.watchStall()
	return granted
}
