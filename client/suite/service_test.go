package suite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/check/model"
)

// This file has what a service needs from a library: to get through an outage of its database, and to be operated.

// A service is a driver whose client and consumers can be controlled and observed.
type service interface {
	// control performs an action: pause, resume or stop for a consumer, away or back for its database, block or
	// unblock for its handler, or close for the client.
	control(c control) event
	// inspect describes the client, and a consumer if the group isn't empty. The action "lag" also asks for its lag.
	inspect(c control) inspection
	// burst makes concurrent calls that each publish a message, and reports their outcomes with their payloads. Each
	// payload is that of m, followed by the number of the call.
	burst(m message, o burst, report func(event)) event
}

type control struct{ Group, Action string }

type burst struct {
	Calls   int
	Timeout time.Duration // of each call; 0 means none
}

type inspection struct {
	State                          string
	Changes                        []string // what the callback for the state has got
	Published, Received, Retries   uint64
	Slots                          []int
	Handled, Failures, DeadLetters uint64
	Lag                            uint64
}

// serviceScene is a scene with a running consumer.
type serviceScene struct {
	*scene
	driver library
	calls  chan event // of the handler; it has room for all
	ended  chan event
}

// startService starts a consumer that copies the topic "in" to "out". It returns when the consumer has its slot.
func startService(s *scene, o consuming) serviceScene {
	v := serviceScene{scene: s, driver: s.library(), calls: make(chan event, 10_000), ended: make(chan event, 1)}
	o.Group, o.Filter, o.Output, o.DeadLetter = s.root+"/group", s.root+"/in", s.root+"/out", s.root+"/failed"
	go func() { v.ended <- v.driver.consume(o, func(e event) { v.calls <- e }) }()
	s.receive(v.calls, s.putInput("none"))

	// The handler reports a call before it uses the database, which a scenario may now take away.
	v.awaitInspection("", func(i inspection) bool { return i.Handled == 1 })
	return v
}

func (v serviceScene) do(action string) {
	v.t.Helper()
	v.expect(v.driver.control(control{v.root + "/group", action}), event{Kind: end})
}

// awaitInspection waits until the description of the client and the consumer is as wanted.
func (v serviceScene) awaitInspection(action string, wanted func(inspection) bool) {
	v.t.Helper()
	var got inspection
	reached := wait.Until(v.ctx, pollEvery, func() bool {
		got = v.driver.inspect(control{v.root + "/group", action})
		return wanted(got)
	})
	if !reached {
		v.t.Fatalf("got %+v", got)
	}
}

// outage takes the database away for a minute. With the settings of the READMEs, that makes no dead letter.
func outage(s *scene) {
	v := startService(s, consuming{Defaults: true})
	v.do("away")
	first := s.putInput("a")
	for _, payload := range []string{"b", "permanent", "c"} {
		s.putInput(payload)
	}

	s.receive(v.calls, first)
	for began := time.Now(); time.Since(began) < time.Minute; {
		s.receive(v.calls, first)
	}
	v.do("back")
	s.awaitGroup([]string{"a", "b", "c"}, []string{"permanent"})
	v.awaitInspection("", func(i inspection) bool { return i.Handled == 4 && i.Failures > 3 && i.DeadLetters == 1 })
}

// marks has a consumer that gives up after two attempts. It makes only one for a permanent error, and as many as needed
// for a temporary one.
func marks(s *scene) {
	v := startService(s, consuming{})
	v.do("away")
	permanent, temporary := s.putInput("permanent"), s.putInput("temporary")
	s.receive(v.calls, permanent, temporary, temporary, temporary, temporary)
	v.do("back")
	s.awaitGroup([]string{"temporary"}, []string{"permanent"})
}

// poison has an error without a mark that never passes. The message becomes a dead letter, but not before its time.
func poison(s *scene) {
	const after = 2 * time.Second
	startService(s, consuming{Defaults: true, After: after})
	began := time.Now()
	s.putInput("error")
	s.putInput("good")
	s.awaitGroup([]string{"good"}, []string{"error"})
	if took := time.Since(began); took < after {
		s.t.Errorf("the message was a dead letter after %v", took)
	}
}

// ownErrors has a handler that uses the client while the cluster is frozen, and then while it is down. Although the
// consumer gives up after two attempts, the client's own errors make no dead letter.
func ownErrors(s *scene) {
	s.GivenOnly = true
	v := startService(s, consuming{})

	var outputs []string
	for _, begin := range []func() (end func()){s.relay.hold, s.relay.refuse} {
		v.do("block")
		outputs = append(outputs, fmt.Sprint("lookup ", len(outputs)))
		input := s.putInput(outputs[len(outputs)-1])
		s.await("the call of the handler", func() bool { return len(v.calls) > 0 && (<-v.calls).Seq == input.Seq })
		before := v.driver.inspect(control{Group: s.root + "/group"})

		end := begin()
		v.do("unblock")

		// A member may wait for its commit before it counts a failure, so there is no event to wait for.
		wait.Sleep(s.ctx, 3*time.Second)
		end()

		v.awaitInspection("", func(i inspection) bool { return i.Handled > before.Handled || i.DeadLetters > 0 })
		if len(s.loaded("failed/_dead/"+input.Topic)) > 0 {
			s.t.Fatal("an outage of the cluster has made a dead letter")
		}
		s.awaitGroup(outputs, nil)
	}
}

// hungHandler has a handler hang in one of its member's slots. The group still handles the messages of all other slots.
// It has a second member, because the blocking Python client has only one thread for its handler.
func hungHandler(s *scene) {
	o := consuming{
		Group: s.root + "/group", Filter: s.root + "/in/*", Output: s.root + "/out", Slots: 8, Timeout: time.Second,
	}
	hanging, calls := s.library(), make(chan event, 100)
	hanging.control(control{o.Group, "block"})
	go hanging.consume(o, func(e event) { calls <- e })
	hung := s.put(s.message("in/hung", "lookup"))
	s.receive(calls, hung)
	go s.library().consume(o, func(event) {})

	// The second member takes only half of the slots, so put a message into each.
	var want []string
	used := map[int]bool{model.Slot(hung.Topic, o.Slots): true}
	for i := 0; len(used) < o.Slots; i++ {
		m := s.message(fmt.Sprint("in/", i), fmt.Sprint(i))
		if slot := model.Slot(m.Topic, o.Slots); !used[slot] {
			used[slot], want = true, append(want, string(m.Payload))
			s.put(m)
		}
	}
	s.await("the outputs of the other slots", func() bool {
		got := s.loaded("out")
		return !slices.ContainsFunc(want, func(payload string) bool { return !slices.Contains(got, payload) })
	})

	hanging.control(control{o.Group, "unblock"})
	s.await("the last output", func() bool { return slices.Contains(s.loaded("out"), "lookup") })
	must.Equal(s.t, len(s.loaded("out")), o.Slots)
}

// useTokenFile makes later clients read their token from a file. TypeScript and Java use a function for that.
func (s *scene) useTokenFile() {
	s.tokenFile = filepath.Join(s.t.TempDir(), "token")
	must.OK(s.t, s.saveToken(s.token))
}

func (s *scene) saveToken(secret string) error {
	draft := s.tokenFile + ".new"
	return errors.Join(os.WriteFile(draft, []byte(secret+"\n"), 0o600), os.Rename(draft, s.tokenFile))
}

// rotate ends the token's secret, and returns the next one.
func (s *scene) rotate() (secret string) {
	s.t.Helper()
	s.admin(func(c *client.Client) (err error) {
		secret, err = admin.New(c).RotateToken(s.ctx, s.tokenName)
		return err
	})
	return secret
}

// secrets changes a secret before the token's file has the new one. The client says that it is disconnected, and waits
// as in an outage. It then continues with the same producer. A client with a fixed token fails instead.
func secrets(s *scene) {
	fixed := s.dial()
	s.useTokenFile()
	s.Watch = true
	v := operated{serviceScene: startService(s, consuming{})}
	p := v.driver.publisher(publishing{Producer: "p"})
	inputs := reading{Filter: s.root + "/in"}
	events, fixedEvents := follow(v.driver, inputs), follow(fixed, inputs)
	<-events // the input of startService
	<-fixedEvents
	s.receive(events, s.publish(p, s.message("in", "a")))
	<-fixedEvents
	v.awaitState("connected")

	secret := s.rotate()
	s.receive(fixedEvents, event{Kind: denied})
	s.expect(fixed.latest(s.root), event{Kind: denied})
	s.expect(fixed.publisher(publishing{})(s.message("in", "denied")), event{Kind: denied})

	b := s.message("in", "b")
	outcome := start(p, b)
	v.awaitState("disconnected")
	s.quiet(outcome, time.Second)

	must.OK(s.t, s.saveToken(secret))
	s.receive(events, s.acked(<-outcome, b))
	v.awaitState("connected")
	s.awaitGroup([]string{"a", "b"}, nil)
	s.expect(v.driver.feed(publishing{Producer: "p"}).open(), event{Kind: end, Seq: 2})
}

// pauses pauses a consumer. It keeps its slot, shows its lag, and can stop without being resumed.
func pauses(s *scene) {
	v := startService(s, consuming{})
	v.do("pause")
	a, b := s.putInput("a"), s.putInput("b")
	v.awaitInspection("lag", func(i inspection) bool { return i.Lag == 2 && slices.Equal(i.Slots, []int{0}) })
	s.quiet(v.calls, time.Second)

	v.do("resume")
	s.receive(v.calls, a, b)
	s.awaitGroup([]string{"a", "b"}, nil)

	v.do("pause")
	s.putInput("c")
	v.do("stop")
	<-v.ended
	v.awaitInspection("lag", func(i inspection) bool {
		return i.Lag == 1 && len(i.Slots) == 0 && i.Handled == 3 && i.Failures == 0 && i.Received >= 3
	})
}

func (d *processDriver) control(c control) event {
	return d.call(processCall{Name: "control", Control: c}, nil)
}

func (d *processDriver) inspect(c control) (i inspection) {
	answer := d.call(processCall{Name: "inspect", Control: c}, nil)
	if err := json.Unmarshal([]byte(answer.Text), &i); err != nil {
		i.State = fmt.Sprint(answer, answer.Text)
	}
	return i
}

func (d *processDriver) burst(m message, o burst, report func(event)) event {
	return d.call(processCall{Name: "publish_many", Topic: []byte(m.Topic), Payload: m.Payload, Burst: o}, report)
}

// goService is what the Go driver keeps between calls.
type goService struct {
	mu        sync.Mutex
	changes   []string
	consumer  *client.Consumer
	stop      context.CancelFunc
	away      bool
	blocked   atomic.Bool
	publisher *client.Publisher
}

func (g *goService) onState(s client.State) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.changes = append(g.changes, string(s))
}

// useDatabase returns the error of a handler for a payload.
func (g *goService) useDatabase(in client.Input) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch payload := string(in.Payload); {
	case payload == "permanent" && in.Letter == 0:
		return fmt.Errorf("wrapped: %w", client.Permanent(client.Temporary(errors.New("bad"))))
	case payload == "temporary" && g.away:
		return fmt.Errorf("wrapped: %w", client.Temporary(client.Permanent(errors.New("away"))))
	case g.away:
		return errors.New("away")
	}
	return nil
}

func (d goDriver) control(c control) event {
	if c.Action == "close" {
		d.client.Close()
		return event{Kind: end}
	}

	g := &d.service
	g.mu.Lock()
	defer g.mu.Unlock()
	switch c.Action {
	case "pause":
		g.consumer.Pause()
	case "resume":
		g.consumer.Resume()
	case "stop":
		g.stop()
	case "away", "back":
		g.away = c.Action == "away"
	case "block", "unblock":
		g.blocked.Store(c.Action == "block")
	}
	return event{Kind: end}
}

func (d goDriver) inspect(c control) inspection {
	d.service.mu.Lock()
	changes, consumer := slices.Clone(d.service.changes), d.service.consumer
	d.service.mu.Unlock()

	all, own := d.client.Stats(), consumer.Stats()
	i := inspection{
		State: string(d.client.State()), Changes: changes,
		Published: all.Published, Received: all.Received, Retries: all.Retries,
		Slots: consumer.Slots(), Handled: own.Handled, Failures: own.Failures, DeadLetters: own.DeadLetters,
	}
	if c.Action == "lag" {
		lag, _ := consumer.Lag(d.ctx) // after an error, the scenario asks again
		i.Lag = lag.Messages.Estimate
	}
	return i
}

func (d goDriver) burst(m message, o burst, report func(event)) event {
	d.service.mu.Lock()
	if d.service.publisher == nil {
		d.service.publisher = must.Get(d.client.Publisher(client.PublisherOptions{}))
	}
	p := d.service.publisher
	d.service.mu.Unlock()

	var calls sync.WaitGroup
	for i := range o.Calls {
		calls.Go(func() {
			ctx, cancel := d.ctx, func() {}
			if o.Timeout != 0 {
				ctx, cancel = context.WithTimeout(ctx, o.Timeout)
			}
			defer cancel()

			payload := fmt.Append(slices.Clone(m.Payload), i)
			e := goOutcome(p.Publish(ctx, client.Message{Topic: m.Topic, Payload: payload}).Wait(ctx))
			switch {
			case e.Kind == duplicate:
				e.Kind = stored
			case e.Kind == unavailable && ctx.Err() != nil: // the end of a context doesn't withdraw a message
				e.Kind = uncertain
			}
			e.Payload = payload
			report(e)
		})
	}
	calls.Wait()
	return event{Kind: end}
}
