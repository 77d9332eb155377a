package suite

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
)

// A library is a driver for one of the clients for Go, Python, TypeScript and Java. Its subscriptions never
// finish handling a message with the payload "hang".
type library interface {
	driver
	member
	service
	feeder
	// create appends a message to a topic with the version 0.
	create(m message) event
	// catchUp catches up with the subscription that has this reading.Name. Its event has the subscription's seq.
	catchUp(name string, timeout time.Duration) event
	// publishAndClose begins to publish copies of a message, and closes at once. It then reports their outcomes.
	publishAndClose(m message, o closingOptions, report func(event)) event
	// faults names the ways in which a handler can fail in this language. See consuming.
	faults() []string
}

type closingOptions struct {
	Copies int
	// OnlyPublisher closes the publisher instead of its client. Python has nothing to close but the client.
	OnlyPublisher bool
}

func (s *scene) library() library { return s.dial().(library) }

// logs gets the standard error of all libraries, and passes it on.
var logs recorder

type recorder struct {
	mu   sync.Mutex
	text []byte
}

func (r *recorder) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.text = append(r.text, b...)
	return os.Stderr.Write(b)
}

func (r *recorder) count(text string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return bytes.Count(r.text, []byte(text))
}

func (s *scene) await(what string, happened func() bool) {
	s.t.Helper()
	must.OK(s.t, wait.Retry(s.ctx, pollEvery, func() error {
		if !happened() {
			return fmt.Errorf("waited in vain for %s", what)
		}
		return nil
	}))
}

// exhaustQuota makes publishes to the subtree "slow" wait until lift is called. It needs a calm cluster.
func (s *scene) exhaustQuota() (lift func()) {
	limit := func(bytes uint64) {
		s.admin(func(c *client.Client) error {
			_, err := admin.New(c).SetQuota(s.ctx, admin.Quota{Subtree: s.root + "/slow/**", BytesPerSecond: bytes})
			return err
		})
	}

	limit(1)
	s.publish(dialGo(s.settings).publisher(publishing{}), s.message("slow/large", strings.Repeat("x", 1000)))
	return func() { limit(0) }
}

// appends has one append wait for a quota. The client's other appends pass it.
func appends(s *scene) {
	d := s.library()
	lift := s.exhaustQuota()
	slow := s.message("slow/t", "a")
	outcome := start(d.create, slow)
	s.await("the report of the quota", s.throttled.Load)

	fast := s.publish(d.create, s.message("fast", "b"))
	lift()
	if s.acked(<-outcome, slow).Seq < fast.Seq {
		s.t.Error("an append has waited for another one")
	}
}

// closing closes clients and publishers with pending publishes. They store those, but don't wait for a quota forever.
func closing(s *scene) {
	const copies = 10
	closeBoth := func(m message, want string) {
		s.t.Helper()
		outcomes, ends := make(chan event, 2*copies), make(chan event, 2)
		for _, o := range []closingOptions{{Copies: copies}, {Copies: copies, OnlyPublisher: true}} {
			d := s.library()
			s.expect(d.latest(s.root), event{Kind: noMessage}) // connecting must not use up the time for closing
			go func() { ends <- d.publishAndClose(m, o, func(e event) { outcomes <- e }) }()
		}

		s.receive(ends, event{Kind: end}, event{Kind: end})
		for range 2 * copies {
			got := <-outcomes
			s.expect(got, event{Kind: want, Seq: got.Seq})
		}
	}

	closeBoth(s.message("t", "a"), stored)
	s.exhaustQuota()
	closeBoth(s.message("slow/t", "b"), closed)
}

// deadlines freezes all nodes. A call ends at its deadline, on an open connection and on a new one.
func deadlines(s *scene) {
	s.tuning = tuning{Deadline: time.Second, Patient: true, GivenOnly: true}
	d, m := s.library(), s.message("t", "a")
	var p func(message) event
	s.await("a publish in time", func() bool { // a slow machine can miss the deadline
		p = d.publisher(publishing{})
		return p(m).Kind == stored
	})

	s.relay.freeze()
	// Whether a message was sent depends on the connections that the client has kept.
	for _, got := range []event{p(m), d.create(s.message("u", "b"))} {
		if got.Kind != uncertain {
			s.expect(got, event{Kind: unavailable})
		}
	}
	s.expect(d.latest(m.Topic), event{Kind: unavailable})

	if s.ctx.Err() != nil {
		s.t.Error("the calls have ended only with the scenario")
	}
}

// silence silences each node of three in turn, so it meets those that the clients use. A publisher, a member and a
// subscriber carry on. So does a caller whose deadline always ends its call before the node counts as silent.
func silence(s *scene) {
	s.tuning = tuning{GivenOnly: true}
	d := s.library()
	hasty := s.newDriver(&settings{
		t: s.t, ctx: s.ctx, binary: s.binary, api: s.api, http: s.http, token: s.token, tls: s.tls,
		tuning: tuning{Deadline: time.Second, GivenOnly: true},
	})

	p := d.publisher(publishing{})
	o := consuming{Group: s.root + "/group", Filter: s.root + "/in", Output: s.root + "/out"}
	go d.consume(o, func(event) {})
	outputs := follow(d, reading{Filter: o.Output})

	passMessage := func(payload string) {
		s.t.Helper()
		outcome := start(p, s.message("in", payload))
		s.await("a call in time", func() bool { return hasty.latest(s.root).Kind == noMessage })
		if got := <-outcome; got.Kind != duplicate { // the silent node may have stored it
			s.acked(got, message{})
		}

		got := <-outputs
		s.expect(got, event{Kind: delivered, Seq: got.Seq, message: s.message("out", payload)})
	}

	passMessage("first")
	for _, n := range s.cluster.Nodes {
		s.relay.silence(n)
		passMessage(n.API)
	}
}

// logging has clients without callbacks wait, for a quota and for a frozen node. They warn meanwhile, but not per call.
func logging(s *scene) {
	s.tuning = tuning{NoCallbacks: true, GivenOnly: true}
	d, lift, began := s.library(), s.exhaustQuota(), time.Now()
	var outcomes []<-chan event
	for i := range 5 {
		outcomes = append(outcomes, start(d.create, s.message(fmt.Sprint("slow/", i), "")))
	}

	warned := func() int { return logs.count(s.root + "/slow/**") }
	s.await("a warning about the quota", func() bool { return warned() > 0 })
	lift()
	for _, outcome := range outcomes {
		s.acked(<-outcome, message{})
	}
	if allowed := 1 + int(time.Since(began).Minutes()); warned() > allowed {
		s.t.Errorf("got %d warnings, want at most one per minute", warned())
	}

	m := s.put(s.message("t", "a"))
	s.receive(follow(s.dial(), reading{Filter: m.Topic}), m)
	namesNode := func() int { return logs.count(s.api[0]) + logs.count(s.http[0]) }
	before := namesNode()
	s.relay.freeze()
	s.relay.cut()
	s.await("a warning about the node", func() bool { return namesNode() > before })
}

// shortDelays has a quota delay each message of a subscription briefly. The client takes that for one wait, and warns.
// It needs its own cluster, because the messages of other topics would cause progress events, which name the quota.
func shortDelays(s *scene) {
	const perSecond, size = 20, 5000
	s.NoCallbacks = true
	events := follow(s.dial(), reading{Filter: s.all()})

	s.admin(func(c *client.Client) error {
		_, err := admin.New(c).SetQuota(s.ctx, admin.Quota{Subtree: s.all(), ReadBytesPerSecond: perSecond * size})
		return err
	})

	p := dialGo(s.settings).publisher(publishing{})
	for began := time.Now(); logs.count(s.all()) == 0; {
		growth := 1 + int(time.Since(began)/(15*time.Second)) // so that a slow machine also reaches the quota
		s.receive(events, s.publish(p, s.message("t", strings.Repeat("x", growth*growth*size))))
	}
}

// warnings misspells a field in a search. The node's warning goes to the callback, or else to the log.
func warnings(s *scene) {
	s.put(s.message("t", `{"total": 1}`))
	typo := "total" + s.root
	o := reading{Filter: s.all(), Where: "json." + typo + " > 0", UntilTip: true}
	s.receive(follow(s.dial(), o), event{Kind: warning}, event{Kind: end})
	if logs.count(typo) > 0 {
		s.t.Error("the client has logged a warning that the callback has got")
	}

	s.NoCallbacks = true
	s.receive(follow(s.dial(), o), event{Kind: end})
	s.await("the warning in the log", func() bool { return logs.count(typo) > 0 })
}

// lag has a program handle one message, and hang at the next. Operators see that, although the node has sent both.
func lag(s *scene) {
	const twoReports = 4 * time.Second
	awaitHandled := func(from, before uint64) {
		s.t.Helper()
		matches := func(one *api.SubscriptionStatus) bool { return from <= one.GetHandled() && one.GetHandled() < before }
		s.admin(func(c *client.Client) error {
			list, err := api.NewAdminClient(c.Conn()).ListSubscriptions(s.ctx, &api.ListSubscriptionsRequest{Search: s.root})
			if err == nil && !slices.ContainsFunc(list.Subscriptions, matches) {
				return fmt.Errorf("seq %d is handled, but the list has %v", from, list)
			}
			return err
		})
	}

	handled := s.put(s.message("t", "a"))
	events := follow(s.dial(), reading{Filter: s.all()})
	s.receive(events, handled)
	awaitHandled(handled.Seq, math.MaxUint64)

	unhandled := s.put(s.message("t", "hang"))
	s.receive(events, unhandled)
	s.quiet(events, twoReports)
	awaitHandled(handled.Seq, unhandled.Seq)
}
