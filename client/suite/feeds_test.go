package suite

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"chorale/client"
)

// This file has what a numbered feed needs from a library: a named publisher whose calls it doesn't await one by one.

// A feeder is a driver that can publish a feed.
type feeder interface {
	feed(o publishing) feed
}

// A feed is a named publisher.
type feed interface {
	// open takes over the producer. If that succeeds, the event is an end, and its Seq is the last number.
	open() event
	// send makes a call, and returns when the next one may begin. If the library's call blocks, that is at its end. The
	// outcome has the seq of the first message, or the kind of the error itself, whatever its cause is.
	send(c sending) <-chan event
}

// sending is one call of a publisher.
type sending struct {
	Messages []feedMessage
	// Method is "many" or "atomic", or empty for a single message.
	Method string
	// Cancel cancels the call in the way of the language: "before" it begins, or right "after" that.
	Cancel string
}

// feedMessage is a message as a process gets it.
type feedMessage message

func (m feedMessage) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		message
		Topic []byte // JSON strings can't hold all invalid topics
	}{message(m), []byte(m.Topic)})
}

func single(m message) sending { return sending{Messages: []feedMessage{feedMessage(m)}} }

// refusedTopics has a topic that each client refuses itself, one that only Go's does, and one that only a node can.
var refusedTopics = []struct{ topic, kind string }{{"a\xff", invalid}, {"a/*", invalid}, {"foreign", denied}}

// endings has a message take no number, in each way that there is. That ends a named publisher, so the next message
// can't take the number. A failed condition takes a number, and ends nothing.
func endings(s *scene) {
	s.GivenOnly = true
	d := s.library()
	var taken uint64 // numbers
	expectStored := func(outcome <-chan event) {
		s.t.Helper()
		s.acked(<-outcome, message{})
		taken++
	}
	expectEnd := func(p feed) {
		s.t.Helper()
		s.expect(<-p.send(single(s.message("t", "late"))), event{Kind: closed})
		s.expect(d.feed(publishing{Producer: "p"}).open(), event{Kind: end, Seq: taken})
	}

	for _, refused := range refusedTopics {
		for _, method := range []string{"", "many", "atomic"} {
			s.t.Logf("topic %q, method %q", refused.topic, method)
			p, c := d.feed(publishing{Producer: "p"}), single(message{Topic: refused.topic})
			c.Method = method
			if method != "" {
				c.Messages = append(c.Messages, feedMessage(s.message("t", "follows")))
			}

			// The earlier message is still stored, and the later one isn't, although neither is awaited.
			earlier := p.send(single(s.message("t", "earlier")))
			outcome := p.send(c)
			later := p.send(single(s.message("t", "later")))
			expectStored(earlier)
			if got := <-outcome; method != "many" || got.Kind != partial {
				s.expect(got, event{Kind: refused.kind})
			}
			if got := <-later; got.Kind != uncertain { // Go may have sent it already
				s.expect(got, event{Kind: closed})
			}
			expectEnd(p)
		}
	}

	// A call that is canceled at once either keeps its number, or ends the publisher.
	p, hasty, next := d.feed(publishing{Producer: "p"}), single(s.message("t", "hasty")), s.message("t", "next")
	expectStored(p.send(single(s.message("t", "first"))))
	hasty.Cancel = "before"
	<-p.send(hasty)
	if got := <-p.send(single(next)); got.Kind == stored {
		payloads := s.loaded("t")
		if !slices.Equal(payloads[taken:], []string{"hasty", "next"}) {
			s.t.Fatalf("a message has taken the number of a canceled one: %q", payloads)
		}
		taken += 2
	} else {
		expectEnd(p)
	}

	// The client gives up in an outage. On a slow machine, it may also do so before.
	for limit := time.Second; ; limit *= 2 {
		p = d.feed(publishing{Producer: "p", GiveUpAfter: limit})
		if p.open().Kind == end || s.ctx.Err() != nil {
			break
		}
	}
	restore := s.relay.refuse()
	<-p.send(single(s.message("t", "given up")))
	restore()
	expectEnd(p)

	p, conflict := d.feed(publishing{Producer: "p"}), s.message("t", "conflict")
	conflict.Unchanged = conflict.Topic
	s.expect(<-p.send(single(conflict)), event{Kind: changed})
	expectStored(p.send(single(next)))
	s.expect(d.feed(publishing{Producer: "p"}).open(), event{Kind: end, Seq: taken + 1})
}

type processFeed struct {
	driver *processDriver
	call   processCall
}

func (d *processDriver) feed(o publishing) feed {
	return processFeed{d, processCall{Publisher: rand.Text(), Publishing: o}}
}

func (f processFeed) open() event {
	f.call.Name = "open_feed"
	return f.driver.call(f.call, nil)
}

func (f processFeed) send(c sending) <-chan event {
	f.call.Name, f.call.Sending = "send", c
	outcome, begun := make(chan event, 1), make(chan struct{})
	begin := sync.OnceFunc(func() { close(begun) })
	go func() {
		outcome <- f.driver.call(f.call, func(event) { begin() })
		begin()
	}()

	<-begun
	return outcome
}

type goFeed struct {
	ctx       context.Context
	timeout   time.Duration
	publisher *client.Publisher
}

func (d goDriver) feed(o publishing) feed {
	p, err := d.newPublisher(o)
	if err != nil {
		d.t.Fatal(err)
	}
	return goFeed{d.ctx, cmp.Or(o.Timeout, patience), p}
}

func (f goFeed) open() event {
	last, err := f.publisher.Open(f.ctx)
	if err != nil {
		return goFailure(err)
	}
	return event{Kind: end, Seq: last}
}

func (f goFeed) send(c sending) <-chan event {
	ctx, cancel := context.WithTimeout(f.ctx, f.timeout)
	if c.Cancel == "before" {
		cancel()
	}

	var messages []client.Message
	for _, m := range c.Messages {
		messages = append(messages, goMessage(message(m)))
	}
	var results []*client.Result
	if c.Method == "atomic" {
		results = append(results, f.publisher.PublishAtomic(ctx, messages...))
	} else {
		for _, m := range messages {
			results = append(results, f.publisher.Publish(ctx, m))
		}
	}
	if c.Cancel == "after" {
		cancel()
	}

	outcome := make(chan event, 1)
	go func() {
		defer cancel()
		outcome <- goFeedOutcome(ctx, results)
	}()
	return outcome
}

// goFeedOutcome returns the first error, or else the first acknowledgement.
func goFeedOutcome(ctx context.Context, results []*client.Result) event {
	for _, r := range results {
		switch _, err := r.Wait(ctx); {
		case err == nil:
		case errors.Is(err, ctx.Err()):
			return event{Kind: canceled, Text: err.Error()}
		case errors.Is(err, client.ErrUncertain):
			return event{Kind: uncertain, Text: err.Error()}
		case errors.Is(err, client.ErrClosed), errors.Is(err, client.ErrUnpublished):
			return event{Kind: closed, Text: err.Error()}
		default:
			return goFailure(err)
		}
	}
	return goOutcome(results[0].Wait(ctx))
}
