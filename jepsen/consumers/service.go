package consumers

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"maps"
	"strings"
	"time"

	"chorale/client"
	"chorale/client/machine"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
)

// snapshotEvery is short, so that most instances start from a snapshot.
const snapshotEvery = 2 * time.Second

// valueBytes is how much of a payload the service keeps.
const valueBytes = 24

// adder is the state of the service.
type adder struct {
	Sum   history.Sum
	Fired bool // the timer has fired since the last input
	// Values has the beginning of the last payload of each topic, so that snapshots have what an erasure must remove.
	Values map[string]string

	member Member
}

// Apply implements machine.State.
func (a *adder) Apply(e *machine.Event) {
	if e.Timer != "" {
		a.Fired = true
		return
	}
	in := record.Message(e.Delivery)
	switch d := e.Deleted; {
	case d != nil:
		maps.DeleteFunc(a.Values, func(topic, _ string) bool { return d.Matches(topic) })
		if d.Seq == a.Sum.Input { // there is an event for each filter that it concerns
			return
		}
		in = record.Message(client.Delivery{Seq: d.Seq, Time: d.Time, Topic: history.DeletionTopic})
	case a.member.Work.Panics(in):
		a.Sum.Hash++ // no later state may have this
		panic(errBadInput)
	default:
		a.Values[strings.Clone(e.Topic)] = strings.TrimRight(string(e.Payload[:min(len(e.Payload), valueBytes)]), "\x00")
	}
	due := a.Sum.Due
	a.Sum = a.Sum.Add(in, a.Fired)
	a.Fired = false
	if a.Sum.Due != due {
		e.SetTimer("due", time.Unix(0, a.Sum.Due))
	}
	a.report()
	e.Publish(client.Message{Topic: history.SumTopic, Payload: a.Sum.Payload()})
}

func (a *adder) report() {
	a.member.Report(Event{State: &history.State{Member: a.member.Name, Sum: a.Sum}})
}

// Save implements machine.State.
func (a *adder) Save(w io.Writer) error { return json.NewEncoder(w).Encode(a) }

// Load implements machine.State.
func (a *adder) Load(r io.Reader) error {
	err := json.NewDecoder(r).Decode(a)
	if err == nil && a.Sum.Count > 0 {
		a.member.Report(Event{Loaded: true})
		a.report()
	}
	return err
}

// serve runs an instance of the service.
func (m Member) serve(ctx context.Context, c *client.Client) error {
	s, err := machine.New(c, func() *adder { return &adder{Values: map[string]string{}, member: m} }, machine.Options{
		Name: history.Service, Filters: m.Work.Summed, Version: "1", SnapshotEvery: snapshotEvery,
		Member: m.Name, Timeout: m.Timeout, Logger: cmp.Or(m.Logger, slog.New(slog.DiscardHandler)),
	})
	if err != nil {
		return err
	}
	return s.Run(ctx)
}
