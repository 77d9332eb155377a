package suite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

// A member is a driver that can work in a consumer group.
type member interface {
	// consume creates a group if necessary. It reports each message, and commits a copy in the topic Output. It returns
	// the error that ends it.
	consume(o consuming, report func(event)) event
}

// consuming configures a member. A library makes two attempts per message. Its handler fails if the payload names one
// of its faults, except in a retried letter. It copies the payload "foreign" to that topic, which the token can't use.
// The payload "none" has no output. The handler and the callback for failures overwrite their input, unless the
// language makes it immutable.
//
// The handler also fails while its database is away (see control). The payload "temporary" marks that error. The
// payload "permanent" always causes an error with that mark, except in a retried letter.
//
// For a payload that begins with "lookup", the handler first hangs while it is blocked (see control). It then gets the
// last message of the input's topic, and lets the client's error escape. The time limit for that is 50 ms times the
// square of the attempt, so a slow machine succeeds later.
type consuming struct {
	Group, Filter, Output, DeadLetter string
	// Defaults leaves the number of attempts as the README has it.
	Defaults bool
	// After is how long a message fails before it becomes a dead letter. 0 stands for the default.
	After time.Duration
	// Slots and Timeout are the options of these names, unless they are 0.
	Slots   int
	Timeout time.Duration
}

// groups breaks the connections of a member. It stores each output once, and doesn't bring a deleted group back.
func groups(s *scene) {
	d, ok := s.dial().(member)
	if !ok {
		s.t.Skip("this client stores no outputs")
	}
	o := consuming{Group: s.root + "/group", Filter: s.root + "/in", Output: s.root + "/out"}
	s.expect(d.consume(consuming{Group: "foreign", Filter: o.Filter, Output: o.Output}, nil), event{Kind: denied})

	events := make(chan event, 100)
	go func() { events <- d.consume(o, func(e event) { events <- e }) }()
	var all []event
	for _, payload := range []string{"a", "b", "c"} {
		in := s.put(s.message("in", payload))
		out := event{Kind: delivered, message: s.message("out", payload)}
		s.admin(func(c *client.Client) error {
			m, err := c.Get(s.ctx, o.Output, client.GetOptions{})
			out.Seq = m.Seq
			if err == nil && out.Seq < in.Seq {
				return errors.New("the output is missing")
			}
			return err
		})
		all = append(all, in, out)
		s.relay.cut()
	}
	s.admin(func(c *client.Client) error {
		_, err := c.DeleteGroup(s.ctx, o.Group)
		return err
	})
	last := <-events
	for last.Kind == delivered { // the handler may get a message more than once
		last = <-events
	}
	s.expect(last, event{Kind: noGroup})
	s.holds(all...)
}

// putInput stores an input for a member. It has its payload as a header too, which awaitGroup expects in dead letters.
func (s *scene) putInput(payload string) event {
	m := s.message("in", payload)
	m.Header = m.Payload
	return s.put(m)
}

// joinWithDeadLetters stores the inputs, and then starts a member, so that it gets them together.
func (s *scene) joinWithDeadLetters(d library, payloads ...string) (inputs []event, calls <-chan event) {
	for _, payload := range payloads {
		inputs = append(inputs, s.putInput(payload))
	}

	o := consuming{Group: s.root + "/group", Filter: s.root + "/in", Output: s.root + "/out"}
	o.DeadLetter = s.root + "/failed"
	events := make(chan event, 100)
	go func() { events <- d.consume(o, func(e event) { events <- e }) }()
	return inputs, events
}

// awaitGroup waits until the outputs and the waiting dead letters have exactly these payloads.
func (s *scene) awaitGroup(wantOutputs, wantLetters []string) {
	s.t.Helper()
	s.admin(func(c *client.Client) error {
		var outputs, letters []string
		for letter, err := range c.DeadLetters(s.ctx, s.root+"/group") {
			if err != nil {
				return err
			}
			letters = append(letters, string(letter.Input.Payload))
		}

		// The list shows the original messages, so read the copies, too.
		copies, err := c.Load(s.ctx, s.root+"/failed/_dead/"+s.root+"/in", client.LoadOptions{})
		for _, m := range copies.Messages {
			hasHeader := func(h client.Header) bool { return h.Key == "h" && bytes.Equal(h.Value, m.Payload) }
			if bytes.Contains(m.Payload, []byte{0}) || !slices.ContainsFunc(m.Headers, hasHeader) {
				s.t.Fatalf("a dead letter has the payload %q and the headers %q", m.Payload, m.Headers)
			}
		}
		if err != nil {
			return err
		}

		topic, err := c.Load(s.ctx, s.root+"/out", client.LoadOptions{})
		for _, m := range topic.Messages {
			outputs = append(outputs, string(m.Payload))
		}
		if err == nil && !(slices.Equal(outputs, wantOutputs) && slices.Equal(letters, wantLetters)) {
			return fmt.Errorf("got outputs %q and letters %q, want %q and %q", outputs, letters, wantOutputs, wantLetters)
		}
		return err
	})
}

// failingHandlers fails in each way that the language has. Each is a failed attempt, and none ends the member.
func failingHandlers(s *scene) {
	d := s.library()
	faults := d.faults()
	inputs, calls := s.joinWithDeadLetters(d, slices.Concat(faults, []string{"good"})...)
	for _, in := range inputs[:len(faults)] {
		s.receive(calls, in, in)
	}
	s.receive(calls, inputs[len(faults)])
	s.awaitGroup([]string{"good"}, faults)
}

// retriedLetters retries a dead letter. It has its old seq, but the handler can tell it from a repeat.
func retriedLetters(s *scene) {
	inputs, calls := s.joinWithDeadLetters(s.library(), "error", "good")
	failing, good := inputs[0], inputs[1]
	s.receive(calls, failing, failing, good)
	s.awaitGroup([]string{"good"}, []string{"error"})

	s.admin(func(c *client.Client) error {
		_, err := c.RetryDeadLetters(s.ctx, s.root+"/group", client.Letters{})
		return err
	})
	failing.Kind = retried
	s.receive(calls, failing)
	s.awaitGroup([]string{"good", "error"}, nil)
}

// refusedOutputs returns outputs that only the cluster can refuse. The member repeats the commit, but no call.
func refusedOutputs(s *scene) {
	inputs, calls := s.joinWithDeadLetters(s.library(), "a", "b", "foreign", "c", "foreign", "foreign", "d")
	s.receive(calls, inputs...)
	s.awaitGroup([]string{"a", "b", "c", "d"}, []string{"foreign", "foreign", "foreign"})
	s.receive(calls, s.put(s.message("in", "next")))
}

// rareCommits handles messages without outputs. The member commits each position, but only one per second.
func rareCommits(s *scene) {
	inputs, calls := s.joinWithDeadLetters(s.library(), "first")
	s.receive(calls, inputs...)

	const commits = 4
	began := time.Now()
	s.admin(func(c *client.Client) error {
		p := goDriver{s.settings, c}.publisher(publishing{})
		for range commits {
			in := s.publish(p, s.message("in", "none"))
			s.receive(calls, in)
			s.await("the commit", func() bool {
				g, err := c.Group(s.ctx, s.root+"/group", client.DescribeOptions{})
				return err == nil && g.Slots[0].Position.Seq() >= in.Seq
			})
		}
		return nil
	})

	// The commit after that of the first output may come early. A slow machine only takes longer.
	if took := time.Since(began); took < (commits-2)*time.Second {
		s.t.Errorf("the member has made %d commits in %v", commits, took)
	}
}

var goFaults = map[string]func() error{
	"error":          func() error { return errors.New("no") },
	"empty error":    func() error { return errors.New("") },
	"nil pointer":    func() error { return (*url.Error)(nil) },
	"canceled":       func() error { return context.Canceled },
	"client's error": func() error { return client.ErrLeaseLost },
	"panic":          func() error { panic("\xff") },
	"panic with nil": func() error { panic(nil) },
}

func (goDriver) faults() []string { return slices.Sorted(maps.Keys(goFaults)) }

func (d goDriver) consume(o consuming, report func(event)) event {
	overwrite := func(in client.Input) {
		clear(in.Payload)
		for i, h := range in.Headers {
			clear(h.Value)
			in.Headers[i].Key = "overwritten"
		}
	}
	options := client.ConsumeOptions{
		Group:      client.GroupOptions{Name: o.Group, Filters: []string{o.Filter}, Slots: o.Slots, Timeout: o.Timeout},
		DeadLetter: o.DeadLetter, Attempts: 2, OnFailure: func(in client.Input, _ error) { overwrite(in) },
		DeadLetterAfter: o.After,
	}
	if o.Defaults {
		options.Attempts = 0
	}

	consumer := d.client.Consumer(options)
	ctx, stop := context.WithCancel(d.ctx)
	defer stop()
	d.service.mu.Lock()
	d.service.consumer, d.service.stop = consumer, stop
	d.service.mu.Unlock()

	err := consumer.Run(ctx, func(ctx context.Context, in client.Input) ([]client.Message, error) {
		defer overwrite(in)
		in.Delivery = in.Clone() // for the report and the output

		call, output := goDelivery(in.Delivery), client.Message{Topic: o.Output, Payload: in.Payload}
		if in.Letter != 0 {
			call.Kind = retried
		}
		report(call)

		if bytes.HasPrefix(in.Payload, []byte("lookup")) {
			if err := d.lookUp(ctx, in); err != nil {
				return nil, err
			}
		}
		if fault := goFaults[string(in.Payload)]; fault != nil && in.Letter == 0 {
			return nil, fault()
		}
		if err := d.service.useDatabase(in); err != nil {
			return nil, err
		}
		if string(in.Payload) == "none" {
			return nil, nil
		}
		if string(in.Payload) == "foreign" {
			output.Topic = "foreign"
		}
		return []client.Message{output}, nil
	})
	return goFailure(errors.Join(err, ctx.Err()))
}

func (d goDriver) lookUp(ctx context.Context, in client.Input) error {
	wait.Until(d.ctx, pollEvery, func() bool { return !d.service.blocked.Load() })

	ctx, cancel := context.WithTimeout(ctx, time.Duration(in.Attempt*in.Attempt)*50*time.Millisecond)
	defer cancel()
	_, err := d.client.Get(ctx, in.Topic, client.GetOptions{})
	return err
}

// TestGoexit ends the goroutine of a handler. Go can't recover from that, so the member must end instead of hanging.
func TestGoexit(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t).Client()
	store(t, c, "a")

	o := client.ConsumeOptions{Group: client.GroupOptions{Name: "group", Filters: []string{"a"}}}
	err := c.Consume(t.Context(), o, func(context.Context, client.Input) ([]client.Message, error) {
		runtime.Goexit()
		return nil, nil
	})
	if err == nil || !strings.Contains(err.Error(), "ended its goroutine") {
		t.Errorf("got %v", err)
	}
}

func (d *processDriver) faults() []string {
	return strings.Split(d.call(processCall{Name: "faults"}, nil).Text, ",")
}

func (d *processDriver) consume(o consuming, report func(event)) event {
	return d.call(processCall{Name: "consume", Consuming: o}, report)
}

func (d *httpDriver) consume(o consuming, report func(event)) event { return d.join(o, nil, report) }

func (d sseDriver) consume(o consuming, report func(event)) event {
	return d.join(o, http.Header{"Accept": {"text/event-stream"}}, report)
}

// join gets the messages with the events of the group, and commits after each one.
func (d *httpDriver) join(o consuming, header http.Header, report func(event)) event {
	name := url.PathEscape(o.Group)
	for query := (url.Values{"filter": {o.Filter}}); ; {
		r, last := d.send("POST", "join/"+name+"?"+query.Encode(), header, nil)
		if r != nil {
			var committed uint64
			eachLine(r.Body, func(line string) {
				if line = strings.TrimPrefix(line, "data: "); !strings.HasPrefix(line, "{") {
					return
				}
				last = parse([]byte(line))
				commit := fmt.Sprintf("commit/%s?slot=%d&lease=%d", name, last.Slot, last.Lease)
				switch last.Event {
				case "joined":
					query = url.Values{"member_id": {last.MemberID}}
				case "leased":
					committed = last.Seq
				case "renew":
					d.call("POST", commit, nil, nil, 0)
				case "message":
					report(last.delivery())
					output, _ := json.Marshal(map[string]string{"topic": o.Output, "payload": last.Payload})
					commit += fmt.Sprintf("&after=%d&position=%s", committed, url.QueryEscape(last.Position))
					if d.call("POST", commit, nil, output, 0).Code == "" {
						committed = last.Seq
					}
				}
			})
			if last.Event != "error" {
				last = broken(io.ErrUnexpectedEOF)
			}
		}
		if !d.again(last) {
			return last.or(event{})
		}
	}
}
