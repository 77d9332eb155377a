package rpc

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"
	"chorale/raftfsm"
)

// expireAll lets an age limit remove all matching messages, and then lifts the limit.
func (p *past) expireAll(filter string) {
	end := p.State().End()
	limit := func(age time.Duration) {
		policy := &api.RetentionPolicy{Filter: filter, MaxAge: api.Duration(age)}
		must.Get(p.access.SetRetention(p.t.Context(), &api.SetRetentionRequest{Policy: policy}))
	}

	limit(time.Second)
	p.propose(raftfsm.Expire{Uptime: p.State().View().Uptime + int64(time.Minute)})
	p.Until("the messages have expired", func() bool { return p.State().TrimPoints().Of(filter) > end })
	limit(0)
}

// expectTopic checks that each kind of read finds exactly the wanted message, or none, and no gap.
func (p *past) expectTopic(name string, want ...uint64) {
	ctx, filters := p.t.Context(), []string{name}
	expect := func(kind string, got []uint64, err error) {
		if err != nil || !slices.Equal(got, want) {
			p.t.Errorf("%s, %s: got %v and the error %v, want %v", name, kind, got, err, want)
		}
	}

	for kind, from := range map[string]client.Start{
		"first": client.First(), "seq 0": client.AfterSeq(0), "a time": client.FromTime(time.Unix(1, 0)),
		"last 5": client.Last(5), "latest": client.Latest(),
	} {
		var forward, backward result
		p.subscribe(&forward, client.SubscribeOptions{Filters: filters, From: from, Until: client.AtTip()})
		expect("from "+kind, forward.seqs, forward.err)

		if kind != "latest" {
			backward.collect(p.c.Backward(ctx, client.BackwardOptions{Filters: filters, From: from}))
			expect("back to "+kind, backward.seqs, backward.err)
		}
	}

	e, err := p.c.Load(ctx, name, client.LoadOptions{})
	expect("load", loadedSeqs(e), err)
	if len(want) == 0 && e.Version != 0 {
		p.t.Errorf("%s has the version %d", name, e.Version)
	}

	if d, err := p.c.Get(ctx, name, client.GetOptions{}); errors.Is(err, client.ErrNoMessage) {
		expect("get", nil, nil)
	} else {
		expect("get", []uint64{d.Seq}, err)
	}

	var listed []uint64
	for stats, err := range p.c.Topics(ctx, name) {
		listed = append(listed, must.Get(stats, err).LastSeq)
	}
	expect("listing", listed, nil)
}

// expectConditions checks that conditions agree on whether a topic exists.
func (p *past) expectConditions(name string, exists bool) {
	ctx := p.t.Context()
	publisher := must.Get(p.c.Publisher(client.PublisherOptions{}))
	defer publisher.Close(ctx)

	for _, filter := range []string{name, name + "/**"} {
		m := client.Message{Topic: "other", Unchanged: &client.Unchanged{Filters: []string{filter}}}
		if _, err := publisher.Publish(ctx, m).Wait(ctx); (err != nil) != exists {
			p.t.Errorf("%s unchanged since 0: got %v, but exists is %t", filter, err, exists)
		}
	}

	_, err := p.c.Append(ctx, name, 1<<60, client.Message{})
	if conflict, ok := errors.AsType[*client.ConditionError](err); !ok || (conflict.LastSeq != 0) != exists {
		p.t.Errorf("%s at a wrong version: got %v, but exists is %t", name, err, exists)
	}
}

// TestAbsentTopics crosses each kind of read and condition with each way in which a topic can be absent.
func TestAbsentTopics(t *testing.T) {
	t.Parallel()
	for _, policy := range []string{"runs/**", "**"} {
		t.Run(policy, func(t *testing.T) {
			t.Parallel()
			testAbsentTopics(t, policy)
		})
	}
}

func testAbsentTopics(t *testing.T, policy string) {
	ctx, p := t.Context(), newPast(t, 0, nil)
	noLimit := &api.RetentionPolicy{Filter: pastKept.Filter} // its keep_last would rule out an age limit for **
	must.Get(p.access.SetRetention(ctx, &api.SetRetentionRequest{Policy: noLimit}))

	ways := []struct {
		name    string
		expired bool
	}{
		{"runs/never", false}, {"elsewhere/never", false}, {"runs/deleted", false}, {"runs/deleted-and-forgotten", false},
		{"runs/expired", true}, {"runs/forgotten", true}, {"runs/merged", true},
	}
	atZero := map[string]client.Position{}
	for _, way := range ways {
		s := must.Get(p.c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{way.name}, From: client.AfterSeq(0)}))
		atZero[way.name] = s.Position()
		s.Close()
	}

	forgotten := []string{"runs/merged", "runs/old/log"}
	for i := range 5100 { // so many that the oldest tombstones are merged
		forgotten = append(forgotten, fmt.Sprint("runs/", i))
	}
	forgotten = append(forgotten, "runs/forgotten")
	for names := range slices.Chunk(forgotten, 500) {
		p.Publish("x", names...)
	}
	p.Publish("x", "runs/expired")
	oldVersion := p.State().End()
	p.expireAll(policy)

	for _, name := range []string{"runs/deleted", "runs/deleted-and-forgotten"} {
		p.Publish("x", name)
		must.Get(p.access.Delete(ctx, &api.DeleteRequest{Filter: name}))
	}
	var forget raftfsm.Forget
	for _, name := range append(forgotten, "runs/deleted-and-forgotten") {
		if id, ok := p.State().Topics().Lookup(name); ok {
			forget.Topics = append(forget.Topics, id)
		}
	}
	slices.Sort(forget.Topics)
	p.propose(forget)

	expectGap := func(filter string, from client.Start, want error) {
		var r result
		p.subscribe(&r, client.SubscribeOptions{Filters: []string{filter}, From: from, Until: client.AtTip()})
		if !errors.Is(r.err, want) {
			t.Errorf("%s from %v: got %v, want %v", filter, from, r.err, want)
		}
	}
	for _, from := range []client.Start{client.AfterSeq(0), client.FromTime(time.Unix(1, 0))} {
		for _, filter := range []string{"runs/**", "runs/*", "runs/merged/**", "runs/old/*", "runs/*/log"} {
			expectGap(filter, from, client.ErrExpired)
			expectGap(filter, client.First(), nil)
		}
		expectGap("elsewhere/**", from, nil)
	}

	for _, way := range ways {
		check := func(want ...uint64) {
			p.expectTopic(way.name, want...)
			p.expectConditions(way.name, len(want) > 0)
			if way.expired {
				expectGap(way.name, client.Resume(atZero[way.name]), client.ErrExpired)
			}
			if _, err := p.c.Load(ctx, way.name, client.LoadOptions{After: oldVersion}); !errors.Is(err, client.ErrNoMessage) {
				t.Errorf("%s after a former version: %v", way.name, err)
			}
		}

		check()
		check(must.Get(p.c.Append(ctx, way.name, 0, client.Message{})))
	}
}

// TestKeptRange reads between two expired messages of one topic.
func TestKeptRange(t *testing.T) {
	t.Parallel()
	p := newPast(t, 0, nil)
	p.Publish("x", "logs/a", "b", "b", "logs/a", "b", "logs/a")
	p.expireAll("logs/**")

	for until, want := range map[uint64]error{3: nil, 4: client.ErrExpired, 5: client.ErrExpired} {
		var r result
		o := client.SubscribeOptions{Filters: []string{"**"}, From: client.AfterSeq(1), Until: client.AtSeq(until)}
		p.subscribe(&r, o)
		if !errors.Is(r.err, want) {
			t.Errorf("up to seq %d: got %v, want %v", until, r.err, want)
		}
	}
}
