package raftfsm

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"

	"pgregory.net/rapid"
)

// subtreesModel is a naive model of rules and trim points.
type subtreesModel struct {
	rules  []retention.Rule // in any order
	floors []retention.TrimPoint
}

func (m *subtreesModel) of(t rapid.TB, name string) (seq uint64) {
	for _, f := range m.floors {
		filters, err := topic.ParseFilters(f.Filter)
		if err != nil {
			t.Fatal(err)
		}
		if filters.Match(name) {
			seq = max(seq, f.Seq)
		}
	}
	return seq
}

// may reports whether the state allows a rule's trim point to rise to seq.
func (m *subtreesModel) may(r retention.Rule, seq uint64, f *fixture) bool {
	v := f.fsm.View()
	byAge := r.Age > 0 && seq <= f.fsm.Before(v.Uptime-r.Age)+1
	byBytes := r.Bytes > 0 && seq <= v.LastSeq
	return byAge || byBytes
}

func (m *subtreesModel) draw(rt *rapid.T) (c SetRules, good bool) {
	good = true
	for _, filter := range rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"a", "a/**", "a/b", "a/b/**", "c/**", "c"}),
		0, 4, rapid.ID).Draw(rt, "filters") {
		r := retention.Rule{
			Filter: filter,
			Age:    rapid.Int64Range(0, 100).Draw(rt, "age") * int64(time.Second),
			Bytes:  rapid.Int64Range(-1, 1).Draw(rt, "bytes"),
		}
		good = good && r.Bytes >= 0
		c.Rules = append(c.Rules, r)
	}
	return c, good
}

// TestSubtreesModel applies random commands to two replicas, one of which restarts from snapshots. Results
// and snapshots must be equal. Trim points must match the model and never decrease.
func TestSubtreesModel(t *testing.T) {
	names := []string{"a", "a/b", "a/b/c", "c/d", "e"}
	rapid.Check(t, func(rt *rapid.T) {
		a := newFixture(rt, 400)
		b := newFixture(rt, 400)
		m := &subtreesModel{}
		both := func(entry []byte) Result {
			ra, rb := a.apply(entry), b.apply(entry)
			if fmt.Sprint(ra.Err) != fmt.Sprint(rb.Err) {
				rt.Fatalf("%v on one replica, %v on the other", ra.Err, rb.Err)
			}
			return ra
		}

		now := int64(0)
		for range rapid.IntRange(1, 40).Draw(rt, "steps") {
			now += rapid.Int64Range(0, 50).Draw(rt, "time passes") * int64(time.Second)
			switch rapid.IntRange(0, 6).Draw(rt, "what") {
			default: // publish
				var batch message.Builder
				for range rapid.IntRange(1, 8).Draw(rt, "messages") {
					batch.Add(0, message.Entry{
						Topic: rapid.SampledFrom(names).Draw(rt, "topic"), Draft: message.Draft{Payload: make([]byte, 40)},
					})
				}
				both(EncodePublish(at(now), [][]byte{batch.Encode(nil, message.ProducerID{})}))

			case 1: // build the segments
				a.build()
				b.build()

			case 2: // set rules, which may be invalid
				c, good := m.draw(rt)
				err := both(Encode(c)).Err
				if (err == nil) != good || err != nil && !errors.Is(err, retention.ErrBad) {
					rt.Fatalf("%+v: %v", c, err)
				}
				if good {
					m.set(c.Rules)
				}

			case 3, 4: // propose trim points
				m.rise(rt, a, now, both)

			case 5: // restore a snapshot
				s := b.snapshot()
				if rapid.Bool().Draw(rt, "the process ends") {
					b.open()
				}
				if err := b.restore(s); err != nil {
					rt.Fatal(err)
				}
			}

			for _, name := range names {
				if got, want := a.fsm.TrimPoints().Of(name), m.of(rt, name); got != want || b.fsm.TrimPoints().Of(name) != want {
					rt.Fatalf("the floor of %s is %d and %d, want %d", name, got, b.fsm.TrimPoints().Of(name), want)
				}
			}
		}

		a.build()
		b.build()
		if !bytes.Equal(a.snapshot(), b.snapshot()) {
			rt.Fatal("the replicas have different snapshots")
		}
	})
}

func (m *subtreesModel) set(rules []retention.Rule) {
	for _, r := range rules {
		m.rules = slices.DeleteFunc(m.rules, func(old retention.Rule) bool { return old.Filter == r.Filter })
		if r.Age+r.Bytes > 0 {
			m.rules = append(m.rules, r)
		}
	}
}

// rise proposes valid and invalid trim points, and compares the result with the model. Each point
// stands or falls alone.
func (m *subtreesModel) rise(rt *rapid.T, a *fixture, now int64, both func([]byte) Result) {
	// there is no such rule
	x := Trim{Uptime: now, Points: []RulePoint{{Rule: retention.Rule{Filter: "e", Age: 1}, Seq: 2}}}
	for _, r := range m.rules {
		if rapid.IntRange(0, 3).Draw(rt, "outdated") == 0 {
			r.KeepLast = 1
		}
		x.Points = append(x.Points, RulePoint{Rule: r, Seq: rapid.Uint64Range(0, a.fsm.View().LastSeq+2).Draw(rt, "seq")})
	}
	err := both(Encode(x)).Err // the answer is by the time that it has moved
	var risen []retention.TrimPoint
	for _, p := range x.Points {
		if slices.Contains(m.rules, p.Rule) && p.Seq > m.of(rt, above(p.Rule.Filter)) && m.may(p.Rule, p.Seq, a) {
			risen = append(risen, retention.TrimPoint{Filter: p.Rule.Filter, Seq: p.Seq})
		}
	}
	if (err == nil) != (len(risen) > 0) {
		rt.Fatalf("%+v by %+v, floors %v: %v", x, m.rules, m.floors, err)
	}
	m.floors = append(m.floors, risen...)
}

// above returns a topic that matches the filter, but no narrower rule.
func above(filter string) string {
	if name, ok := bytes.CutSuffix([]byte(filter), []byte("/**")); ok {
		return string(name) + "/no/rule/has/this"
	}
	return filter
}
