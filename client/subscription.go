package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// maxTopics is how many topics a subscription, or all slots of a group, may keep while they catch up; see
// api.SubscribeRequest.MaxTopics. So many fit into a table of 64 MiB.
const maxTopics = 1_400_000

// Start says where a subscription begins. The zero value is First.
type Start struct {
	request  *api.SubscribeRequest // only the Start field is set; nil for First and Resume
	resumes  bool
	position Position // set by Resume
}

// First begins with the oldest matching message that isn't deleted. Each subtree with its own retention policy begins
// with its own oldest message. What was deleted before that message is no gap.
func First() Start { return Start{} }

// Tip begins at the end of the stream. It skips all messages that were acknowledged before the call to Subscribe, even
// if the node lags behind. Messages published after Subscribe returns are delivered.
func Tip() Start {
	return Start{request: &api.SubscribeRequest{Start: &api.SubscribeRequest_FromTip{FromTip: true}}}
}

// Last begins with the newest n matching messages, or with all of them if there are fewer. It counts back from the last
// message that was acknowledged before the call to Subscribe. If n is above 1,000,000, Subscribe returns ErrInvalid.
func Last(n uint64) Start {
	return Start{request: &api.SubscribeRequest{Start: &api.SubscribeRequest_FromLast{FromLast: n}}}
}

// AfterSeq begins after a seq; 0 is the beginning of the stream. With 0, and with FromTime, it is no gap if a filter
// names a single topic whose messages have all expired, because that topic doesn't exist.
func AfterSeq(seq uint64) Start {
	return Start{request: &api.SubscribeRequest{Start: &api.SubscribeRequest_AfterSeq{AfterSeq: seq}}}
}

// FromTime begins with the first message whose time is t or later. If there is no such message yet, the subscription
// waits for one. If you stop before it arrives and then use Resume, the new subscription keeps waiting.
// Times are compared in whole microseconds. AtTime says how to continue a read that has ended at a time.
//
// If messages since t have expired, that is a gap. The exact times of expired messages are lost once their space is
// freed. So one from shortly before t can count, too: by about 3% of its age, plus the time that the cluster was down.
func FromTime(t time.Time) Start {
	nanos := t.UnixNano()
	switch { // int64 nanoseconds cover the years 1677 to 2262
	case t.Before(time.Unix(0, math.MinInt64)):
		nanos = math.MinInt64
	case t.After(time.Unix(0, math.MaxInt64)):
		nanos = math.MaxInt64
	}
	start := &api.SubscribeRequest_FromTime{FromTime: timestamppb.New(time.Unix(0, nanos))}
	return Start{request: &api.SubscribeRequest{Start: start}}
}

// Resume begins after a position. If the position is from another cluster, Subscribe returns ErrOtherCluster. If the
// cluster has lost messages before the position, for example because all its disks were restored, Subscribe returns
// ErrOutOfRange. The subscription uses the filters of the position, so SubscribeOptions.Filters must be empty or
// list the same filters. To subscribe to more, set SubscribeOptions.AddFilters.
func Resume(p Position) Start { return Start{resumes: true, position: p} }

// WhereErrors says what a search does with a message that its condition can't judge, because a value has the wrong type
// or the payload isn't JSON. A missing field is no such error. The zero value means FailOnError. Experimental.
type WhereErrors string

// These are all values.
const (
	FailOnError  WhereErrors = "fail"  // end before the message
	SkipOnError  WhereErrors = "skip"  // leave it out
	MatchOnError WhereErrors = "match" // deliver it
)

// SubscribeOptions say what a subscription delivers.
type SubscribeOptions struct {
	// Filters is one or more of a/b, a/b/**, a/*/c, **. There can be 10,000, with 1 MiB in total.
	Filters []string
	From    Start
	// Where, if set, selects the messages for which this condition is true. It is an expression in CEL, which the node
	// evaluates:
	//
	//	json.total > 100 && headers.type == "paid"
	//
	// It can use topic, levels, headers, payload, json, seq, time and publisher; see docs/how-to/reading.md. A message
	// doesn't match if it lacks a field that the condition needs. The subscription still verifies that the node has left
	// out no message untested, and it reports all gaps in the topics of its filters. Resume needs the same text.
	//
	// An invalid condition gives ErrWhere, and so does a start with Last. If the condition takes too much work for a
	// message, the subscription ends before that message with ErrInvalid. Experimental.
	Where string
	// WhereErrors says what to do with a message that Where can't judge. By default, the subscription ends before that
	// message with ErrInvalid. Resume can use another value. Experimental.
	WhereErrors WhereErrors
	// OnWarning is called if Where has failed for every message, as it does with a misspelled field. The call comes from
	// the goroutine that reads, once the subscription has caught up. By default, package slog warns. There is no warning
	// after Resume, a failover or a move to another node. Experimental.
	OnWarning func(text string)
	// AddFilters are more filters, which the position of Resume may lack. They begin at that position, like the others:
	// their earlier messages aren't delivered. You can pass the same filters at every start. With any other Start, they
	// are the same as Filters.
	AddFilters []string
	// Name identifies the subscription in the console and in /v1/subscriptions. It has up to 255 bytes, and needn't be
	// unique. The lag shown there counts a message as handled once the program has called Next or NextBatch again.
	Name string
	// Until ends the subscription at a moment. Without it, the subscription keeps waiting for new messages. If the stream
	// hasn't reached a seq yet, the subscription waits for it.
	//
	// With AtTip, every matching message that the cluster acknowledged before the call is delivered, whichever node
	// answers. Only the leader knows where the stream ends, so Subscribe waits while there is no leader.
	//
	// The subscription reports every gap before it ends, but some gaps show only in newer messages. So if retention has
	// deleted unread messages, AtTip may end at a later seq. AtSeq and AtTime end exactly, and may report a gap that isn't
	// Certain instead.
	//
	// With Latest and AtSeq or AtTime, the subscription delivers the state at that moment: each topic's last message at or
	// before it. Each such message that has expired is a gap, and OnReplaced gets those that were replaced. Both may be
	// repeated after a failover. Deleted topics are left out, even if they were deleted after the moment.
	//
	// Subscribe returns ErrExpired if a time is before the oldest message of the stream. It does the same with First and
	// Last, if all matching messages up to the moment are deleted. A position doesn't include the end.
	//
	// Subscribe returns ErrInvalid if From and Until are swapped, or are the same midnight. A start directly after the end
	// is an empty range, and so is a position beyond it. See "Ranges that are refused" in docs/how-to/reading.md.
	Until Moment
	// AllowStale lets a node that can't reach the leader deliver what it has, so that you can read while the cluster has
	// no majority. The messages are correct and in order, but newer ones may be missing. AtTip, Tip, Latest and Last
	// then refer to the node's newest message. Without Until, the subscription moves to another node within seconds
	// if that node has a leader. See Subscription.Stale.
	AllowStale bool
	// BatchBytes is how many bytes of messages a node sends at a time. A larger message is sent alone. 0 means
	// 256 KiB. The node uses at least 4 KiB and at most 4 MiB. A value below 0 or above 32 MiB gives ErrInvalid.
	// With any value but 0, nodes send no compressed blocks, which makes a large recovery costlier.
	BatchBytes int
	// Compress makes nodes compress all larger batches. Without it, they send only the blocks of their files
	// compressed, and none to a user token. Use it for recoveries of recent messages over links of up to 1 Gbit/s. It
	// costs processor time on both sides, so it slows down a recovery over a fast link.
	Compress bool
	// OnWait is called when the subscription waits for nodes, and when it continues. See Wait.
	OnWait func(Wait)
	// OnExpired is called when retention has deleted messages before they could be delivered: once for each gap in a
	// topic. Next and NextBatch call it before they return the topic's next message, or io.EOF. OnExpired must not
	// call Next or NextBatch. If it panics, the position doesn't change, and the next read reports the same gap
	// again. One read can report several gaps. If you use Resume after a panic, the new subscription reports all gaps of
	// that read again.
	//
	// The cluster forgets a topic about a minute after its last message has expired. From then on, a report of that
	// topic's gap isn't Certain, and may be repeated after Resume, a failover or a move. Once the cluster has
	// forgotten thousands of topics, a report may name a whole subtree instead of a topic. Such a report can be a false
	// alarm: your topics may have had no messages in that range.
	//
	// Without OnExpired, the subscription ends with a *GapError where it would have called OnExpired. Its position stays
	// before the gap. There is one exception: if a topic keeps only its last messages, the subscription continues with the
	// newer messages that have replaced the missing ones. See CauseReplaced.
	OnExpired func(Gap)
	// OnReplaced, if set, is called instead of OnExpired for messages that were replaced. Use it to learn of them without
	// accepting other gaps.
	OnReplaced func(Gap)
	// OnDeleted is called for each deletion that overlaps the filters, when the subscription passes its seq. Next and
	// NextBatch call it in order between the messages, also while they wait. Meanwhile, Subscription.Position is just
	// before the event, and Deletion.Position is just after it. OnDeleted may call Close, but not Next or NextBatch.
	//
	// With or without OnDeleted, the subscription continues. It leaves out the deleted messages that it hasn't read.
	OnDeleted func(Deletion)
	// StopAtDeleted ends the subscription with a *GapError before it would leave out a deleted message, even if OnExpired
	// is set. The cluster knows only the filter and the range of those messages, so that can be a false alarm. With First
	// and Last, the deletions before the call to Subscribe don't count.
	StopAtDeleted bool
	// OnLive is called once, when the subscription has caught up: it has delivered every matching message that the cluster
	// acknowledged before the call to Subscribe, if there are any. The first call of Next or NextBatch after those
	// messages calls OnLive, before it waits or returns a newer message. OnLive must not call Next or NextBatch.
	//
	// As with AtTip, Subscribe waits while there is no leader, and deleted messages can move the point to a later seq.
	OnLive func()

	// Lease.Subscribe sets these.
	slot   *api.Slot
	reader *leaseReader
}

// Subscription delivers exactly the messages that match its filters, in order, each once, whichever nodes
// serve it. It verifies each message (see ViolationError). Any goroutine may call CatchUp, Position, TipSeq, Stale and
// Close at any time. The other methods are not safe for concurrent use.
type Subscription struct {
	fetcher  *fetcher // prefetches frames (responses) in the background, and fails over
	cancel   context.CancelFunc
	verifier *verify.Verifier // checks each message's prev, and so finds gaps and missing messages
	reader   *leaseReader     // nil unless it comes from Lease.Subscribe

	// The program's callbacks. Each may be nil.
	expired  func(Gap)
	replaced func(Gap)
	deleted  func(Deletion)
	onLive   func() // nil once it was called

	tip      atomic.Uint64
	stale    atomic.Bool // the last frame was stale
	staleEnd bool        // the end for Until came from a node without contact with the leader

	hasEnd  bool
	failure atomic.Pointer[error] // has err once the subscription has ended, for CatchUp

	// Only the reading goroutine uses these.
	current *Batch          // the batch that Next reads from
	gaps    []verify.Gap    // not reported to the program yet
	events  []*api.Deletion // not reported yet; empty without OnDeleted
	err     error           // why the subscription ended
	// returned is the seq up to which the program has got messages. The position moves there at the next read.
	returned uint64

	onWarning func(string)

	mu       sync.Mutex
	position verify.Position // covers only handled messages; only the reading goroutine writes it
	received uint64          // the program has got inputs up to this seq, which may be after the position
	barrier  barrier
}

// Subscribe opens a subscription and returns when a node has accepted it. ctx limits only this wait. Use Close to
// end the subscription. The errors are ErrInvalid, ErrOutOfRange, ErrOtherCluster, ErrDenied, *ViolationError,
// ErrExpired, ErrUnavailable if no node was reached within the ConnectTimeout, or the context's error.
func (c *Client) Subscribe(ctx context.Context, o SubscribeOptions) (*Subscription, error) {
	request, filters, err := o.request()
	if err != nil {
		return nil, err
	}
	request.MaxKeepAliveMillis = uint64(c.nodes.patience.maxKeepAlive.Milliseconds())

	f := &fetcher{
		client:  c,
		key:     c.nodes.streamRoute().key,
		request: request,
		resume:  request.StartPosition(),
		frames:  make(chan fetchResult, framesAhead),
		waits:   c.newWaiter(o.OnWait),
		until:   math.MaxUint64,
	}
	whole, cancel := context.WithCancel(c.ctx)
	f.ctx = whole
	opened := false
	defer func() {
		if !opened { // after an error, or a panic in OnWait
			cancel()
		}
	}()

	source, err := f.open(ctx)
	if err != nil {
		return nil, err
	}

	first := &source.first
	f.live = first.Opened.GetLiveSeq()
	f.source.Store(source)
	f.scanned = first.Opened.AfterSeq
	if !o.Until.IsZero() {
		f.until = first.Opened.UntilSeq
	}

	s := &Subscription{
		fetcher: f, cancel: cancel, expired: o.OnExpired, replaced: o.OnReplaced, deleted: o.OnDeleted, onLive: o.OnLive,
		staleEnd: first.Stale && o.Until.dependsOnEnd(), onWarning: o.OnWarning, reader: o.reader,
	}
	s.hasEnd = !o.Until.IsZero()
	s.stale.Store(first.Stale)
	s.verifier, s.position = verify.Open(request, o.From.position.inner, filters, first, f.until)
	f.resume.HistorySeq = s.position.History.End // tells the next node up to which seq deletions are no gap
	f.reports = &reporter{client: c, ctx: whole, handled: s.handledSeq}
	if o.OnExpired == nil {
		s.verifier.StopAtGap()
	}

	if err := c.start(func() { f.run(source) }); err != nil {
		source.close()
		return nil, err
	}
	opened = true
	return s, nil
}

// request checks the options, and returns the request for the first node with its parsed filters.
func (o SubscribeOptions) request() (*api.SubscribeRequest, *topic.Filters, error) {
	position := o.From.position.inner
	list := o.Filters
	if len(list) == 0 {
		list = position.Filters
	}
	if position.Filters != nil {
		own, err := topic.ParseFilters(position.Filters...)
		if err != nil {
			return nil, nil, fmt.Errorf("%w: position: %w", ErrInvalid, err)
		}
		position.Filters = own.Canonical()
	}

	position, list, err := position.AddFilters(list, o.AddFilters)
	if err = cmp.Or(err, api.CheckSubscriptionName(o.Name)); err != nil {
		return nil, nil, invalid{err}
	}
	if err := topic.CheckSubscriptionSize(list); err != nil {
		return nil, nil, invalid{err}
	}
	filters, err := topic.ParseFilters(list...)
	if err != nil {
		return nil, nil, invalid{err}
	}
	if err := position.CheckFilters(filters.Canonical()); err != nil {
		return nil, nil, fmt.Errorf("%w: %w; to add a filter, set AddFilters; "+
			"for other changes, start with AfterSeq(position.Seq())", ErrInvalid, err)
	}

	if !utf8.ValidString(position.Cluster) {
		return nil, nil, fmt.Errorf("%w: position: the cluster %q is not valid UTF-8", ErrInvalid, position.Cluster)
	}
	if o.BatchBytes < 0 || o.BatchBytes > api.MaxMessageBytes {
		return nil, nil, fmt.Errorf("%w: BatchBytes is %d: 0 to %s are allowed",
			ErrInvalid, o.BatchBytes, message.Size(api.MaxMessageBytes))
	}

	request := &api.SubscribeRequest{
		Filters:       filters.Canonical(),
		Start:         o.From.request.GetStart(),
		AllowStale:    o.AllowStale,
		MaxBatchBytes: uint32(o.BatchBytes),
		Compress:      o.Compress,
		AcceptPacked:  o.BatchBytes == 0,
		ReportLive:    o.OnLive != nil,
		Slot:          o.slot,
		MaxTopics:     maxTopics / max(o.slot.GetCount(), 1),
		Name:          o.Name,
		ReportHandled: true,
		Where:         o.Where,
		WhereErrors:   string(o.WhereErrors),
		Until:         o.Until.at,
		StopAtDeleted: o.StopAtDeleted,
	}
	if o.Until.isTip() { // the node may move this end, to keep the gaps exact
		request.Until, request.UntilTip = nil, true
	}

	if !utf8.ValidString(o.Where) {
		return nil, nil, fmt.Errorf("%w: the condition %.80q is not valid UTF-8", ErrWhere, o.Where)
	}
	if err := position.CheckWhere(request); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrWhere, err)
	}
	if o.From.resumes {
		position.Resume(request)
	}
	return request, filters, nil
}

// Next returns the next message. If ctx ends first, Next returns the context's error, and you may call it again. If
// Until is set, Next returns io.EOF after the last message. Any other error ends the subscription:
// *ViolationError, ErrOutOfRange, ErrExpired, ErrOtherCluster, ErrInvalid, ErrDenied, ErrClosed.
//
// Each call says that you have handled all earlier messages, and so moves Position past them.
func (s *Subscription) Next(ctx context.Context) (Delivery, error) {
	b, err := s.batch(ctx)
	if err != nil {
		return Delivery{}, err
	}
	b.keep()
	r, rest, err := message.Split(b.records)
	if err != nil {
		panic(fmt.Sprintf("client: a verified batch can't be read, with %d messages left: %v", b.count, err))
	}

	s.deliver(r.Seq())
	b.records, b.count = rest, b.count-1
	return delivery(r, b.topics.Name(r.Topic()), b.position), nil
}

// buffered reports whether Next can return a message without waiting.
func (s *Subscription) buffered() bool { return s.current != nil && s.current.count > 0 }

// afterBuffered returns the position after the last buffered message, which Next must have returned. Unlike that
// message's own position, it passes the seqs that the node has scanned without a match, up to the next callback.
func (s *Subscription) afterBuffered() Position {
	seq := s.beforeEvent(s.current.scanned)
	if len(s.gaps) > 0 {
		seq = min(seq, s.gaps[0].At-1)
	}
	return afterMessages(s.current.position, seq)
}

// Messages ranges over the messages as Next returns them. The loop ends at io.EOF without yielding it. Any other
// error is yielded, and then the loop ends.
func (s *Subscription) Messages(ctx context.Context) iter.Seq2[Delivery, error] {
	return func(yield func(Delivery, error) bool) {
		for {
			d, err := s.Next(ctx)
			if err == io.EOF || !yield(d, err) || err != nil {
				return
			}
		}
	}
}

// NextBatch returns the messages of one response, without copying them. They count as handled when you
// read again. See Next for waiting and errors.
func (s *Subscription) NextBatch(ctx context.Context) (*Batch, error) {
	b, err := s.batch(ctx)
	if err != nil {
		return nil, err
	}

	// Cut the batch where a callback is due, so that the program sees messages and callbacks in order.
	end := s.beforeEvent(b.scanned)
	if s.onLive != nil { // it comes before the newer messages
		end = min(end, s.verifier.Live())
	}
	if end < b.scanned {
		old := b.upTo(end)
		s.deliver(end)
		b.records, b.count = b.records[len(old.records):], b.count-old.count
		return old, nil
	}

	s.deliver(b.scanned)
	s.current = nil
	return b, nil
}

// beforeEvent returns the highest position up to seq that passes no unreported deletion.
func (s *Subscription) beforeEvent(seq uint64) uint64 {
	if len(s.events) > 0 {
		return min(seq, s.events[0].Seq-1)
	}
	return seq
}

// eventIsNext reports whether a deletion comes before the next message, and before OnLive.
func (s *Subscription) eventIsNext() bool {
	if len(s.events) == 0 {
		return false
	}
	seq, b := s.events[0].Seq, s.current
	beforeMessage := b == nil || b.count == 0 || seq <= b.firstSeq()
	return beforeMessage && (s.onLive == nil || seq <= s.verifier.Live())
}

// reportEvent calls OnDeleted, and then moves the position past the event.
func (s *Subscription) reportEvent() {
	d := newDeletion(s.events[0])
	after := verify.AfterFirst(s.events)
	d.slot, d.watermarks = s.verifier.Share()
	if b := s.current; b != nil && b.firstSeq() == d.Seq { // the subscription also reads the record of the deletion
		after = d.Seq - 1
	}

	s.pass(d.Seq - 1)
	d.position = &Position{inner: s.position.At(after), takesOutputs: after >= d.Seq, reader: s.reader}
	s.markReceived(d.Seq)
	s.deleted(d)
	s.events = s.events[1:]
	s.pass(after)
}

// reportGaps reports the gaps up to seq. A gap counts as reported when OnExpired has returned.
func (s *Subscription) reportGaps(seq uint64) {
	for len(s.gaps) > 0 && s.gaps[0].At <= seq {
		switch e := newGap(s.gaps[0].Expired); {
		case e.Cause == CauseReplaced && s.replaced != nil:
			s.replaced(e)
		case s.expired != nil: // without it, the verifier stops at all gaps that aren't replacements
			s.expired(e)
		}
		s.gaps = s.gaps[1:]
	}
}

// pass moves the position to seq. There must be no unhandled message up to there.
func (s *Subscription) pass(seq uint64) {
	s.reportGaps(seq)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.position.Seq = seq
	s.barrier.advance(seq)
}

// deliver prepares to return the messages up to seq. The position stays before them, because a timer may save it while
// the program is still handling them. If it had moved, a crash at that moment would lose those messages.
func (s *Subscription) deliver(seq uint64) {
	s.reportGaps(seq)
	s.returned = seq
	s.markReceived(seq)
}

// markReceived notes that the program gets messages or a deletion up to seq.
func (s *Subscription) markReceived(seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received = max(s.received, seq)
}

// markHandled moves the position past the messages that were returned, because the program has asked for more.
func (s *Subscription) markHandled() {
	if s.returned <= s.position.Seq {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.position.Seq = s.returned
	s.position.NotBefore = 0 // FromTime has nothing more to skip
	s.barrier.advance(s.returned)
}

func (s *Subscription) handledSeq() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.position.Seq
}

var errSubscriptionClosed = fmt.Errorf("%w: the subscription", ErrClosed)

// batch waits for a verified batch that has messages, and stores it in s.current.
// On the way, it calls the callbacks that are due before the next message.
func (s *Subscription) batch(ctx context.Context) (*Batch, error) {
	s.markHandled()

	for s.err == nil {
		if s.fetcher.ctx.Err() != nil {
			s.err = errSubscriptionClosed
			break
		}

		if s.eventIsNext() {
			s.reportEvent()
			continue
		}

		if b := s.current; b != nil && b.count > 0 {
			if s.onLive == nil || b.firstSeq() <= s.verifier.Live() {
				return b, nil
			}
			s.pass(s.verifier.Live())
			s.goLive()
			continue
		}

		// All verified messages are delivered. The subscription may have caught up or ended, without another frame.
		s.pass(s.beforeEvent(s.verifier.Scanned()))
		if s.onLive != nil && s.verifier.Scanned() >= s.verifier.Live() {
			s.goLive()
			continue
		}
		if gap, ok := s.verifier.Stopped(); ok {
			s.err = &GapError{Gap: newGap(gap)}
			break
		}
		if s.verifier.Finished() {
			s.err = io.EOF
			break
		}

		select {
		case in, ok := <-s.fetcher.frames:
			if !ok {
				in.err = errSubscriptionClosed
			}
			s.err = in.err
			if s.err == nil {
				s.current = s.verify(in)
			}
		case <-ctx.Done():
			return nil, s.fetcher.waits.withLastError(ctx.Err())
		}
	}

	s.failure.Store(new(s.err))
	s.cancel()
	return nil, s.err
}

// warn passes a node's warning, if there is one, to a callback that can be nil.
func (c *Client) warn(onWarning func(string), text string) {
	switch {
	case text == "":
	case onWarning != nil:
		onWarning(text)
	default:
		c.searchLog.warn(text)
	}
}

// goLive calls OnLive, which may close the subscription.
func (s *Subscription) goLive() {
	onLive := s.onLive
	s.onLive = nil
	onLive()
}

// verify returns a frame as a batch, or nil after a violation.
func (s *Subscription) verify(in fetchResult) *Batch {
	if in.first {
		s.verifier.Switch()
	}
	records, count, bad := s.verifier.Accept(&in.frame)
	if bad != nil {
		in.frame.Release()
		violation := &ViolationError{Node: in.node, Position: s.Position(), Seq: bad.Seq, Reason: bad.Reason}
		if errors.Is(bad.Err, message.ErrCorrupt) {
			violation.Err = ErrCorrupt
		}
		s.err = violation
		return nil
	}

	s.fetcher.client.counters.received.Add(uint64(count))
	s.gaps = append(s.gaps, s.verifier.Gaps()...)
	if s.deleted != nil {
		s.events = s.verifier.Deletions()
	}

	s.mu.Lock()
	s.verifier.Update(&s.position, &in.frame)
	position := Position{inner: s.position, reader: s.reader}
	s.mu.Unlock()

	s.tip.Store(max(s.tip.Load(), in.frame.TipSeq))
	s.stale.Store(in.frame.Stale)
	s.fetcher.client.warn(s.onWarning, in.frame.Warning)

	if count == 0 {
		in.frame.Release()
	}
	return &Batch{
		frame: in.frame, records: records, count: count, topics: s.verifier.Topics(), scanned: s.verifier.Scanned(),
		position: &position,
	}
}

// Position returns where a new subscription continues after the messages that you have handled. A message or a batch
// counts as handled once you call Next or NextBatch again, even if that call times out or fails. So a timer can save
// the position at any moment, and a restart never skips a message. See the example of Resume.
//
// The position also moves past the messages of other topics, so save it while no message arrives, too. Once retention
// has passed a saved position, the cluster may be unable to tell that none of the expired messages matched, and then
// reports a gap.
//
// To save a state together with the message that you have just applied, or to stop after a message, use
// Delivery.Position, Batch.Position or Deletion.Position. With this position, you would get that message again.
// For the same reason, Lease.Commit refuses outputs with this position while it is before a returned message.
func (s *Subscription) Position() Position {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Position{inner: s.position.At(s.position.Seq), takesOutputs: s.position.Seq >= s.received, reader: s.reader}
}

// TipSeq returns the newest seq of the stream that the subscription has heard of; 0 before the first
// response.
func (s *Subscription) TipSeq() uint64 { return s.tip.Load() }

// Distance returns how many messages of all topics were stored with a seq in (after, last]. Unlike last-after, it
// leaves out the seqs that a restore has skipped. Any goroutine may call it.
func (s *Subscription) Distance(after, last uint64) uint64 {
	return s.verifier.Jumps().Count(after, last)
}

// Stale reports whether the subscription may be behind the cluster, because its node has no contact with the leader. A
// node takes about 3 s to notice that. With Until, Stale is also true for the whole subscription if the node chose
// the end without confirmation from the leader. Without AllowStale, Stale is always false.
func (s *Subscription) Stale() bool { return s.staleEnd || s.stale.Load() }

// Close ends the subscription. Next then returns ErrClosed, even if it was already waiting. Messages that were
// returned earlier stay valid. You may call Close again.
func (s *Subscription) Close() { s.cancel() }
