package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"time"

	drill "chorale/cmd/bench/crowd"
	"chorale/internal/wait"
)

// This file has the scenarios catch-up and fan-out. They give one server the load that these shapes of `chorale bench
// crowd` have once all clients are live. The clients subscribe before the first message, because core NATS stores
// nothing that they could catch up with.

const (
	// busyWarmUp is how long the stream runs before CPU time and delays are measured. It creates the topics.
	busyWarmUp = 4 * time.Second
	// busyGrace is how long after the end of the stream a message still counts as delivered.
	busyGrace = 2 * time.Second
	// Only one in delaySample delays is recorded, because all clients share the histogram's lock.
	delaySample = 17
)

// busySystems has the systems that take part, and what a reader of the results must know about each.
var busySystems = map[string]string{
	"chorale":      "syncs each message to the disk before it delivers it",
	"nats":         "is core NATS, which stores nothing: a client that is slow or away loses messages",
	"js":           "has a stream per subtree and an ordered consumer per client, and syncs every two minutes",
	"js-republish": "syncs every two minutes, and delivers like core NATS: a client must fetch what it has missed",
}

func printBusyNotes(systems []string) {
	fmt.Println("\nIn catch-up and fan-out, the delay is that of the delivered messages, and the systems differ:")
	for _, name := range systems {
		if note := busySystems[name]; note != "" {
			fmt.Printf("  %s %s.\n", name, note)
		}
	}
}

func isBusy(scenario string) bool { return scenario == "catch-up" || scenario == "fan-out" }

// busyCrowd runs catch-up or fan-out on a new server.
func (r run) busyCrowd(scenario, name string, programs programs, dir string) error {
	s := drill.Stream{Shape: drill.Shapes[scenario], Root: "bank/accounts", Size: 128}
	s.Clients = max(1, int(float64(s.Clients)*r.scale))
	s.Rate = max(1, int(float64(s.Rate)*r.scale))
	r.label = scenario
	r.record("clients", float64(s.Clients))
	r.record("published per second", float64(s.Rate))

	ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout+r.busy)
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	r.system = &chorale{binary: programs.chorale, single: true}
	if name != "chorale" {
		r.system = &busyNATS{jetStream{binary: programs.nats}, name, s}
	}
	defer r.Stop()
	if err := r.Start(ctx, dir); err != nil {
		return err
	}

	tally := &busyTally{
		stream:   s,
		messages: int((busyWarmUp + r.busy).Seconds() * float64(s.Rate)),
		mayLose:  name == "nats" || name == "js-republish",
		delays:   newLatencies(),
	}
	for i := range s.Clients {
		stop, err := r.Subscribe(ctx, 0, s.Filter(s.SubtreeOf(i)), false, tally.addClient(i, fail))
		if err != nil {
			return fmt.Errorf("subscribe client %d: %w", i, err)
		}
		defer stop()
	}

	begin := time.Now().Add(time.Second) // the publisher needs a moment to start
	tally.begin.Store(&begin)
	p := busyPublisher{System: name, Address: r.Address(0), Stream: s, Begin: begin, Messages: tally.messages}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := p.runInSubprocess(ctx); err != nil {
			fail(fmt.Errorf("publish: %w", err))
		}
	}()

	err := r.measureBusy(ctx, tally)
	cancel() // kills a publisher that has fallen behind
	<-ended
	return err
}

// measureBusy waits until the stream has ended, and records the results.
func (r run) measureBusy(ctx context.Context, t *busyTally) error {
	wait.Sleep(ctx, time.Until(t.begin.Load().Add(busyWarmUp)))
	before, errBefore := measure(r)
	receivedBefore := t.received.Load()

	wait.Sleep(ctx, r.busy)
	after, errAfter := measure(r)
	received := t.received.Load() - receivedBefore

	wait.Sleep(ctx, busyGrace)
	if err := cmp.Or(context.Cause(ctx), errBefore, errAfter); err != nil {
		return err
	}
	if received == 0 {
		return errors.New("nothing was delivered after the warm-up: lower -scale, or raise -for")
	}

	r.record("server's CPU per delivery, µs", (after.cpu-before.cpu)*1e6/float64(received))
	r.record("median delay, ms", t.delays.percentile(50))
	r.record("delivered, %", 100*float64(t.received.Load())/float64(t.wanted))
	return nil
}

// busyTally checks and counts what all clients get.
type busyTally struct {
	stream   drill.Stream
	messages int  // the length of the stream
	mayLose  bool // the system doesn't promise to deliver each message
	begin    atomic.Pointer[time.Time]

	wanted   int // deliveries, including those of the warm-up
	received atomic.Int64
	delays   *latencies // of what arrives after the warm-up, from when it was due
}

// addClient returns the function that takes a client's messages. It calls fail for a wrong one.
func (t *busyTally) addClient(client int, fail func(error)) func(payload []byte) {
	s := t.stream
	subtree := s.SubtreeOf(client)
	t.wanted += (t.messages - subtree + s.Subtrees - 1) / s.Subtrees

	next := subtree
	var want []byte
	return func(payload []byte) {
		number, _, _ := bytes.Cut(payload, []byte(" "))
		n, _ := strconv.Atoi(string(number)) // a damaged number fails the comparison
		if afterGap := n > next && n%s.Subtrees == subtree; afterGap && t.mayLose {
			next = n
		}
		if want = s.AppendPayload(want[:0], next); !bytes.Equal(payload, want) {
			fail(fmt.Errorf("client %d got the message %.24q, want %.24q", client, payload, want))
			return
		}
		next += s.Subtrees

		if t.received.Add(1)%delaySample != 0 {
			return
		}
		if elapsed := time.Since(*t.begin.Load()); elapsed >= busyWarmUp {
			t.delays.add(elapsed - s.Due(n))
		}
	}
}

// publisherVariable is the environment variable that makes this program a busyPublisher. Its value is JSON.
const publisherVariable = "COMPARE_PUBLISHER"

// busyPublisher publishes a stream. It has its own process, so that it doesn't wait behind the crowd's goroutines.
type busyPublisher struct {
	System, Address string
	Stream          drill.Stream
	Begin           time.Time
	Messages        int
}

func (p busyPublisher) runInSubprocess(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	description, err := json.Marshal(p)
	if err != nil {
		return err
	}

	cmd := exec.CommandContext(ctx, self)
	cmd.Env = append(os.Environ(), publisherVariable+"="+string(description))
	cmd.Stderr = os.Stderr
	return cmd.Run()
}

// runPublisher is the main function of the publisher's process.
func runPublisher(description string) (err error) {
	var p busyPublisher
	if err := json.Unmarshal([]byte(description), &p); err != nil {
		return fmt.Errorf("read %s: %w", publisherVariable, err)
	}

	var out publisher
	if p.System == "chorale" {
		out, err = newChoralePublisher(p.Address)
	} else {
		out, err = newBusyNATSPublisher(p.Address, p.System)
	}
	if err != nil {
		return err
	}

	var payload []byte
	for n := 0; n < p.Messages && err == nil; n++ {
		time.Sleep(time.Until(p.Begin.Add(p.Stream.Due(n))))
		payload = p.Stream.AppendPayload(payload[:0], n)
		err = out.Publish(p.Stream.Topic(n), payload, nil)
	}
	return errors.Join(err, out.Close())
}
