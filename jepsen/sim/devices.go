package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"chorale/jepsen/devices"
	"chorale/jepsen/history"
	"chorale/node/mqtt"
	"chorale/node/service"

	"github.com/hashicorp/go-hclog"
)

// This file gives each simulated node an MQTT port, and runs the MQTT clients of package devices against it.
//
// c.settle shows that all nodes work, by publishing through each. c.sawIf notes an event: a situation that some runs
// must reach. The nemesis injects the random faults, and c.calm ends them.

const (
	mqttPort = ":1883"
	// lastPublishers is the first ID of the publishers that show that all nodes work, before one is lost.
	lastPublishers = 110
)

// serveMQTT accepts MQTT clients until ctx ends. The returned function ends their connections, and waits for that.
func (p *process) serveMQTT(ctx context.Context, log hclog.Logger) (stop func()) {
	var serving sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	// A broker may let live messages pass a client's retained ones. No packet says so, and the checkers must tell that
	// from a loss.
	broker := mqtt.New(mqtt.Options{
		Service: p.service, Log: log, OnPostponed: func(client string) { p.m.c.postponed.Store(client, true) },
	})
	listener := p.host.Listen(mqttPort)
	context.AfterFunc(ctx, func() { listener.Close() })

	serving.Go(func() { _ = broker.Run(ctx) }) // it returns nil
	serving.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			serving.Go(func() { broker.Serve(ctx, conn, service.Credentials{Address: conn.RemoteAddr().String()}) })
		}
	})

	return func() {
		cancel()
		serving.Wait()
	}
}

// startDevices starts the MQTT clients.
func (c *cluster) startDevices() *devices.Fleet {
	var names []string
	for _, m := range c.machines {
		names = append(names, m.name)
	}
	return devices.Start(devices.Options{
		Seed: c.seed, Devices: c.plan.devices, Pause: max(2*c.plan.meanPause, 100*time.Millisecond), Nodes: names,
		Recorder: &c.rec, Horizon: c.horizon,
		Postponed: func(client string) bool {
			_, found := c.postponed.Load(client)
			return found
		},
		Dial: func(ctx context.Context, node string) (net.Conn, error) {
			return c.clients.Dial(ctx, c.net.Find(nodes, slices.Index(names, node))+mqttPort)
		},
	})
}

// finishDevices ends the MQTT clients. Call it when all faults have ended.
func (c *cluster) finishDevices(fleet *devices.Fleet) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*settleWithin)
	defer cancel()

	back, begin := c.loseNode(c.rng("end of devices", 0)), time.Now()
	err := fleet.Finish(ctx, func(context.Context) ([]history.Message, error) {
		truth, _ := c.truth() // unlike a subscription, it has the wills that were removed
		return truth.Stream, nil
	})
	if back != nil {
		c.sawIf(time.Since(begin) > 6*time.Second, "a will waited for a dead node")
		back()
	}

	// While consumers work through a backlog, the node that was lost may catch up only slowly.
	reading, cancel := context.WithTimeout(context.Background(), 4*settleWithin)
	defer cancel()
	if err := errors.Join(err, fleet.ReadRetained(reading)); err != nil {
		c.found("stuck", "the MQTT clients haven't finished after all faults ended: %v", err)
	}
}

// loseNode kills or isolates a node in some runs, so that the others must publish the wills of its clients. The faults
// of the nemesis are too short for that. It returns nil, or the function that brings the node back.
func (c *cluster) loseNode(rng *rand.Rand) (back func()) {
	m := c.machines[rng.IntN(nodes)]
	switch n := rng.IntN(8); {
	case c.plan.replaced: // the others may not be a majority yet
	case n == 0:
		c.settle(lastPublishers)
		c.fault("crash %s until all wills are published", m.name)
		m.crash(true)
		return m.start
	case n == 1:
		c.settle(lastPublishers)
		(&nemesis{c, rng}).isolate(m.index)
		return c.calm
	}
	return nil
}

// lookAtDevices records the events that the MQTT clients saw.
func (c *cluster) lookAtDevices(h *history.MQTT) {
	node, delivered := map[string]string{}, map[[2]string]bool{}
	for _, k := range h.Connections {
		c.sawIf(k.Present && node[k.Client] != k.Node, "an MQTT session moved to another node")
		node[k.Client] = k.Node
		for _, d := range k.Deliveries {
			c.sawIf(d.Retained, "a retained message was delivered")
			c.sawIf(k.Persistent && delivered[[2]string{k.Client, d.Payload}], "a QoS 1 message was delivered again")
			delivered[[2]string{k.Client, d.Payload}] = true
		}
	}

	for _, p := range h.Publishes {
		c.sawIf(p.QoS == 2 && len(p.Sends) > 1, "a QoS 2 message was sent again")
	}
}
