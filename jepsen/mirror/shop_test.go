package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"chorale/client"
	"chorale/client/machine"
)

// This file has the Go programs of TestMonth. For an input in TOPIC, the program NAME stores one output in TOPIC/NAME.

// TestMain also runs these programs: shop ADDRESSES NAME SLOTS FILTER..., with 0 slots for a service.
func TestMain(m *testing.M) {
	if len(os.Args) < 6 || os.Args[1] != "shop" {
		os.Exit(m.Run())
	}
	slots, _ := strconv.Atoi(os.Args[4])
	if err := runProgram(strings.Split(os.Args[2], ","), os.Args[3], slots, os.Args[5:]); err != nil {
		log.Fatal(err)
	}
}

func runProgram(addresses []string, name string, slots int, filters []string) error {
	c, err := client.Dial(addresses, client.Options{})
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if slots == 0 {
		s, err := machine.New(c, func() *tally { return &tally{name: name, counts: map[string]int{}} },
			machine.Options{Name: "shop/" + name, Filters: filters, Version: "1"})
		if err != nil {
			return err
		}
		return s.Run(ctx)
	}
	o := client.ConsumeOptions{Group: client.GroupOptions{Name: "shop/" + name, Filters: filters, Slots: slots}}
	return c.Consume(ctx, o, func(_ context.Context, in client.Input) ([]client.Message, error) {
		if string(in.Payload) == badFor(name) {
			return nil, errors.New("can't parse it")
		}
		return []client.Message{{Topic: in.Topic + "/" + name, Payload: in.Payload}}, nil
	})
}

// badFor returns the payload that a program can't handle.
func badFor(name string) string { return "bad for " + name }

// tally is the state of a service. It numbers the messages of each topic, so its outputs show a wrong state.
type tally struct {
	name   string
	counts map[string]int
}

func (s *tally) Apply(e *machine.Event) {
	if e.Deleted != nil {
		maps.DeleteFunc(s.counts, func(topic string, _ int) bool { return e.Deleted.Matches(topic) })
		return
	}
	s.counts[strings.Clone(e.Topic)]++
	if string(e.Payload) == badFor(s.name) {
		panic("can't parse it")
	}
	payload := fmt.Appendf(nil, "%s #%d", e.Payload, s.counts[e.Topic])
	e.Publish(client.Message{Topic: e.Topic + "/" + s.name, Payload: payload})
}

func (s *tally) Save(w io.Writer) error { return json.NewEncoder(w).Encode(s.counts) }

func (s *tally) Load(r io.Reader) error { return json.NewDecoder(r).Decode(&s.counts) }
