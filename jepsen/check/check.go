// Package check finds anomalies in histories. Each checker is a small function for one kind of anomaly.
//
// Checkers compare the clients' results against the final stream, which was read after all faults had ended. The
// functions Same and Chain check the final stream itself.
package check

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// Finding is one anomaly.
type Finding struct {
	Check string // the anomaly's name
	Text  string
}

func (f Finding) String() string { return f.Check + ": " + f.Text }

// DifferentFile is part of the error that a node logs if it has built a data file differently from the cluster. All
// nodes must build the same content, so that is a finding even though the node repairs the file.
const DifferentFile = "but the cluster has a different file"

// maxFindings limits the findings of one checker.
const maxFindings = 10

type findings struct {
	name string
	list []Finding
}

func (f *findings) add(format string, args ...any) {
	if len(f.list) < maxFindings {
		f.list = append(f.list, Finding{f.name, fmt.Sprintf(format, args...)})
	}
}

// All runs every checker that needs only a history, the final stream and the trim points.
func All(h *history.History, stream []history.Message, deleted ...history.TrimPoint) []Finding {
	return append(Consecutive(stream), Subtree(h, stream, deleted...)...)
}

// Subtree is like All, for a stream that has only the messages of the history's own topics.
func Subtree(h *history.History, stream []history.Message, deleted ...history.TrimPoint) []Finding {
	p, out := Place(h, stream)
	out = append(Chain(stream), out...)
	for _, c := range []func(*Placed) []Finding{
		Lost, Misplaced, Resurrected, Torn, Reordered, Unfenced, Answers, Conditions, RealTime,
	} {
		out = append(out, c(p)...)
	}
	return slices.Concat(out, Reads(h.Reads, stream, deleted...), Fresh(h.Reads), Work(h, stream, deleted...),
		MQTT(h.MQTT, stream, deleted...))
}

// farOff is a threshold in ns. If timestamps go back by more than farOff, that counts as a clock correction. A
// smaller step back is a bug.
const farOff = int64(60e9)

// Consecutive checks that the seqs of the whole stream are 1, 2, 3 and so on.
func Consecutive(stream []history.Message) []Finding {
	f := findings{name: "broken-chain"}
	for i, m := range stream {
		if want := uint64(i) + 1; m.Seq != want {
			f.add("position %d has %v", want, m)
		}
	}
	return f.list
}

// Chain checks that each Prev is the seq of the topic's previous message, and that timestamps make no small steps back.
// A large step back (over a minute) means that a wrong clock was corrected. The chain of a topic starts again after
// the topic was forgotten.
func Chain(stream []history.Message) []Finding {
	f := findings{name: "broken-chain"}
	last := map[string]uint64{}
	forgotten := map[string]uint64{}
	time := int64(0)
	for _, m := range stream {
		if at := forgotten[m.Topic]; at >= last[m.Topic] && at < m.Seq {
			delete(last, m.Topic)
		}
		if m.Prev != last[m.Topic] {
			f.add("%v: the topic's previous message is %d", m, last[m.Topic])
		}
		if m.Time < time && m.Time >= time-farOff {
			f.add("%v: %d ns before its predecessor", m, time-m.Time)
		}
		last[m.Topic], time = m.Seq, m.Time
		if m.Forgotten != 0 {
			forgotten[m.Topic] = m.Forgotten
		}
	}
	return f.list
}

// Same finds the first difference between the streams of two nodes. It skips the copies of retained messages,
// because the cluster may delete some between two reads.
func Same(nameA string, a []history.Message, nameB string, b []history.Message) []Finding {
	a, b = slices.DeleteFunc(slices.Clone(a), history.Message.IsRetainedCopy),
		slices.DeleteFunc(slices.Clone(b), history.Message.IsRetainedCopy)
	f := findings{name: "diverged"}
	if len(a) != len(b) {
		f.add("%s has %d messages, %s has %d", nameA, len(a), nameB, len(b))
	}
	for i := range min(len(a), len(b)) {
		if !equal(a[i], b[i]) {
			f.add("position %d: %s has %v, %s has %v", i+1, nameA, a[i], nameB, b[i])
			break
		}
	}
	return f.list
}

func equal(a, b history.Message) bool {
	return a.Seq == b.Seq && a.Prev == b.Prev && a.Time == b.Time && a.Topic == b.Topic && bytes.Equal(a.Body, b.Body)
}

// reader is the state that carries over from one session of a reader to the next.
type reader struct {
	to      uint64                       // the position at which the previous session ended
	missed  map[string][]history.Message // by topic: neither delivered nor reported as deleted
	last    map[string]uint64            // by topic: the seq of the last delivered message
	warned  []history.Expired            // notices about forgotten topics
	history uint64                       // see history.Read
	// the reader started at a timestamp, so expiry notices may cover messages before its start
	timed bool
}

// Reads checks that each reader received exactly the messages that match its filters, and that each session resumed
// where the previous one ended. A deleted message may be missing, but the reader must be notified exactly once. This
// must happen by the time the reader gets a later message of that topic, or reaches the end of the stream. If the topic
// was forgotten, a notice for a whole subtree is enough. Messages up to history.Read.History need no notice.
func Reads(reads []history.Read, stream []history.Message, deleted ...history.TrimPoint) []Finding {
	f := findings{name: "wrong-read"}
	readers, end := map[int]*reader{}, uint64(0)
	if len(stream) > 0 {
		end = stream[len(stream)-1].Seq
	}
	for _, r := range reads {
		s := readers[r.Reader]
		switch {
		case s == nil:
			s = &reader{
				missed: map[string][]history.Message{}, last: map[string]uint64{}, timed: r.FromTime != 0, history: r.History,
			}
			readers[r.Reader] = s
			if n := r.After; s.timed && n > 0 && n <= uint64(len(stream)) && stream[n-1].Seq == n &&
				stream[n-1].Time >= r.FromTime && !Deleted(deleted, stream[n-1]) {
				f.add("reader %d on %s from time %d starts after %v", r.Reader, r.Node, r.FromTime, stream[n-1])
			}
		case s.to != r.After:
			f.add("reader %d on %s starts after %d, but stopped at %d", r.Reader, r.Node, r.After, s.to)
		}
		if s.to = r.To; r.To > end {
			f.add("reader %d on %s read to %d, the stream ends at %d", r.Reader, r.Node, r.To, end)
		}
		if r.Last > 0 {
			newest(&f, r, stream, deleted)
		}
		s.session(&f, r, append(values(r, stream, deleted), model.Select(stream, r.Filters, max(r.After, r.Latest), r.To)...))
		for _, topic := range slices.Sorted(maps.Keys(s.missed)) {
			for _, m := range s.missed[topic] {
				cleared := m.IsRetainedCopy() && m.Forgotten != 0 // readers of ** aren't told about Chorale's own topics
				unwanted := (m.Seq <= s.history || cleared) && Deleted(deleted, m)
				if !unwanted && !s.wasWarned(m) && (r.Ended || m.Seq < s.last[topic] || !Deleted(deleted, m)) {
					f.add("reader %d on %s didn't receive %v, and wasn't told that it is deleted", r.Reader, r.Node, m)
					delete(s.missed, topic)
					break
				}
			}
		}
	}
	return f.list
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

// values returns what a session must deliver up to r.Latest: the last message of each topic. If that message is
// deleted, it may be missing without a notice.
func values(r history.Read, stream []history.Message, deleted []history.TrimPoint) []history.Message {
	all := model.Select(stream, r.Filters, r.After, r.Latest)
	last := map[string]uint64{}
	for _, m := range all {
		last[m.Topic] = m.Seq
	}
	return slices.DeleteFunc(all, func(m history.Message) bool {
		return m.Seq != last[m.Topic] || m.Seq > r.To ||
			Deleted(deleted, m) && !slices.ContainsFunc(r.Messages, func(got history.Message) bool { return got.Seq == m.Seq })
	})
}

// newest checks the start of a session that asked for the newest messages. r.Last is how many it asked for. Deleted
// messages may or may not count toward that number.
func newest(f *findings, r history.Read, stream []history.Message, deleted []history.TrimPoint) {
	kept := func(after, to uint64) uint64 {
		return uint64(len(slices.DeleteFunc(model.Select(stream, r.Filters, after, to), func(m history.Message) bool {
			return Deleted(deleted, m)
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
		case len(got) > 0 && equal(seen, got[0]) && m.Time >= early:
			s.last[m.Topic], got, early = m.Seq, got[1:], math.MinInt64
		case m.Time >= early:
			s.missed[m.Topic] = append(s.missed[m.Topic], m)
		}
	}
	if len(got) > 0 {
		f.add("reader %d on %s %q (%d, %d]: delivered %v, which is wrong or not what it asked for",
			r.Reader, r.Node, r.Filters, r.After, r.To, got[0])
	}
	for _, e := range r.Expired {
		if e.Forgotten {
			s.warned = append(s.warned, e)
			continue
		}
		left := slices.DeleteFunc(slices.Clone(s.missed[e.Topic]), func(m history.Message) bool {
			return m.Seq > e.After && m.Seq <= e.Last
		})
		if len(left) == len(s.missed[e.Topic]) && !s.timed {
			f.add("reader %d on %s %q (%d, %d]: was told that the range %+v expired, but missed no message in it",
				r.Reader, r.Node, r.Filters, r.After, r.To, e)
		}
		s.missed[e.Topic] = left
	}
}

// wasWarned reports whether m belongs to a forgotten topic, and a notice has said that m may be missing.
func (s *reader) wasWarned(m history.Message) bool {
	return m.Forgotten != 0 && slices.ContainsFunc(s.warned, func(e history.Expired) bool {
		return e.After < m.Seq && m.Seq <= e.Last && model.Match([]string{e.Topic}, m.Topic)
	})
}

// Deleted reports whether any of the trim points allows m to be deleted.
func Deleted(points []history.TrimPoint, m history.Message) bool {
	return slices.ContainsFunc(points, func(p history.TrimPoint) bool {
		return m.Seq < p.Seq && model.Match([]string{p.Filter}, m.Topic)
	})
}
