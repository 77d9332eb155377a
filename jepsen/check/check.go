// Package check finds anomalies in histories. Each checker is a small function for one kind of anomaly.
//
// Checkers compare the clients' results against the final stream, which was read after all faults had ended. The
// functions Same and Chain check the final stream itself.
package check

import (
	"bytes"
	"fmt"
	"slices"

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

// All runs every checker that needs only a history and the final stream. That must include the removed
// messages, each with its history.Fate.
func All(h *history.History, stream []history.Message) []Finding {
	return append(Consecutive(stream), Subtree(h, stream)...)
}

// Subtree is like All, for a stream that has only the messages of the history's own topics.
func Subtree(h *history.History, stream []history.Message) []Finding {
	p, out := Place(h, stream)
	out = append(Chain(stream), out...)
	for _, c := range []func(*Placed) []Finding{
		Lost, Misplaced, Resurrected, Torn, Reordered, Unfenced, Answers, Conditions, RealTime,
	} {
		out = append(out, c(p)...)
	}
	return append(out, Readers(h, stream)...)
}

// Readers runs the checkers for subscriptions, reads of the past and consumers. They needn't know who has published the
// messages.
func Readers(h *history.History, stream []history.Message) []Finding {
	return slices.Concat(
		Reads(h.Reads, stream), Fresh(h.Reads), Looks(h.Looks, stream), Boundaries(h, stream), Work(h, stream))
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
		// Message.Forgotten is where the stream ended when the topic was forgotten or deleted, or 0.
		if at := forgotten[m.Topic]; at >= last[m.Topic] && at < m.Seq {
			delete(last, m.Topic)
		}

		if m.Prev != last[m.Topic] {
			f.add("%v: the topic's previous message is %d", m, last[m.Topic])
		}
		if m.Time < time && m.Time >= time-farOff {
			f.add("%v: %d ns before its predecessor", m, time-m.Time)
		}

		last[m.Topic] = m.Seq
		time = m.Time
		if m.Forgotten != 0 {
			forgotten[m.Topic] = m.Forgotten
		}
	}
	return f.list
}

// Same finds the first difference between the streams of two nodes. It skips Chorale's own topics, because the
// cluster may tidy them up between two reads.
func Same(nameA string, a []history.Message, nameB string, b []history.Message) []Finding {
	a = slices.DeleteFunc(slices.Clone(a), history.Message.Reserved)
	b = slices.DeleteFunc(slices.Clone(b), history.Message.Reserved)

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
