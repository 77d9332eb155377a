package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/jump"
	"chorale/internal/message"
	"chorale/internal/verify"
	"chorale/node/admission/budget"
	"chorale/node/replica"

	"google.golang.org/protobuf/proto"
)

// This file reads the stream from new to old. Cursors only read forwards, so it reads a page (a range of seqs) into
// memory, sends that in reverse, and continues with the page before. Nobody knows in advance how many bytes a range
// has. So a page that gets too large is read again with fewer seqs, and a small one makes the next page longer.

const (
	// A backward read holds one page in memory. The first page is small, so that the first messages come quickly. The
	// limit doubles with each page. A page of one seq may exceed it.
	firstPageBytes, maxPageBytes = 256 << 10, 8 << 20
	// firstPageSeqs is the number of seqs in the first page. It grows and shrinks by the factor pageGrowth.
	firstPageSeqs, pageGrowth = 256, 4
	// maxSearchPageSeqs limits a page if there is a predicate. Otherwise rare matches would wait for huge pages.
	maxSearchPageSeqs = 256 << 10
	// gapBytes is about how much memory a gap or a deletion takes, without its topic.
	gapBytes = 128
)

var (
	errPageFull = errors.New("the page is full")
	errOpened   = errors.New("only the first response is needed")
)

// readBackward handles a Read with the field backward. It divides the stream into pages, newest first. It reads each
// page as an ordinary subscription, and sends the messages in reverse order.
func (n *Node) readBackward(
	ctx context.Context, c Client, q *api.SubscribeRequest, send func(*Response) error,
) error {
	if err := checkBackward(q); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}

	ctx, cancel := n.whileAlive(ctx)
	defer cancel()
	metered, err := n.BeginRead(ctx, c, q.Filters)
	if err != nil {
		return err
	}
	defer metered.Release()

	b := backward{
		node: n, metered: metered, request: q, out: send, call: metered.call, reported: map[reportedGap]bool{},
	}
	defer b.drop()
	if err := b.open(ctx); err != nil {
		return err
	}

	b.jumps = n.Replica.State().Jumps()
	for seqs, limit := uint64(firstPageSeqs), int64(firstPageBytes); b.pos > b.after; {
		seqs = min(seqs, b.jumps.Count(b.after, b.pos))
		if q.Where != "" {
			seqs = min(seqs, maxSearchPageSeqs)
		}
		after := max(b.jumps.Back(b.pos, seqs), b.after)

		err := b.readPage(ctx, after, limit)
		_, stopped := errors.AsType[*SearchError](err) // newer matches must come before that error
		if errors.Is(err, errPageFull) || (stopped && seqs > 1) {
			b.drop()
			seqs = max(seqs/pageGrowth, 1)
			continue
		}
		if err != nil {
			return err
		}

		if err := b.sendPage(after); err != nil {
			return err
		}

		limit = min(2*limit, maxPageBytes)
		if b.charged < limit/(2*pageGrowth) {
			seqs *= pageGrowth
		} else if b.charged < limit/3 {
			seqs *= 2
		}
		b.drop()
	}
	return nil
}

func checkBackward(q *api.SubscribeRequest) error {
	_, resumes := q.Start.(*api.SubscribeRequest_Position)
	switch {
	case resumes || len(q.AddFilters) > 0:
		return errors.New("a backward read has no position to resume from: leave out position and add_filters. " +
			"To continue, set until to the last scanned seq")
	case q.GetFromLatest() || q.Since != nil:
		return errors.New("the latest values can't be read backwards: read them forwards, or choose another start")
	case q.GetFromTip():
		return errors.New("a backward read begins at until, and ends at its start, so the start can't be the tip: " +
			"leave out the start, or swap them")
	case q.ReportLive || q.ReportHandled:
		return errors.New("a backward read never reaches new messages: leave out report_live and report_handled")
	case q.UntilSeq > 0:
		return errors.New("a backward read can't use until_seq: set until instead of until_seq")
	}
	return nil
}

// backward is the state of a backward read.
type backward struct {
	node    *Node
	metered *MeteredRead
	request *api.SubscribeRequest
	out     func(*Response) error
	call    *budget.Call
	// jumps lets a page count only the seqs that can have messages. A restore skips many seqs.
	jumps jump.List

	after, pos uint64            // the seqs (after, pos] remain to be sent
	opened     *api.ReadResponse // the first response
	newest     *api.ReadResponse // the last response of a page's subscription
	sent       time.Time         // when the last response was sent
	reported   map[reportedGap]bool
	finished   bool   // a response has reached the seq "after"
	table      uint64 // the last value of Batch.table

	// The current page.
	batches []Batch
	gaps    []*api.Expired
	events  []*api.Deletion
	charged int64 // its size, which the call counts
	names   int64 // bytes of the tables of its topics, which the call counts too
}

// reportedGap identifies a gap that names a filter. Such a gap can reach into many pages, but is sent only once.
type reportedGap struct{ filter, cause string }

// subscribe is like Node.Subscribe. All subscriptions of a backward read count as one for the quotas.
func (b *backward) subscribe(ctx context.Context, q *api.SubscribeRequest, send func(*api.Frame) error) error {
	q = proto.CloneOf(q)
	q.StopAtDeleted = b.request.StopAtDeleted
	return b.node.subscribe(ctx, b.metered, q, send)
}

// open finds the seqs at which the read begins and ends, and sends the first response.
func (b *backward) open(ctx context.Context) error {
	q := proto.CloneOf(b.request)
	q.Until = cmp.Or(q.Until, &api.Moment{})
	r := reader{node: b.node, client: b.metered.client, send: func(first *Response) error {
		b.opened, b.newest = first.ReadResponse, first.ReadResponse
		return errOpened
	}}
	if err := r.run(ctx, b.subscribe, q, readBatchBytes); !errors.Is(err, errOpened) {
		return err
	}

	o := b.opened.Opened
	b.after, b.pos = o.AfterSeq, o.UntilSeq
	var err error
	b.opened.Epoch, err = b.node.Replica.Stream().AwaitEnd(ctx, q.Epoch, b.pos)
	if err != nil {
		return err
	}
	return b.send(&api.ReadResponse{Opened: o})
}

// readPage reads the seqs (after, b.pos] into the page. It returns errPageFull if they need more than limit bytes.
func (b *backward) readPage(ctx context.Context, after uint64, limit int64) error {
	q := proto.CloneOf(b.request)
	q.Start = &api.SubscribeRequest_AfterSeq{AfterSeq: after}
	q.Until = api.AtSeq(b.pos)
	q.AllowGaps = true
	q.StopAtDeleted = false // b.subscribe asks for these gaps, and sendGaps stops at them

	var size int64
	r := reader{
		node: b.node, client: b.metered.client, table: b.table + 1,
		send: func(part *Response) error {
			b.newest = part.ReadResponse
			for _, batch := range part.Batches {
				b.batches = append(b.batches, batch.reversed())
				b.table = batch.table
				size += int64(len(batch.records))
			}
			for _, g := range part.Expired {
				if b.wants(g) {
					b.gaps = append(b.gaps, g)
					size += int64(len(g.Topic)) + gapBytes
				}
			}
			for _, d := range part.Deletions {
				// A backward read has no positions. More says that another event or message has the same seq, and sendReports
				// clears it for the last one.
				d.Position = ""
				d.More = true
				b.events = append(b.events, d)
				size += int64(len(d.Filter)) + gapBytes
			}

			if size > limit && b.jumps.Count(after, b.pos) > 1 {
				return errPageFull
			}
			if err := b.call.Resize(&b.charged, size); err != nil {
				return err
			}

			if time.Since(b.sent) < api.KeepAlive {
				return nil
			}
			return b.send(&api.ReadResponse{})
		},
	}
	if err := r.run(ctx, b.subscribe, q, readBatchBytes); err != nil || len(b.batches) == 0 {
		return err
	}

	var earlier verify.Topics
	for _, batch := range b.batches { // the reader has released its tables, but the batches keep them
		b.names += batch.topics.BytesBeyond(&earlier)
		earlier = batch.topics
	}
	return b.call.ChargeMemory(b.names)
}

// wants reports whether the caller must learn of a gap. Without a start, the read asks only for what the cluster keeps.
func (b *backward) wants(g *api.Expired) bool {
	hasStart := b.request.Start != nil && b.request.GetFromLast() == 0
	return hasStart && !b.reported[reportedGap{g.Topic, g.Cause}]
}

// drop frees the page.
func (b *backward) drop() {
	b.call.Release(b.charged + b.names)
	b.batches, b.gaps, b.events = nil, nil, nil
	b.charged, b.names = 0, 0
}

// sendPage sends the page, which has the seqs (after, b.pos]. Each gap comes before the messages that are older than
// its last missing one.
func (b *backward) sendPage(after uint64) error {
	// To the client, all pages are one read. So a gap counts from the start of that read, not of the page.
	for _, g := range b.gaps {
		g.After, g.Last = b.after, min(g.Last, b.pos)
		g.At = g.Last
	}
	slices.Reverse(b.events)
	slices.SortStableFunc(b.gaps, func(x, y *api.Expired) int { return cmp.Compare(y.Last, x.Last) })

	for _, batch := range slices.Backward(b.batches) {
		if err := b.sendBatch(batch); err != nil {
			return err
		}
	}
	if err := b.sendReports(0); err != nil {
		return err
	}

	b.pos = after
	if b.pos == b.after {
		return b.send(&api.ReadResponse{})
	}
	return nil
}

// reversed returns a copy of the batch with the newest message first, and without positions.
func (b *Batch) reversed() Batch {
	records := make([]byte, len(b.records))
	end := len(records)
	for r := range message.Records(b.records) {
		end -= message.Stride(len(r))
		copy(records[end:], r)
	}
	return Batch{Count: b.Count, First: b.Last, Last: b.First, records: records, topics: b.topics, table: b.table}
}

// sendBatch sends the messages of a reversed batch, and the reports that come before each.
func (b *backward) sendBatch(batch Batch) error {
	for rest := batch.records; len(rest) > 0; {
		first := message.Record(rest).Seq()
		if err := b.sendReports(first); err != nil {
			return err
		}

		// One response takes all messages down to the next gap or deletion.
		rest = batch.take(rest, func(seq uint64) bool {
			afterGap := len(b.gaps) == 0 || seq > b.gaps[0].Last
			afterDeletion := len(b.events) == 0 || seq > b.events[0].Seq
			return afterGap && afterDeletion
		})

		b.pos = batch.Last - 1
		if err := b.send(&api.ReadResponse{}, batch); err != nil {
			return err
		}
	}
	return nil
}

// sendReports sends the deletions and the gaps that come before the message with this seq.
func (b *backward) sendReports(seq uint64) error {
	for len(b.events) > 0 && b.events[0].Seq >= seq {
		at := b.events[0].Seq
		if err := b.sendGaps(at); err != nil {
			return err
		}

		var events []*api.Deletion
		for ; len(b.events) > 0 && b.events[0].Seq == at; b.events = b.events[1:] {
			events = append(events, b.events[0])
		}
		b.pos = max(at-1, seq)
		events[len(events)-1].More = at == seq
		if err := b.send(&api.ReadResponse{Deletions: events}); err != nil {
			return err
		}
	}
	return b.sendGaps(seq)
}

// sendGaps sends the gaps that end at or after a seq. It returns an error at a gap that the request doesn't allow.
func (b *backward) sendGaps(seq uint64) error {
	var list []*api.Expired
	var fatal error
	for ; len(b.gaps) > 0 && b.gaps[0].Last >= seq && fatal == nil; b.gaps = b.gaps[1:] {
		switch g := b.gaps[0]; {
		case g.Cause == api.CauseDeleted, g.Cause == api.CauseExpired && !b.request.AllowGaps:
			fatal = &GapError{Gap: verify.ExpiredOf(g)}
		case b.wants(g):
			list = append(list, g)
			if g.Forgotten {
				b.reported[reportedGap{g.Topic, g.Cause}] = true
			}
		}
	}

	for part := range slices.Chunk(list, gapsPerResponse) {
		if err := b.send(&api.ReadResponse{Expired: part}); err != nil {
			return err
		}
	}
	return fatal
}

// send adds the position and the state of the node to a response, and sends it.
func (b *backward) send(r *api.ReadResponse, batches ...Batch) error {
	if err := b.node.Life.Err(); err != nil {
		return err
	}

	r.ScannedSeq = b.pos
	r.Epoch = b.opened.Epoch
	r.TipSeq = b.newest.TipSeq
	r.Stale = b.opened.Stale || b.newest.Stale
	r.Throttled = b.newest.Throttled
	if b.pos == b.after && !b.finished {
		r.Warning = b.metered.searched.Warning()
		b.finished = true
	}

	b.sent = time.Now()
	return b.out(&Response{ReadResponse: r, Batches: batches})
}
