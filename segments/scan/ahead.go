package scan

import "chorale/segments/files"

// Ahead is a scan that another goroutine opens before the reader needs it. For a query with Only, searching the indexes takes
// about half as long as reading the blocks, so it pays to do both at once. Call either Take or Discard, once.
type Ahead struct {
	first, last uint64
	q           Query // counts the bytes of the other goroutine
	opened      chan *Scan
}

// OpenAhead is like Open, but returns at once. The query must have Only, because a selection is not safe for concurrent use.
func (s *Scanner) OpenAhead(q *Query, first, last uint64, list []*files.File) *Ahead {
	a := &Ahead{first: first, last: last, q: Query{Only: q.Only}, opened: make(chan *Scan, 1)}
	go func() {
		c, _ := s.Open(&a.q, first, last, first-1, list) // if the reader needs this range, it tries again and gets the error
		a.opened <- c
	}()
	return a
}

// Take returns the scan, which continues after seq pos. It returns nil if opening has failed, or if pos+1 is in another range.
func (a *Ahead) Take(q *Query, pos uint64) *Scan {
	c := <-a.opened
	q.BytesRead, q.BytesExamined = q.BytesRead+a.q.BytesRead, q.BytesExamined+a.q.BytesExamined
	if c == nil {
		return nil
	}
	if pos+1 < a.first || pos >= a.last {
		c.Close()
		return nil
	}
	c.q, c.end = q, pos
	return c
}

// Discard waits for the scan and closes it.
func (a *Ahead) Discard() {
	if c := <-a.opened; c != nil {
		c.Close()
	}
}
