// Package machinetest tests the rules of a stateful service, without a cluster and without waiting.
//
//	s := machinetest.New(t, newShop, "shop/orders/*")
//	s.Send("shop/orders/1", `{"type":"created"}`)
//	s.Advance(time.Hour)
//	s.Expect(`shop/orders/1 {"type":"cancelled"}`)
//
// Each event goes to two states. One never stops, and the other is saved and loaded before each event. The test fails
// if their outputs or their snapshots differ. That finds a field that Save leaves out, and most uses of the clock or of
// the order of a map. It also fails if Apply panics, or makes an invalid call.
//
// Experimental: any minor version can change this package.
package machinetest

import (
	"bytes"
	"reflect"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/machine"
	"chorale/internal/topic"
)

// maxRounds limits how often outputs may cause each other.
const maxRounds = 1000

// Service is a service under test. Call its methods from the test's goroutine.
type Service[S machine.State] struct {
	t        testing.TB
	newState func() S
	filters  *topic.Filters
	steady   *machine.Offline[S]
	snapshot []byte // of steady

	now     time.Time
	seq     uint64
	last    map[string]uint64 // by topic
	outputs []client.Message  // since the last call of Outputs
}

// New returns a service with an empty state. newState and the filters are those that you pass to machine.New. Outputs
// that match the filters come back as inputs. The clock begins at midnight UTC on 1 January 2000.
func New[S machine.State](t testing.TB, newState func() S, filters ...string) *Service[S] {
	t.Helper()
	s := &Service[S]{
		t: t, newState: newState, steady: machine.NewOffline(newState()),
		now: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC), last: map[string]uint64{},
	}
	parsed, err := topic.ParseFilters(filters...)
	s.check("the filters", err)
	s.filters, s.snapshot = parsed, s.save(s.steady)
	return s
}

// State returns the state. Don't change it.
func (s *Service[S]) State() S { return s.steady.State() }

// Snapshot returns the bytes that the cluster would store now: the timers, and what Save writes. Search them to check
// that the state has forgotten something.
func (s *Service[S]) Snapshot() []byte { return bytes.Clone(s.snapshot) }

// Now returns the time that the next event gets.
func (s *Service[S]) Now() time.Time { return s.now }

// Send applies an input. Its topic must match the filters.
func (s *Service[S]) Send(name, payload string, headers ...client.Header) {
	s.t.Helper()
	s.check("the input", topic.Validate(name))
	if !s.filters.Match(name) {
		s.t.Fatalf("the service doesn't read %s: its filters are %q", name, s.filters.Canonical())
	}
	s.feed([]client.Message{{Topic: name, Headers: headers, Payload: []byte(payload)}})
}

// Delete does what "chorale delete" does: the state gets an event for each of its filters that overlaps this one.
func (s *Service[S]) Delete(filter string) {
	s.t.Helper()
	s.delete(filter, false)
}

// Erase is like Delete, with Deletion.Erased set.
func (s *Service[S]) Erase(filter string) {
	s.t.Helper()
	s.delete(filter, true)
}

func (s *Service[S]) delete(filter string, erased bool) {
	s.t.Helper()
	s.check("the deletion", topic.CheckFilters(filter))
	var events []client.Deletion
	for _, own := range s.filters.Canonical() {
		both := topic.Intersect(own, filter)
		if both != "" && !slices.ContainsFunc(events, func(d client.Deletion) bool { return d.Filter == both }) {
			events = append(events, client.Deletion{Seq: s.seq + 1, Time: s.now, Filter: both, Erased: erased, Exact: true})
		}
	}
	for name := range s.last {
		if topic.Covers(filter, name) {
			delete(s.last, name)
		}
	}
	s.feed(s.step(client.Delivery{}, events...))
}

// Advance moves the clock forward. Each timer fires when the clock reaches its deadline.
func (s *Service[S]) Advance(d time.Duration) {
	s.t.Helper()
	end := s.now.Add(max(d, 0))
	for {
		next, ok := s.steady.NextTimer()
		if !ok || next.After(end) {
			break
		}
		s.now = next
		s.feed(s.step(client.Delivery{}))
	}
	s.now = end
}

// Outputs returns what the state has published since the last call of Outputs or Expect.
func (s *Service[S]) Outputs() []client.Message {
	outputs := s.outputs
	s.outputs = nil
	return outputs
}

// Expect fails the test unless Outputs returns these messages. Each is a topic, a space, and a payload.
func (s *Service[S]) Expect(want ...string) {
	s.t.Helper()
	if got := texts(s.Outputs()); !slices.Equal(got, want) {
		s.t.Fatalf("got the outputs %q, want %q", got, want)
	}
}

func texts(messages []client.Message) (out []string) {
	for _, m := range messages {
		out = append(out, m.Topic+" "+string(m.Payload))
	}
	return out
}

// feed applies those of the messages that are inputs, then those of their outputs, and so on.
func (s *Service[S]) feed(messages []client.Message) {
	s.t.Helper()
	for round := 0; len(messages) > 0; round++ {
		if round == maxRounds {
			s.t.Fatalf("outputs keep coming back as inputs, such as those to %s", messages[0].Topic)
		}
		var next []client.Message
		for _, m := range messages {
			if s.filters.Match(m.Topic) {
				d := client.Delivery{Prev: s.last[m.Topic], Topic: m.Topic, Headers: m.Headers, Payload: m.Payload}
				next = append(next, s.step(d)...)
				s.last[m.Topic] = s.seq
			}
		}
		messages = next
	}
}

// step gives the next seq to both states, and compares them.
func (s *Service[S]) step(d client.Delivery, deletions ...client.Deletion) []client.Message {
	s.t.Helper()
	s.seq++
	d.Seq, d.Time = s.seq, s.now
	restarted := machine.NewOffline(s.newState())
	s.check("Load", restarted.Load(bytes.NewReader(s.snapshot)))
	outputs, err := s.steady.Step(d.Clone(), deletions...)
	s.check("the service is held up", err)
	others, err := restarted.Step(d.Clone(), deletions...)
	s.check("after a restart, the service is held up", err)
	if !reflect.DeepEqual(outputs, others) {
		s.differs("publishes", texts(others), texts(outputs))
	}
	s.snapshot = s.save(s.steady)
	loaded := machine.NewOffline(s.newState()) // this may be the test's last event
	s.check("Load", loaded.Load(bytes.NewReader(s.snapshot)))
	for _, other := range [][]byte{s.save(restarted), s.save(loaded)} {
		if !bytes.Equal(other, s.snapshot) {
			s.differs("saves", other, s.snapshot)
		}
	}
	s.outputs = append(s.outputs, outputs...)
	return outputs
}

func (s *Service[S]) differs(does string, restarted, steady any) {
	s.t.Helper()
	s.t.Fatalf("at seq %d, an instance that has restarted %s\n\t%.2000q\nbut one that hasn't %[2]s\n\t%.2000[4]q\n"+
		"Make Apply and Save deterministic, and let Load restore all of the state.", s.seq, does, restarted, steady)
}

func (s *Service[S]) save(o *machine.Offline[S]) []byte {
	s.t.Helper()
	var b bytes.Buffer
	s.check("Save", o.Save(&b))
	return b.Bytes()
}

func (s *Service[S]) check(what string, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("%s: %v", what, err)
	}
}
