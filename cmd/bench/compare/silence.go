package main

import (
	"context"
	"slices"
	"syscall"
	"time"

	"chorale/client"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
)

// This file has the scenario silence. It freezes the leader's process, whose sockets then stay open like those of a
// machine that has lost its power. Unlike in the scenario failover, the publishers are connected before the fault, and
// must notice it by themselves.

// failoverClient is a publisher that begins at one node, and can move to the others.
type failoverClient struct {
	// publish stores one message, and waits for the acknowledgement.
	publish func(context.Context) error
	close   func()
}

const silenceTopic = "app/silence"

// silence measures how long publishing stops for the clients of a silent leader, and for those of a follower.
func (r *run) silence(ctx context.Context) error {
	r.label = "leader silent"
	if _, err := r.steady(ctx, 500, r.busy); err != nil {
		return err
	}
	leader, err := r.LeaderIndex(ctx)
	if err != nil {
		return err
	}

	roles := []string{"the leader", "a follower"}
	var clients []failoverClient
	for i := range roles {
		c, err := r.FailoverClient((leader + i) % nodes)
		if err != nil {
			return err
		}
		defer c.close()
		if err := await(ctx, c.publish); err != nil {
			return err
		}
		clients = append(clients, c)
	}
	time.Sleep(time.Second) // the clients learn of the other nodes

	pid := r.PIDs()[leader]
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		return err
	}
	defer syscall.Kill(pid, syscall.SIGCONT)
	begun := time.Now()
	time.Sleep(50 * time.Millisecond) // until all its threads have stopped

	pauses := make([]time.Duration, len(clients))
	var g errgroup.Group
	for i, c := range clients {
		g.Go(func() error {
			err := await(ctx, c.publish)
			pauses[i] = time.Since(begun)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}

	for i, role := range roles {
		r.record("client of "+role+", s", pauses[i].Seconds())
	}
	return nil
}

func (c *chorale) LeaderIndex(ctx context.Context) (int, error) {
	leader, err := c.Leader(ctx)
	return slices.Index(c.Nodes, leader), err
}

// FailoverClient returns a client with the default timeouts.
func (c *chorale) FailoverClient(node int) (failoverClient, error) {
	conn, err := client.Dial([]string{c.Nodes[node].API}, client.Options{Nodes: client.GivenFirst})
	if err != nil {
		return failoverClient{}, err
	}
	p, err := conn.Publisher(client.PublisherOptions{})
	if err != nil {
		return failoverClient{}, err
	}

	publish := func(ctx context.Context) error {
		_, err := p.Publish(ctx, client.Message{Topic: silenceTopic}).Wait(ctx)
		return err
	}
	return failoverClient{publish: publish, close: func() { conn.Close() }}, nil
}

func (j *jetStream) LeaderIndex(ctx context.Context) (int, error) { return j.leader(ctx, stream) }

// FailoverClient returns a client that pings every second. NATS notices a silent server by unanswered pings, which it
// sends every two minutes by default. With that default, the scenario would only measure a timeout.
func (j *jetStream) FailoverClient(node int) (failoverClient, error) {
	conn, err := nats.Connect(j.urls[node], nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond),
		nats.PingInterval(time.Second), nats.MaxPingsOutstanding(2))
	if err != nil {
		return failoverClient{}, err
	}

	js, err := jetstream.New(conn)
	publish := func(ctx context.Context) error {
		_, err := js.Publish(ctx, subject(silenceTopic), nil)
		return err
	}
	return failoverClient{publish: publish, close: conn.Close}, err
}
