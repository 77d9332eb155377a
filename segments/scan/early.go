package scan

import "errors"

// Early is a scan on which another goroutine works before the reader uses it. That goroutine opens the scan, or
// downloads its next window. Call either Take or Discard, once.
type Early struct {
	Range
	After uint64 // the scan covers the seqs (After, Last]

	scanner   *Scanner
	discarded chan struct{}

	// The other goroutine owns these until it closes done.
	done chan struct{}
	q    *Query
	scan *Scan // nil after an error
	err  error
}

// errDiscarded ends the work on a scan that nobody wants.
var errDiscarded = errors.New("the scan was discarded")

// inBackground calls work in another goroutine, with a query of its own. If work fails, it closes the scan that work
// has returned, if any. Scanner.Go must be set.
func (s *Scanner) inBackground(
	q *Query, r Range, pos uint64, work func(q *Query, discarded <-chan struct{}) (*Scan, error),
) *Early {
	e := &Early{Range: r, After: pos, scanner: s, discarded: make(chan struct{}), done: make(chan struct{}), q: q.Fork()}
	e.q.Yield = func() error {
		if isClosed(e.discarded) {
			return errDiscarded
		}
		return nil
	}

	s.Go(func() {
		defer close(e.done)
		c, err := work(e.q, e.discarded)
		if err == nil {
			c.closeHandles()
			e.scan = c
		} else if c != nil {
			c.Close()
		}
		e.err = err
	})
	return e
}

// OpenEarly is like Open, but works in the background, and also requests the blocks.
func (s *Scanner) OpenEarly(q *Query, r Range, pos uint64, ahead int) *Early {
	return s.inBackground(q, r, pos, func(q *Query, _ <-chan struct{}) (*Scan, error) {
		c, err := s.Open(q, r, pos, ahead)
		if err != nil {
			return nil, err
		}
		return c, c.prefetchBlocks(ahead)
	})
}

// Waiting returns nil if Take wouldn't block. Otherwise the channel is closed when the work is done.
func (e *Early) Waiting() <-chan struct{} {
	if isClosed(e.done) {
		return nil
	}
	return e.done
}

// BlocksOthers is like Scan.BlocksOthers. It is false until the work is done.
func (e *Early) BlocksOthers() bool {
	return isClosed(e.done) && e.scan != nil && e.scan.BlocksOthers()
}

// Take waits for the scan and returns it. The errors are those of Open.
func (e *Early) Take(q *Query) (*Scan, error) {
	<-e.done
	q.Join(e.q)
	if e.scan != nil {
		e.scan.q = q
	}
	return e.scan, e.err
}

// Discard stops the work after its current read, and closes the scan. It waits for that, unless the read may be a
// request to the object store.
func (e *Early) Discard() {
	close(e.discarded)
	finish := func() {
		<-e.done
		if e.scan != nil {
			e.scan.Close()
		}
	}

	if e.Remote() && !isClosed(e.done) {
		e.scanner.Go(finish)
	} else {
		finish()
	}
}
