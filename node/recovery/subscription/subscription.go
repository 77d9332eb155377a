package subscription

import (
	"context"
	"io"
	"slices"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// Subscription reads the messages of one subscriber. It adds to a cursor an end, and reports of what was deleted.
// Package delivery calls Wait and Next in a loop. After each Next, it collects the reports from TrimPoints, Bounds,
// Deleted, Forgotten and Deletions. Only one goroutine may use it.
//
// The first four explain messages that retention has removed. Deletions has the events of deletions on request.
// Normally, the next message of a topic reveals an expired one, by its prev. So Next can move the end until it includes
// that message.
type Subscription struct {
	// The subscription reads the seqs (After, Until]. Until is 0 if the request has no end. The method Next can
	// increase Until, unless it comes from Request.End.
	After, Until uint64
	// Oldest is the seq before which all matching messages were deleted when the subscription began.
	Oldest uint64
	// Latest is the seq up to which only the last message of each topic is delivered, or 0.
	Latest uint64
	// Filters is in canonical form.
	Filters []string
	// Live is the seq at which it has caught up, or 0 if the request didn't ask. Next can increase it, like Until.
	Live uint64
	// Since is the seq of Request.Since, or 0.
	Since uint64
	// Stale is true if the subscription needed to know where the stream ends, and the leader didn't confirm that
	// position.
	Stale bool
	// AllTrimPoints are at least as high as those that any node has used before. Only set if the request asks for them.
	AllTrimPoints []retention.TrimPoint

	stream   *Stream
	bounded  bool // the subscription ends at Until
	timedOut bool // the last Wait has seen no matching message
	exact    bool // Until never changes
	filters  *topic.Filters
	source   recovery.Source
	cursor   *recovery.Cursor

	// These cache the search for topics that have lost messages.
	atEnd      *topicSnapshot // the topics at seq Until, or nil; see noteDeleted
	emptied    ownEmptied
	straddling straddling

	// The next call of Bounds returns these two fields.
	bounds        []retention.TrimPoint
	boundsVersion uint64
	// The next call of Deleted returns these two fields.
	deleted     []Deleted
	deletedAsOf uint64
	forgotten   []Forgotten // what the method Forgotten returns next
	events      []Deletion  // what Deletions returns next
	tombstones  tombstones
	diff        bool // the request has Since

	// position is behind the cursor if a read has passed too many deletions. The records in between wait in ahead.
	position    uint64
	ahead       []byte
	aheadBlocks *message.Blocks // of the stubs in ahead
}

// Wait blocks until Next has something to return. It lets a subscriber wait without holding a buffer. Messages that
// don't match may not wake it. If such messages have arrived by the time ctx ends, Wait returns nil, so that Next can
// skip them. If none have arrived, it returns ctx.Err().
func (s *Subscription) Wait(ctx context.Context) error {
	s.timedOut = false
	if s.ended() || s.position < s.scanned() {
		return nil
	}
	if err := s.cursor.AwaitReady(ctx); err != nil {
		return err
	}
	if !s.bounded {
		s.cursor.Watch()
	}

	// Only a live subscription without an end may sleep until a message matches. The others must notice when the stream
	// reaches Until or Live, with whatever topic.
	if !s.bounded && s.cursor.Position() >= s.Live {
		if s.cursor.Wait(ctx) == nil {
			return nil
		}
		s.timedOut = true
	}
	return s.source.Tip.Wait(ctx, s.cursor.Position())
}

// Idle reports whether Next will have no messages, as of the last Wait. It then only moves the position, or ends.
func (s *Subscription) Idle() bool { return s.timedOut || s.ended() }

func (s *Subscription) ended() bool { return s.bounded && s.position >= s.Until }

// onlyValues reports whether the subscription delivers the state at its end, and nothing else.
func (s *Subscription) onlyValues() bool { return s.exact && s.Latest == s.Until }

// Next appends padded records to dst, like recovery.Cursor.Next. It returns io.EOF once it has reached s.Until. It can
// also fail with the error of ctx, segments.ErrNotHere or segments.ErrCorrupt.
func (s *Subscription) Next(ctx context.Context, dst []byte, limit int) (_ []byte, p message.Progress, err error) {
	if s.ended() {
		return dst, message.Progress{Scanned: s.Position()}, io.EOF
	}

	start := len(dst)
	behind := s.position < s.scanned()
	if behind {
		dst = append(dst, s.ahead...)
		p.Blocks = s.aheadBlocks
		s.ahead, s.aheadBlocks = nil, nil
	} else {
		dst, p, err = s.read(ctx, dst, limit)
	}

	// The position can stop short of what was read: at the end, or if there are too many deletions for one response.
	s.position = s.noteEvents(s.position, s.scanned())
	if behind || s.position < p.Scanned {
		all := dst
		dst, p.Count = cutAfter(all, start, s.position)
		if !s.ended() && len(all) > len(dst) {
			s.ahead = append(s.ahead, all[len(dst):]...)
			s.aheadBlocks = p.Blocks
		}
	}

	p.Scanned = s.position
	return dst, p, err
}

// read advances the cursor, and notes what is missing from its records.
func (s *Subscription) read(ctx context.Context, dst []byte, limit int) ([]byte, message.Progress, error) {
	before := s.cursor.Position()
	done := max(s.cursor.Done(), s.Latest)
	s.cursor.EndAt(s.Until)
	dst, p, err := s.cursor.Next(ctx, dst, limit)

	if s.onlyValues() {
		s.noteLostValues()
	} else {
		s.noteDeleted(before, done, p.Scanned)
		s.noteNeeded(done, done, p.Scanned)
	}
	return dst, p, s.stream.reportMissing(err)
}

// cutAfter removes the records with seq > until from dst[start:], and counts the records that remain there.
func cutAfter(dst []byte, start int, until uint64) ([]byte, int) {
	end := start
	count := 0
	for r := range message.Records(dst[start:]) {
		if r.Seq() > until {
			break
		}
		end += message.Stride(len(r))
		count++
	}
	return dst[:end], count
}

// Explain runs the callback for each part of the stream that the subscription would read, up to s.Until.
func (s *Subscription) Explain(take func(recovery.Part) error) error {
	return s.source.Explain(s.filters, min(max(s.After, s.Oldest-1), s.Until), s.Until, func(p recovery.Part) error {
		if s.stream.state.Jumps().Count(p.First-1, p.Last) == 0 {
			return nil
		}
		return take(p)
	})
}

// TrimPoints returns the trim points that are new since its last call. They explain why Next skipped messages.
func (s *Subscription) TrimPoints() []retention.TrimPoint {
	points := s.cursor.NewTrimPoints()
	if !s.exact || s.filters.All() {
		return points
	}
	// With an exact end, the client could take a trim point for a gap. So leave out those that can't affect the read.
	return slices.DeleteFunc(slices.Clone(points), s.explainsNothing)
}

// Position returns the last seq that the subscription has scanned. A new subscription can resume after that seq.
func (s *Subscription) Position() uint64 { return s.position }

// scanned returns how far the cursor has read what the subscription asks for.
func (s *Subscription) scanned() uint64 {
	if s.bounded {
		return min(s.cursor.Position(), s.Until)
	}
	return s.cursor.Position()
}

// Epoch returns the ID of the epoch that a subscriber must name to resume at a position. See raftfsm.Epoch.
func (s *Subscription) Epoch(position uint64) uint64 {
	return s.stream.state.Epochs().Of(max(position, s.Latest))
}

// FindingValues reports whether Next may read much without moving Position; see recovery.Cursor.FindingValues.
func (s *Subscription) FindingValues() bool { return s.cursor.FindingValues() }

// Loaded returns the seq up to which the messages are decoded already; see recovery.Cursor.Loaded.
func (s *Subscription) Loaded() uint64 { return s.cursor.Loaded() }

// InHistory reports whether the next message that may match is older than the tip.
func (s *Subscription) InHistory() bool { return s.cursor.Done()+1 < s.source.Tip.First() }

// Head returns the newest seq that Next can reach now.
func (s *Subscription) Head() uint64 { return s.source.Tip.Head() }

// Bytes returns the memory that the subscription keeps between two reads; see recovery.Cursor.Bytes.
func (s *Subscription) Bytes() int64 {
	return s.cursor.Bytes() + int64(cap(s.ahead)) + s.aheadBlocks.Bytes()
}

// BytesExamined returns how much the subscription has read so far; see recovery.Cursor.BytesExamined.
func (s *Subscription) BytesExamined() int64 {
	return s.cursor.BytesExamined() + s.tombstones.audience.Steps
}

// Close releases the subscription's files.
func (s *Subscription) Close() { s.cursor.Close() }
