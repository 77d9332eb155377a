package check

import (
	"bytes"
	"maps"
	"math"
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// This file checks subscriptions. A reader reads in sessions, and each history.Read is one of them. A session's horizon
// is a seq that no node had passed when the session ended. m.By(r.Horizon) ignores later removals of m, because they
// can't explain why the session missed it.

// reader is the state that carries over from one session of a reader to the next.
type reader struct {
	from    uint64                       // the position at which the first session began
	to      uint64                       // the position at which the previous session ended
	missed  map[string][]history.Message // by topic: neither delivered nor reported
	got     map[uint64]bool              // by seq
	last    map[string]uint64            // by topic: the seq of the last delivered message
	warned  []history.Expired            // warnings about forgotten topics
	history uint64                       // up to this seq, the reader wants only what the cluster still has
	// the reader started at a timestamp, so expiry warnings may cover messages before its start
	timed bool
}

// Reads checks that each reader received exactly the messages that match its filters, and that each session resumed
// where the previous one ended.
//
// An expired or replaced message may be missing, but the reader must be notified exactly once. This must happen by the
// time the reader gets a later message of that topic, or reaches the end of the stream. If the topic was forgotten, a
// warning for a whole subtree is enough. Messages up to history.Read.History need no warning. Neither do deleted ones,
// because the reader gets the event.
//
// A gap is a finding unless retention has taken a message from that reader.
func Reads(reads []history.Read, stream []history.Message) []Finding {
	f, alarms, told := findings{name: "wrong-read"}, findings{name: "false-gap"}, findings{name: "wrong-event"}
	readers, end := map[int]*reader{}, uint64(0)
	if len(stream) > 0 {
		end = stream[len(stream)-1].Seq
	}

	for _, r := range reads {
		s := readers[r.Reader]
		switch {
		case s == nil:
			s = &reader{
				from: r.After, missed: map[string][]history.Message{}, got: map[uint64]bool{}, last: map[string]uint64{},
				timed: r.FromTime != 0, history: r.History,
			}
			readers[r.Reader] = s
			if s.timed && startsLate(r, stream) && !skipsOnlyAbsent(r, stream) {
				f.add("reader %d on %s from time %d starts after %v", r.Reader, r.Node, r.FromTime, model.At(stream, r.After))
			}
		case s.to != r.After:
			f.add("reader %d on %s starts after %d, but stopped at %d", r.Reader, r.Node, r.After, s.to)
		}

		s.to = r.To
		if r.To > end {
			f.add("reader %d on %s read to %d, the stream ends at %d", r.Reader, r.Node, r.To, end)
		}

		if r.Last > 0 {
			newest(&f, r, stream)
		}
		s.session(&f, r, append(values(r, stream), model.Select(stream, r.Filters, max(r.After, r.Latest), r.To)...))
		s.unreported(&f, r)
		s.gaps(&alarms, r, stream)
		if r.Listens {
			events(&told, r, stream)
		}
	}
	return slices.Concat(f.list, alarms.list, told.list)
}

// startsLate reports whether a session starts after a message that is at or after its start time.
//
// A node no longer has the timestamp of a removed message, and estimates it from the message's age. If a clock was an
// hour ahead, that estimate is an hour before the timestamp. So a removed message counts only if all clocks were right.
func startsLate(r history.Read, stream []history.Message) bool {
	m := model.At(stream, r.After)
	if m == nil {
		return false
	}

	timeUnknown := r.UnreliableClocks && m.Removed()
	return m.Time >= r.FromTime && !timeUnknown
}

// skipsOnlyAbsent reports whether a new reader may start later than it has asked. It may skip only removed messages of
// topics that it names exactly, because those topics may no longer exist. A reader of runs/** must get a gap instead.
func skipsOnlyAbsent(r history.Read, stream []history.Message) bool {
	missed := func(m history.Message) bool {
		needsGap := m.Time >= r.FromTime && m.By(r.Horizon).Deleted == 0 // a deletion is an event instead
		named := slices.Contains(r.Filters, m.Topic)
		return !m.Removed() || needsGap && !named
	}
	return !slices.ContainsFunc(model.Select(stream, r.Filters, 0, r.After), missed)
}

// Fresh finds sessions that were given an outdated end of the stream. An end is outdated if a later message was
// acknowledged before the session began.
func Fresh(reads []history.Read) []Finding {
	f := findings{name: "stale-read"}
	for _, r := range reads {
		if now := max(r.After, r.Latest); r.FromNow && now < r.Acknowledged {
			f.add("reader %d on %s starts after %d, but %d was acknowledged before the call",
				r.Reader, r.Node, now, r.Acknowledged)
		}
		if r.Ended && r.To < r.Acknowledged {
			f.add("reader %d on %s ends at %d, but %d was acknowledged before the call", r.Reader, r.Node, r.To, r.Acknowledged)
		}
	}
	return f.list
}

// selected reports whether a search selects the message.
func selected(search string, m history.Message) bool {
	return search == "" || bytes.Contains(m.Payload(), []byte(search))
}

// lastOfEach keeps only the last message of each topic.
func lastOfEach(all []history.Message) []history.Message {
	last := map[string]uint64{}
	for _, m := range all {
		last[m.Topic] = m.Seq
	}
	return slices.DeleteFunc(all, func(m history.Message) bool { return m.Seq != last[m.Topic] })
}

// values returns what a session must deliver up to r.Latest: the last message of each topic. If that message is
// removed, it may be missing without a warning.
func values(r history.Read, stream []history.Message) []history.Message {
	return slices.DeleteFunc(lastOfEach(model.Select(stream, r.Filters, r.After, r.Latest)), func(m history.Message) bool {
		return m.Seq > r.To || (m.By(r.Horizon).Removed() && model.At(r.Messages, m.Seq) == nil)
	})
}

// newest checks the start of a session that asked for the newest messages. r.Last is how many it asked for. Removed
// messages may or may not count toward that number.
func newest(f *findings, r history.Read, stream []history.Message) {
	kept := func(after, to uint64) uint64 {
		return uint64(len(slices.DeleteFunc(model.Select(stream, r.Filters, after, to), func(m history.Message) bool {
			return m.By(r.Horizon).Removed()
		})))
	}

	tooFew := r.Ended && uint64(len(model.Select(stream, r.Filters, r.After, r.To))) < r.Last && kept(0, r.After) > 0
	if tooFew || kept(r.After, r.Now) > r.Last {
		f.add("reader %d on %s %q asked for the last %d messages at seq %d, but starts after %d",
			r.Reader, r.Node, r.Filters, r.Last, r.Now, r.After)
	}
}

// session compares what one session delivered with want, the messages that match its filters.
func (s *reader) session(f *findings, r history.Read, want []history.Message) {
	got, early := r.Messages, int64(math.MinInt64)
	if r.FromTime != 0 {
		early = r.FromTime // the session starts at the first message at or after this time
	}

	for _, m := range want {
		seen := m
		if r.RoundedTimes {
			seen.Time = history.RoundTime(m.Time)
		}

		switch {
		case m.Time < early:
		case len(got) > 0 && equal(seen, got[0]) && selected(r.Search, m):
			s.last[m.Topic] = m.Seq
			s.got[m.Seq] = true
			got = got[1:]
			early = math.MinInt64 // the start time only selects the first message
			if m.Deleted != 0 && m.Deleted <= max(r.Latest, r.Shared) {
				f.add("reader %d on %s got %v, although it began after the deletion %d", r.Reader, r.Node, m, m.Deleted)
			}
		case m.By(r.Horizon).Removed():
			s.missed[m.Topic] = append(s.missed[m.Topic], m)
		case selected(r.Search, m):
			f.add("reader %d on %s didn't receive %v, which the cluster still had", r.Reader, r.Node, m)
		}
	}
	if len(got) > 0 {
		f.add("reader %d on %s %q (%d, %d]: delivered %v, which is wrong or not what it asked for",
			r.Reader, r.Node, r.Filters, r.After, r.To, got[0])
	}

	// Each warning settles the missed messages that it covers, so a repeated warning finds none.
	for _, e := range r.Expired {
		if e.Forgotten {
			s.warned = append(s.warned, e)
			continue
		}
		left := slices.DeleteFunc(slices.Clone(s.missed[e.Topic]), func(m history.Message) bool { return covers(e, m) })
		if len(left) == len(s.missed[e.Topic]) && !s.timed {
			f.add("reader %d on %s %q (%d, %d]: was told that the range %+v expired, but missed no message in it",
				r.Reader, r.Node, r.Filters, r.After, r.To, e)
		}
		s.missed[e.Topic] = left
	}
}

// unreported finds missing messages of which the reader should have been told by the end of a session.
func (s *reader) unreported(f *findings, r history.Read) {
	for _, topic := range slices.Sorted(maps.Keys(s.missed)) {
		for _, m := range s.missed[topic] {
			due := (r.Ended || m.Seq < s.last[topic]) && m.Seq > s.history && selected(r.Search, m)
			if due && m.By(r.Horizon).Deleted == 0 && !s.wasWarned(m) {
				f.add("reader %d on %s didn't receive %v, and wasn't told why: %+v", r.Reader, r.Node, m, m.Fate)
				delete(s.missed, topic)
				break
			}
		}
	}
}

// gaps checks that retention has taken a message from the reader in each gap of a session.
func (s *reader) gaps(f *findings, r history.Read, stream []history.Message) {
	check := func(what string, e history.Expired) {
		taken := func(m history.Message) bool { return !s.got[m.Seq] && covers(e, m) && m.By(r.Horizon).Lost() }
		if !slices.ContainsFunc(model.Select(stream, r.Filters, max(s.from, e.After), e.Last), taken) {
			f.add("reader %d on %s %q (%d, %d] %s %+v, although retention took nothing from it",
				r.Reader, r.Node, r.Filters, r.After, r.To, what, e)
		}
	}

	for _, e := range r.Expired {
		if !e.Replaced {
			check("was told of the gap", e)
		}
	}
	if r.Stopped != nil {
		check("stopped at", *r.Stopped)
	}
}

// wasWarned reports whether m belongs to a forgotten topic, and a warning has said that m may be missing.
func (s *reader) wasWarned(m history.Message) bool {
	return m.Forgotten != 0 && slices.ContainsFunc(s.warned, func(e history.Expired) bool { return covers(e, m) })
}

func covers(e history.Expired, m history.Message) bool {
	return e.After < m.Seq && m.Seq <= e.Last && model.Match([]string{e.Topic}, m.Topic)
}
