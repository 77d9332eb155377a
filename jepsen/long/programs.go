package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/client/machine"
	"chorale/internal/wait"
)

// These are the names of the programs that copy the live messages.
const (
	goGroup     = "long/groups/go"
	pythonGroup = "long/groups/python"
	service     = "long/billing"
)

// badTopics has the messages that no program can handle. Each release of the groups reads one of these topics.
const badTopics = "long/bad/"

// deployed returns a reader that runs the current release of a program. It stops that when there is a newer one.
func (r *rig) deployed(program func(ctx context.Context, release int) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for ctx.Err() == nil {
			release := r.release.Load()
			running, stop := context.WithCancel(ctx)
			go func() {
				defer stop()
				wait.Until(running, retryEvery, func() bool { return r.release.Load() > release })
			}()
			if err := program(running, int(release)); running.Err() == nil {
				return fmt.Errorf("release %d has ended: %v", release, err)
			}
		}
		return nil
	}
}

// layoutOf returns the number of slots of both groups in a release, and the topic that only this release reads.
func layoutOf(release int) (slots int, bad string) {
	return []int{4, 8, 3, 6}[release%4], fmt.Sprint(badTopics, release)
}

// redeploy restarts the service, and gives the groups other slots and filters. It then holds up all three with a bad
// message. Each must go on after one command.
func (r *rig) redeploy(ctx context.Context) error {
	slots, bad := layoutOf(int(r.release.Add(1)))
	for _, name := range []string{goGroup, pythonGroup} { // a new filter begins at the end of the stream
		if err := wait.Retry(ctx, retryEvery, func() error {
			g, err := r.operator.Group(ctx, name, client.DescribeOptions{})
			if err == nil && (len(g.Slots) != slots || !slices.Contains(g.Filters, bad)) {
				return fmt.Errorf("%s still has %d slots and the filters %s", name, len(g.Slots), g.Filters)
			}
			return err
		}); err != nil {
			return err
		}
	}
	seq, err := publish(ctx, r.operator, client.PublisherOptions{}, client.Message{Topic: bad})
	if err != nil {
		return err
	}
	for _, name := range []string{goGroup, pythonGroup, service} {
		if err := wait.Retry(ctx, retryEvery, func() error {
			held, err := r.operator.PreviewSkip(ctx, name, 0)
			if err == nil && held.Seq != seq {
				return fmt.Errorf("%s is held up by %+v, want seq %d", name, held, seq)
			}
			return err
		}); err != nil {
			return err
		}
		skip := func() error { return r.chorale(ctx, "groups", "skip", name, fmt.Sprint(seq), "--yes") }
		if err := wait.Retry(ctx, time.Second, skip); err != nil {
			return err
		}
	}
	return nil
}

// consumeGo runs a group that copies the live messages and the orders. One member stays, and others come and go.
func (r *rig) consumeGo(ctx context.Context, release int) error {
	var guests sync.WaitGroup
	defer guests.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	guests.Go(func() {
		for i := 1; wait.Sleep(ctx, 10*time.Second); i++ {
			stay, leave := context.WithTimeout(ctx, 10*time.Second)
			began := r.now()
			if err := r.member(stay, fmt.Sprint("guest", i), release); err != nil && stay.Err() == nil {
				r.note(kindClient, "a guest of the Go group", err.Error(), began)
			}
			leave()
		}
	})
	return r.member(ctx, "resident", release)
}

func (r *rig) member(ctx context.Context, name string, release int) error {
	c, err := r.dial(r.cluster, r.tokens["go"])
	if err != nil {
		return err
	}
	defer c.Close()
	slots, bad := layoutOf(release)
	o := client.ConsumeOptions{Group: client.GroupOptions{
		Name: goGroup, Filters: []string{liveTopics + "**", orders, bad}, Slots: slots, KeyLevels: 3, Member: name,
	}}
	o.OnFailure = func(client.Input, error) {} // redeploy looks for the failure
	return c.Consume(ctx, o, func(_ context.Context, in client.Input) ([]client.Message, error) {
		if in.Topic == bad {
			return nil, errors.New("the message is bad")
		}
		if rest, live := strings.CutPrefix(in.Topic, liveTopics); live {
			return []client.Message{{Topic: "long/out/go/" + rest, Payload: in.Payload}}, nil
		}
		return []client.Message{{Topic: in.Topic + "/shipped", Payload: in.Payload}}, nil
	})
}

// runService runs a service whose state, snapshots and outputs have the names of customers.
func (r *rig) runService(ctx context.Context, _ int) error {
	c, err := r.dial(r.cluster, r.tokens["go"])
	if err != nil {
		return err
	}
	defer c.Close()
	o := machine.Options{Name: service, Filters: []string{liveTopics + "**", orders, badTopics + "*"}, Version: "1"}
	o.Logger = slog.New(slog.DiscardHandler)
	s, err := machine.New(c, func() *billing { return &billing{map[string]int{}, map[string]uint64{}} }, o)
	if err != nil {
		return err
	}
	return s.Run(ctx)
}

// billing implements machine.State. It counts the orders of each customer. It copies a live message only if the state
// has the previous one, so the reader of the copies notices a wrong state.
type billing struct {
	Orders map[string]int
	Last   map[string]uint64 // the number of each source's last message
}

func (b *billing) Apply(e *machine.Event) {
	switch source, number, live := parsePayload(e.Payload); {
	case e.Deleted != nil:
		maps.DeleteFunc(b.Orders, func(topic string, _ int) bool { return e.Deleted.Matches(topic) })
	case strings.HasPrefix(e.Topic, badTopics):
		clear(b.Last) // no later state may have this
		panic("the message is bad")
	case live:
		if number == b.Last[source]+1 {
			e.Publish(client.Message{Topic: "long/out/service/" + source, Payload: e.Payload})
		}
		b.Last[source] = number
	default:
		b.Orders[strings.Clone(e.Topic)]++
		bill := fmt.Appendf(nil, "%s #%d", e.Payload, b.Orders[e.Topic])
		e.Publish(client.Message{Topic: e.Topic + "/bill", Payload: bill})
	}
}

func (b *billing) Save(w io.Writer) error { return json.NewEncoder(w).Encode(b) }

func (b *billing) Load(r io.Reader) error { return json.NewDecoder(r).Decode(b) }
