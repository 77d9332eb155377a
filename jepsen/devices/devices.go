// Package devices has the MQTT clients of the simulation and of chorale-chaos. They record a history.MQTT, and
// check.MQTT judges it.
//
// The clients send single packets instead of using a library. So they can stop in the middle of an exchange, keep a
// replaced connection open, and run in virtual time.
package devices

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
	"chorale/node/mqtt/packet"
)

// The prefixes of the topics. Only stateTopics have retained messages.
const (
	dataTopics  = history.MQTTRoot + "data/"
	stateTopics = history.MQTTRoot + "state/"
	willTopics  = history.MQTTRoot + "wills/"
)

const (
	// visitors is how many clients are only there for their wills at any time.
	visitors = 2
	// A node that was cut off may still handle a CONNECT that its client has given up. The will follows within lateWills.
	lateWills  = 3 * time.Second
	retryEvery = 100 * time.Millisecond
)

// Options describe a fleet.
type Options struct {
	Seed     uint64
	Devices  int           // how many clients publish; two of three also subscribe
	Pause    time.Duration // the mean time between two messages of a device
	Nodes    []string      // their names
	Recorder *history.Recorder
	// Horizon, if not nil, returns a seq that no node has passed. It is needed if messages can be removed.
	Horizon func() uint64
	// Postponed, if not nil, reports whether a node has postponed the retained messages of a client. Without it, that is
	// assumed for each subscription that was slow enough.
	Postponed func(client string) bool
	// Dial opens a connection to the MQTT port of a node. It must be safe for concurrent use.
	Dial func(ctx context.Context, node string) (net.Conn, error)
}

// Fleet is a set of running clients.
// It is unrelated to the kind of token that has this name.
type Fleet struct {
	Options
	calmed  chan struct{} // closed when the faults have ended
	abort   context.CancelFunc
	running sync.WaitGroup
	errs    []error // one for each goroutine
	looks   atomic.Int64
}

// Start starts the clients. Call Finish to end them.
func Start(o Options) *Fleet {
	if o.Horizon == nil {
		o.Horizon = func() uint64 { return 0 }
	}

	ctx, abort := context.WithCancel(context.Background())
	f := &Fleet{Options: o, calmed: make(chan struct{}), abort: abort, errs: make([]error, o.Devices+visitors)}
	o.Recorder.MQTT(func(*history.MQTT, uint64) {}) // creates the record, even if no client ever connects

	random := func(i int) *rand.Rand { return rand.New(rand.NewPCG(o.Seed, uint64(i))) }
	for i := range o.Devices {
		d := f.newDevice(i, random(i))
		f.running.Go(func() { f.errs[i] = d.run(ctx) })
	}
	for i := o.Devices; i < len(f.errs); i++ {
		f.running.Go(func() { f.errs[i] = f.visit(ctx, fmt.Sprint("visitor", i-o.Devices+1), random(i)) })
	}
	f.running.Go(func() { f.observe(ctx, random(len(f.errs))) })
	return f
}

// newDevice returns a device with a persistent session and QoS 2, one with QoS 1, and one with clean sessions, in turn.
func (f *Fleet) newDevice(i int, rng *rand.Rand) *device {
	d := &device{fleet: f, rng: rng, qos: byte(2 - i%3), unreleased: map[uint16]bool{}, profile: profile{
		id: fmt.Sprint("device", i+1), version: pickVersion(rng), persistent: i%3 < 2,
		willQoS: pick[byte](rng, 1, 2), window: pick[uint16](rng, 0, 3, 10),
	}}
	if d.persistent && d.version == packet.V5 {
		d.willDelay = pick[uint32](rng, 0, 0, 1)
	}
	return d
}

func (f *Fleet) calm() bool { return wait.Closed(f.calmed) }

// Finish ends the clients. Call it once, when a majority of the nodes works again. It waits until each device has all
// its answers and messages, and the stream has all due wills. If ctx ends first, the error wraps ctx.Err().
func (f *Fleet) Finish(ctx context.Context, read Stream) error {
	defer f.abort()
	defer context.AfterFunc(ctx, f.abort)()

	close(f.calmed)
	f.running.Wait()
	if err := errors.Join(f.errs...); err != nil {
		return fmt.Errorf("%v: %w", err, ctx.Err())
	}
	return f.awaitWills(ctx, read)
}

// ReadRetained gets the retained messages from each node. Call it after Finish, when all nodes work again. The cluster
// stores no more messages of the clients afterwards. If ctx ends first, the error wraps ctx.Err().
func (f *Fleet) ReadRetained(ctx context.Context) error {
	for _, node := range f.Nodes {
		if !wait.Until(ctx, retryEvery, func() bool { return f.look(ctx, node, packet.V5) }) {
			return fmt.Errorf("%s doesn't deliver the retained messages: %w", node, ctx.Err())
		}
	}
	wait.Sleep(ctx, lateWills)
	return ctx.Err()
}

// Stream returns at least the wills that the cluster has stored so far.
type Stream func(context.Context) ([]history.Message, error)

// Wills returns the Stream for a cluster that removes no wills.
func Wills(c *client.Client) Stream {
	return func(ctx context.Context) (wills []history.Message, err error) {
		for d, err := range c.Backward(ctx, client.BackwardOptions{Filters: []string{willTopics + "**"}}) {
			if err != nil {
				return nil, err
			}
			wills = append(wills, record.Message(d))
		}
		return wills, nil
	}
}

func (f *Fleet) awaitWills(ctx context.Context, read Stream) error {
	missing := map[string]bool{}
	f.Recorder.MQTT(func(m *history.MQTT, _ uint64) {
		for _, will := range m.DueWills() {
			missing[will.Payload] = true
		}
	})
	defer f.Recorder.MQTT(func(m *history.MQTT, _ uint64) { m.Awaited = true })

	for {
		stream, err := read(ctx)
		for _, m := range stream {
			delete(missing, string(m.Payload()))
		}
		if len(missing) == 0 {
			return nil
		}
		if !wait.Sleep(ctx, 5*retryEvery) {
			return fmt.Errorf("%d wills are missing: %w", len(missing), errors.Join(err, ctx.Err()))
		}
	}
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func pickVersion(rng *rand.Rand) packet.Version { return pick(rng, packet.V311, packet.V5) }

func upTo(rng *rand.Rand, most time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(most)))
}
