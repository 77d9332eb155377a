package suite

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/jepsen/procs"
)

// hastyCatchUp is the timeout of a catch-up that can't succeed.
const hastyCatchUp = 500 * time.Millisecond

// goSubscriptions has the subscriptions of the Go client by their reading.Name.
var goSubscriptions sync.Map

func (d goDriver) catchUp(name string, timeout time.Duration) event {
	ctx, cancel := context.WithTimeout(d.ctx, timeout)
	defer cancel()

	found, _ := goSubscriptions.Load(name)
	s := found.(*client.Subscription)
	switch err := s.CatchUp(ctx); {
	case errors.Is(err, client.ErrClosed): // it also wraps the subscription's own error
		return event{Kind: closed, Text: err.Error()}
	case err != nil:
		return goFailure(err)
	}
	return event{Kind: end, Seq: s.Position().Seq()}
}

func (d *processDriver) catchUp(name string, timeout time.Duration) event {
	return d.call(processCall{Name: "catch_up", Reading: reading{Name: name}, Timeout: timeout}, nil)
}

// followed is a subscription to one topic, whose loop runs beside the scenario.
type followed struct {
	*scene
	driver library
	topic  string // below the scene's root
	events <-chan event
}

// followTopic returns when the subscription has delivered its first message.
func (s *scene) followTopic(d library, topic string, o reading) followed {
	s.t.Helper()
	first := s.put(s.message(topic, "1"))
	o.Filter, o.Name = first.Topic, first.Topic
	f := followed{s, d, topic, follow(d, o)}
	s.receive(f.events, first)
	return f
}

func (f followed) catchUp(timeout time.Duration) event {
	return f.driver.catchUp(f.root+"/"+f.topic, timeout)
}

// catchUpWith expects that a catch-up returns with a position after an acknowledged message, and that the loop has
// got the wanted events.
func (f followed) catchUpWith(acknowledged event, want ...event) {
	f.t.Helper()
	got := f.catchUp(patience)
	if got.Kind != end || got.Seq < acknowledged.Seq {
		f.t.Fatalf("got %v %s, want at least seq %d", got, got.Text, acknowledged.Seq)
	}

	f.receive(f.events, want...)
}

// catchUpWithEachNode has another client publish through each running node. At most one of them has the subscription.
func (f followed) catchUpWithEachNode(except *procs.Node) {
	f.t.Helper()
	for _, n := range f.cluster.Nodes {
		if n == except {
			continue
		}

		other := must.Get(procs.Dial(n))
		defer other.Close()
		p := must.Get(other.Publisher(client.PublisherOptions{GiveUpAfter: patience}))
		for _, topic := range []string{f.topic, "unrelated"} {
			m := f.message(topic, n.Name)
			acknowledged := f.acked(goOutcome(p.Publish(f.ctx, goMessage(m)).Wait(f.ctx)), m)
			if topic == f.topic {
				f.catchUpWith(acknowledged, acknowledged)
			} else {
				f.catchUpWith(acknowledged)
			}
		}
	}
}

// catchUps catches up while a loop is idle, reconnects, hangs, and has ended. The scenario "operation" has failovers.
func catchUps(s *scene) {
	d := s.library()
	f := s.followTopic(d, "t", reading{})
	f.catchUpWith(s.put(s.message("unrelated", "")))

	last := s.put(s.message("t", "2"))
	outcomes := make(chan event, 10)
	for range cap(outcomes) {
		go func() { outcomes <- f.catchUp(patience) }()
	}
	for range cap(outcomes) {
		got := <-outcomes
		s.expect(got, event{Kind: end, Seq: max(got.Seq, last.Seq)})
	}
	s.receive(f.events, last)

	s.relay.cut()
	last = s.put(s.message("t", "3"))
	f.catchUpWith(last, last)

	// A message that the program has got isn't handled yet.
	s.receive(f.events, s.put(s.message("t", "hang")))
	s.await("the error that blames the loop", func() bool { // a slow machine can miss the deadline earlier
		got := f.catchUp(hastyCatchUp)
		s.expect(got, event{Kind: unavailable})
		return strings.Contains(got.Text, "it is behind, or")
	})

	bounded := s.followTopic(d, "bounded", reading{UntilTip: true})
	s.expect(bounded.catchUp(patience), event{Kind: invalid})

	failing := s.followTopic(d, "failing", reading{Where: "json > 0"})
	failing.catchUpWith(s.put(s.message("failing", "0")))
	s.put(s.message("failing", "no JSON"))
	s.expect(failing.catchUp(patience), event{Kind: closed})

	issuer := dialGo(s.settings).(goDriver).client
	s.token = must.Get(issuer.IssueUserToken(s.ctx, "alice", client.UserTokenOptions{Subscribe: []string{s.all()}})).Token
	s.expect(s.followTopic(s.library(), "user", reading{}).catchUp(patience), event{Kind: denied})
}
