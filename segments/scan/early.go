package scan

import "chorale/segments/files"

// Early is a scan that another goroutine opens before the reader needs it. Call either Take or Discard, once.
type Early struct {
	first, last uint64
	q           Query // counts the bytes that the other goroutine reads
	opened      chan *Scan
}

// OpenEarly is like Open, but opens the scan in the background. The callback "start" must run its argument in another
// goroutine. Query.Only must be set. Otherwise that goroutine would need the query's topic.Selection, which is not safe for
// concurrent use.
func (s *Scanner) OpenEarly(start func(func()), q *Query, first, last uint64, list []*files.File) *Early {
	e := &Early{first: first, last: last, q: Query{Only: q.Only}, opened: make(chan *Scan, 1)}
	start(func() {
		c, _ := s.Open(&e.q, first, last, first-1, list) // if the reader needs this range, it tries again and gets the error
		e.opened <- c
	})
	return e
}

// Take returns the scan, which continues after seq pos. It returns nil if opening has failed, or if pos+1 is in another range.
func (e *Early) Take(q *Query, pos uint64) *Scan {
	c := <-e.opened
	q.BytesRead, q.BytesExamined = q.BytesRead+e.q.BytesRead, q.BytesExamined+e.q.BytesExamined
	if c == nil {
		return nil
	}
	if pos+1 < e.first || pos >= e.last {
		c.Close()
		return nil
	}
	c.q, c.end = q, pos
	return c
}

// Discard waits for the scan and closes it.
func (e *Early) Discard() {
	if c := <-e.opened; c != nil {
		c.Close()
	}
}
