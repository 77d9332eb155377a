// Package model is a minimal reference implementation of the stream: a slice of messages, a filter function and a step
// function. It shares no code with Chorale, so a mistake goes unnoticed only if both implementations make it.
package model

import (
	"reflect"
	"slices"
	"sort"
	"strings"

	"chorale/jepsen/history"

	"github.com/cespare/xxhash/v2"
)

// Match reports whether any filter matches the topic. "*" matches one level. "a/**" matches "a" and
// all topics below "a". A leading wildcard matches no name that begins with "_".
func Match(filters []string, topic string) bool {
	return slices.ContainsFunc(filters, func(f string) bool { return match(f, topic) })
}

func match(filter, topic string) bool {
	return !(strings.HasPrefix(filter, "*") && strings.HasPrefix(topic, "_")) && matchLevels(filter, topic)
}

func matchLevels(filter, topic string) bool {
	want, filterRest, filterGoesOn := strings.Cut(filter, "/")
	level, topicRest, topicGoesOn := strings.Cut(topic, "/")
	switch {
	case filter == "**":
		return true
	case want != "*" && want != level:
		return false
	case filterGoesOn && topicGoesOn:
		return matchLevels(filterRest, topicRest)
	}
	return filterGoesOn == topicGoesOn || filterRest == "**"
}

// Intersect returns the filter for the topics that match both, or "" if there are none.
func Intersect(a, b string) string {
	if strings.HasPrefix(a, "_") != strings.HasPrefix(b, "_") {
		return ""
	}

	var both []string
	for x, y := strings.Split(a, "/"), strings.Split(b, "/"); len(x)+len(y) > 0; x, y = x[1:], y[1:] {
		switch {
		case len(x) > 0 && x[0] == "**":
			return strings.Join(append(both, y...), "/")
		case len(y) > 0 && y[0] == "**":
			return strings.Join(append(both, x...), "/")
		case len(x) == 0 || len(y) == 0 || (x[0] != y[0] && x[0] != "*" && y[0] != "*"):
			return ""
		case x[0] == "*":
			both = append(both, y[0])
		default:
			both = append(both, x[0])
		}
	}
	return strings.Join(both, "/")
}

// Intersections returns the distinct intersections of two lists of filters.
func Intersections(as, bs []string) (out []string) {
	for _, a := range as {
		for _, b := range bs {
			if both := Intersect(a, b); both != "" && !slices.Contains(out, both) {
				out = append(out, both)
			}
		}
	}
	return out
}

// Covered reports whether one of the filters matches all topics that the last argument matches.
func Covered(filters []string, part string) bool {
	return slices.ContainsFunc(filters, func(f string) bool { return Intersect(f, part) == part })
}

// count returns how many messages have a seq up to the given one.
func count(stream []history.Message, seq uint64) int {
	return sort.Search(len(stream), func(i int) bool { return stream[i].Seq > seq })
}

// Between returns the part of the stream in (after, to]. It is no copy.
func Between(stream []history.Message, after, to uint64) []history.Message {
	return stream[count(stream, min(after, to)):count(stream, to)]
}

// At returns the message with a seq, or nil.
func At(stream []history.Message, seq uint64) *history.Message {
	if one := Between(stream, seq-1, seq); len(one) > 0 {
		return &one[0]
	}
	return nil
}

// Select returns the messages in (after, to] that a subscription must deliver.
func Select(stream []history.Message, filters []string, after, to uint64) []history.Message {
	var out []history.Message
	wanted := map[string]bool{}
	for _, m := range Between(stream, after, to) {
		match, asked := wanted[m.Topic]
		if !asked {
			match = Match(filters, m.Topic)
			wanted[m.Topic] = match
		}
		if match {
			out = append(out, m)
		}
	}
	return out
}

// Key returns the first levels of a topic.
func Key(topic string, levels int) string {
	all := strings.Split(topic, "/")
	return strings.Join(all[:min(levels, len(all))], "/")
}

// Slot returns the slot of a key, in a group with that many slots.
func Slot(key string, slots int) int {
	return int(xxhash.Sum64String(key) % uint64(slots))
}

// Outcome is the result of publishing an atomic batch.
type Outcome struct {
	Result history.Result
	Seq    uint64
	Index  uint32
}

// Clock is the clock reading that a leader writes to the log: the time and the cluster's uptime, both in ns. Confirmed
// is true if a majority of the nodes' clocks agree on the time.
type Clock struct {
	Time, Uptime int64
	Confirmed    bool
}

// State is a stream with its producers. The zero value is empty.
type State struct {
	Stream []history.Message
	// End is the last seq that is used.
	End uint64
	// Window, if not 0, is how many of a producer's last outcomes are remembered.
	Window uint64
	// Reserve, if not nil, is called for each atomic batch whose conditions are true. It returns false if a quota refuses
	// the atomic batch.
	Reserve func(history.AtomicBatch) bool

	clock     Clock
	confirmed int64   // the newest time that a majority agreed on
	stored    []int64 // the cluster's uptime when each message was stored

	last      map[string]uint64 // 0 for a topic that is deleted, but not yet forgotten
	began     map[string]uint64 // the first seq of each topic, or the seq after its deletion
	ids       []string          // the topic of each ID, or ""
	traceless map[uint64]bool   // by seq: conditions on filters ignore the message
	erasures  []uint64          // their seqs

	producers map[int]*producer
	registers map[string]uint64 // the version of each register that exists
	version   uint64            // counts the atomic batches that have written registers
}

type producer struct {
	instance      uint64
	atomicBatches []history.AtomicBatch // by number, from 1
	outcomes      []Outcome
}

// Topics returns the number of topics.
func (s *State) Topics() int { return len(s.last) }

// create gives a topic the lowest free ID.
func (s *State) create(topic string) {
	s.began[topic] = s.End + 1
	if id := slices.Index(s.ids, ""); id >= 0 {
		s.ids[id] = topic
	} else {
		s.ids = append(s.ids, topic)
	}
}

// Advance sets the cluster's uptime, which never decreases.
func (s *State) Advance(now int64) { s.clock.Uptime = max(s.clock.Uptime, now) }

// Age returns the age of a message in ns of uptime.
func (s *State) Age(seq uint64) int64 { return s.clock.Uptime - s.stored[count(s.Stream, seq)-1] }

// tick updates the stream's time from a leader's clock. The time goes back only if the clock is more than a
// minute behind. Exception: if that clock is also behind s.confirmed and no majority confirms it, tick ignores it
// and adds the elapsed uptime. The time is never up to a minute before that of the newest message.
func (s *State) tick(now Clock) {
	before := s.clock
	s.Advance(now.Uptime)

	switch late := now.Time < before.Time-60e9; {
	case late && !now.Confirmed && now.Time < s.confirmed:
		s.clock.Time += s.clock.Uptime - before.Uptime
	case late || now.Time > before.Time:
		s.clock.Time = now.Time
	}
	if n := len(s.Stream); n > 0 && s.clock.Time >= s.Stream[n-1].Time-60e9 {
		s.clock.Time = max(s.clock.Time, s.Stream[n-1].Time)
	}

	if now.Confirmed {
		s.confirmed = s.clock.Time
	}
}

// CloseTime applies a publish entry without batches.
func (s *State) CloseTime(now Clock) { s.tick(now) }

// Open lets an instance take over a producer, unless a higher instance has done so.
func (s *State) Open(client int, instance uint64) {
	p := s.producer(client)
	p.instance = max(p.instance, instance)
}

func (s *State) producer(client int) *producer {
	if s.producers == nil {
		s.producers = map[int]*producer{}
	}
	if s.producers[client] == nil {
		s.producers[client] = &producer{}
	}
	return s.producers[client]
}

func (s *State) init() {
	if s.last == nil {
		s.last, s.began, s.registers = map[string]uint64{}, map[string]uint64{}, map[string]uint64{}
		s.traceless = map[uint64]bool{}
	}
}

// Step applies a batch of one atomic batch, from a producer that was never opened.
func (s *State) Step(now Clock, ab history.AtomicBatch) Outcome {
	return s.Batch(now, 0, []history.AtomicBatch{ab})[0]
}

// Batch applies the atomic batches in a batch, which have one client and consecutive numbers. Producers are never
// forgotten.
func (s *State) Batch(now Clock, instance uint64, atomicBatches []history.AtomicBatch) (out []Outcome) {
	s.init()
	p := s.producer(atomicBatches[0].Client)
	oldest := uint64(1) // the first number that is remembered
	if used := uint64(len(p.atomicBatches)); s.Window > 0 && used > s.Window {
		oldest = used - s.Window + 1
	}

	refusal := p.refusal(instance, atomicBatches, oldest)
	for _, ab := range atomicBatches {
		s.tick(now)
		o := refusal
		if o.Result == "" {
			o = s.decide(p, ab, oldest)
		}
		out = append(out, o)
	}
	return out
}

// refusal returns why a whole batch is refused, or the zero value.
func (p *producer) refusal(instance uint64, atomicBatches []history.AtomicBatch, oldest uint64) Outcome {
	next := uint64(len(p.atomicBatches)) + 1
	switch number := atomicBatches[0].Number; {
	case number == 0:
		return Outcome{}
	case next == 1 && p.instance == 0 && (number != 1 || instance != 0):
		return Outcome{Result: history.ProducerUnknown}
	case instance != p.instance:
		return Outcome{Result: history.Fenced}
	case number > next:
		return Outcome{Result: history.Gap, Seq: next}
	}

	for i, ab := range atomicBatches {
		if ab.Number >= oldest && ab.Number < next && !reflect.DeepEqual(ab.Messages, p.atomicBatches[ab.Number-1].Messages) {
			return Outcome{Result: history.Reused, Seq: next, Index: uint32(i)}
		}
	}
	return Outcome{}
}

// decide stores an atomic batch, unless its number is used.
func (s *State) decide(p *producer, ab history.AtomicBatch, oldest uint64) Outcome {
	switch {
	case slices.ContainsFunc(ab.Messages, isRegister):
		return s.write(ab)
	case ab.Number == 0:
		return s.store(ab)
	case ab.Number < oldest:
		return Outcome{Result: history.Forgotten}
	case ab.Number <= uint64(len(p.atomicBatches)):
		first := p.outcomes[ab.Number-1]
		if first.Result == history.Stored {
			first.Result = history.Duplicate
		}
		return first
	}

	o := s.store(ab)
	p.atomicBatches = append(p.atomicBatches, ab)
	p.outcomes = append(p.outcomes, o)
	return o
}

func isRegister(m history.Draft) bool { return strings.HasPrefix(m.Topic, "_registers/") }

// write applies an atomic batch that ends with writes to registers. A write with a header only checks the version, and
// one without a payload deletes the register.
func (s *State) write(ab history.AtomicBatch) Outcome {
	first := slices.IndexFunc(ab.Messages, isRegister)
	writes := ab.Messages[first:]
	for i, w := range writes {
		wrongVersion := w.Expected != nil && *w.Expected != s.registers[w.Topic]
		if wrongVersion || s.overtaken(w, ab.Messages[:first]) {
			return Outcome{Result: history.Refused, Seq: s.version, Index: uint32(first + i)}
		}
	}

	o := Outcome{Result: history.Stored, Seq: s.End + 1}
	if first > 0 {
		ab.Messages = ab.Messages[:first]
		if o = s.store(ab); o.Result != history.Stored {
			return o
		}
	}

	s.version++
	for _, w := range writes {
		switch headerBytes := w.Body[0]; {
		case headerBytes > 0:
		case len(w.Body) == 1:
			delete(s.registers, w.Topic)
		default:
			s.registers[w.Topic] = s.version
		}
	}
	return o
}

// store appends the atomic batch if all its conditions are true. It checks them before it appends the first message.
func (s *State) store(ab history.AtomicBatch) Outcome {
	for i, m := range ab.Messages {
		if m.Expected != nil && *m.Expected != s.lastKept(m.Topic) {
			return Outcome{Result: history.Refused, Seq: s.lastKept(m.Topic), Index: uint32(i)}
		}
		if m.Unchanged.Filter == "" {
			continue
		}
		if o := s.unchanged(m.Unchanged); o.Result != "" {
			o.Index = uint32(i)
			return o
		}
	}

	if s.Reserve != nil && !s.Reserve(ab) {
		return Outcome{Result: history.OverQuota}
	}

	first := s.End + 1
	for _, m := range ab.Messages {
		seq := s.End + 1
		if _, exists := s.last[m.Topic]; !exists {
			s.create(m.Topic)
		}
		s.Stream = append(s.Stream, history.Message{
			Seq: seq, Prev: s.last[m.Topic], Time: s.clock.Time, Topic: m.Topic, Body: m.Body,
		})
		s.stored = append(s.stored, s.clock.Uptime)
		s.last[m.Topic], s.End = seq, seq
	}
	return Outcome{Result: history.Stored, Seq: first}
}
