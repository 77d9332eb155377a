package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/delivery/where"
)

// This file runs a search: a subscription with a predicate. It reads a batch as usual, and then tests the records in
// turns of bounded work. For a record that doesn't match, it sends only a link (topic, seq and prev), so the client
// can still prove that nothing is missing.

const (
	// searchTurnCost is the work after which a search sends what it has found, and lets the tenant's other
	// searches go first. It is in bytes examined, and takes about 10 ms. A turn always finishes its message.
	searchTurnCost = 4 << 20
	// searchProgressInterval is how often Read reports the progress of a search that finds nothing.
	searchProgressInterval = 200 * time.Millisecond
)

// search applies the predicate of a subscription to the records that it has read.
type search struct {
	predicate *where.Predicate
	onError   string // api.SubscribeRequest.WhereErrors, but never empty
	task      *admission.Task

	// pending has the records that were read, but not yet tested. It is a part of the buffer.
	pending []byte
	buffer  *[]byte
	readErr error // of the read that returned the pending records

	cost     int64  // of the tests since takeCost
	caughtUp uint64 // the end of the subscription or of the stream, as of the start
	warned   bool
}

// openSearch compiles the predicate of a request. It returns nil if there is none. Close the search after use.
func (a *MeteredRead) openSearch(ctx context.Context, q *api.SubscribeRequest) (*search, error) {
	onError := cmp.Or(q.WhereErrors, api.WhereErrorsFail)
	if onError != api.WhereErrorsFail && onError != api.WhereErrorsSkip && onError != api.WhereErrorsMatch {
		return nil, &WhereError{fmt.Sprintf("where_errors is %.40q: use fail, skip or match", onError)}
	}
	if q.Where == "" {
		return nil, nil
	}
	if q.GetFromLast() > 0 {
		return nil, &WhereError{"a condition (where) can't be combined with the last N messages: " +
			"read backward with a limit, or start at a time"}
	}

	task := a.newTask(admission.Compute)
	if err := budget.Await(ctx, task.Acquire); err != nil {
		return nil, err
	}
	predicate, err := where.Compile(q.Where)
	if err != nil {
		return nil, &WhereError{err.Error()}
	}

	a.Charge(predicate.Bytes())
	// A read that names its cluster continues an earlier one. It never warns, because the predicate may have worked for
	// the earlier messages.
	if resumes := q.StartPosition().ClusterId != ""; !resumes {
		predicate.ReportTo(&a.searched)
	}
	predicate.OnStep(func() error { return task.Yield(ctx) })
	x := &search{predicate: predicate, onError: onError, task: task}
	return x, a.call.ChargeMemory(predicate.Bytes())
}

// match reports whether the search delivers a record, and what the test has cost.
func (x *search) match(name string, r message.Record) (matches bool, cost int64, err error) {
	matches, cost, err = x.predicate.Match(name, r)
	undecided := errors.Is(err, where.ErrUndecided)
	switch {
	case undecided && x.onError != api.WhereErrorsFail:
		return x.onError == api.WhereErrorsMatch, cost, nil
	case undecided || errors.Is(err, where.ErrTooCostly):
		return false, cost, &SearchError{Seq: r.Seq(), Topic: name, Err: err}
	}
	return matches, cost, err
}

// takeCost returns what the tests have cost since its last call. The search may be nil.
func (x *search) takeCost() (cost int64) {
	if x != nil {
		cost, x.cost = x.cost, 0
	}
	return cost
}

// close releases the memory of a search, which may be nil.
func (x *search) close(call *budget.Call) {
	if x != nil {
		x.dropRecords(call)
		call.Release(x.predicate.Bytes())
	}
}

func (x *search) dropRecords(call *budget.Call) {
	if x.buffer != nil {
		call.Release(int64(cap(*x.buffer)))
		api.Buffers.Put(x.buffer)
	}
	x.buffer, x.pending = nil, nil
}

// searching reports whether records wait for their test. Until then, the subscription must not read on, because that
// could change the names of their topics.
func (d *sender) searching() bool { return d.search != nil && len(d.search.pending) > 0 }

// position returns the seq up to which the subscription has read and tested the messages.
func (d *sender) position() uint64 {
	if d.searching() {
		return message.Record(d.search.pending).Seq() - 1
	}
	return d.sub.Position()
}

// next returns the next frame, and the number of its messages.
func (d *sender) next(ctx context.Context) (*api.Frame, int, error) {
	x := d.search
	if x == nil {
		return d.read(ctx)
	}

	if !d.searching() {
		frame, count, err := d.read(ctx)
		if count == 0 {
			return frame, 0, err
		}
		x.buffer = api.Buffers.Get(len(frame.RecordBytes()))
		x.pending = append((*x.buffer)[:0], frame.RecordBytes()...)
		x.readErr = err
		frame.Release()
		if err := d.call.ChargeMemory(int64(cap(*x.buffer))); err != nil {
			return new(api.Frame), 0, err
		}
	}

	if !d.recovering {
		x.task.CaughtUp()
	}
	if err := d.awaitPermit(ctx, x.task); err != nil {
		return new(api.Frame), 0, err
	}

	frame, count, err := d.test()
	if !d.searching() {
		x.dropRecords(d.call)
		err = x.readErr
	}
	frame.ScannedSeq = d.position()
	frame.TipSeq = d.node.Replica.State().End()
	return frame, count, err
}

// test applies the predicate to the pending records for one turn. It returns a frame with the records that match and
// the links of the others. After an error, the record that has caused it is still pending.
func (d *sender) test() (frame *api.Frame, count int, err error) {
	x, topics := d.search, d.sub.Topics()
	frame = new(api.Frame)
	found := x.pending[:0] // overwrites the records that were tested
	var spent int64
	var lastSkipped uint64

	for r := range message.Records(x.pending) {
		matches, cost := true, int64(0) // deliver a damaged record, so that the client notices it
		if r.Check() == nil {
			matches, cost, err = x.match(topics.Name(r.Topic()), r)
		}
		spent += cost
		if err != nil {
			break
		}

		x.pending = x.pending[message.Stride(len(r)):]
		if matches {
			found = message.AppendPadded(found, r)
			count++
		} else {
			frame.Skipped = message.AppendLink(frame.Skipped, lastSkipped, r.Link())
			lastSkipped = r.Seq()
		}
		if spent >= searchTurnCost {
			break
		}
	}

	buffer := api.Buffers.Get(len(found))
	copy(*buffer, found)
	frame.SetRecords(buffer)
	x.cost += spent
	d.node.Metrics.SearchCost.Add(float64(spent))
	return frame, count, err
}

// addWarning reports once that the predicate fails for every message. It waits until the search has caught up, because
// the oldest messages may just be of another kind.
func (d *sender) addWarning(frame *api.Frame) {
	if x := d.search; x != nil && !x.warned && frame.ScannedSeq >= x.caughtUp {
		frame.Warning = d.metered.searched.Warning()
		x.warned = frame.Warning != ""
	}
}

// addSkippedNames adds the names of the topics whose messages a search has skipped.
func (d *sender) addSkippedNames(frame *api.Frame, room *int) (err error) {
	var l message.Link
	for rest := frame.Skipped; len(rest) > 0 && err == nil; {
		if l, rest, err = message.SplitLink(rest, l.Seq); err == nil {
			err = d.addName(frame, room, l, 0)
		}
	}
	return err
}

// sparseSender passes on the responses of a Read with a predicate. Of those that only report progress, it sends a few
// per second. Otherwise each message that doesn't match could cause a response.
type sparseSender struct {
	out     func(*Response) error
	last    *api.ReadResponse // has Stale and Throttled of the last response that was sent
	due     time.Time
	pending *Response
}

func (s *sparseSender) send(r *Response) error {
	news := s.last == nil || r.Live || len(r.Batches)+len(r.Trimmed)+len(r.Expired)+len(r.Deletions) > 0 ||
		r.Stale != s.last.Stale || r.Throttled != s.last.Throttled || r.Warning != ""
	s.pending = r
	if !news && time.Now().Before(s.due) {
		return nil
	}
	return s.flush()
}

// flush sends the response that was held back, if there is one.
func (s *sparseSender) flush() error {
	r := s.pending
	if r == nil {
		return nil
	}

	s.pending = nil
	s.last = &api.ReadResponse{Stale: r.Stale, Throttled: r.Throttled}
	s.due = time.Now().Add(searchProgressInterval)
	return s.out(r)
}
