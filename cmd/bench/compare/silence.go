package main

import (
	"context"
	"fmt"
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
	settings string // "" for the recommended ones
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

	var clients []failoverClient
	var names []string
	for i, role := range []string{"the leader", "a follower"} {
		connected, err := r.FailoverClients((leader + i) % nodes)
		if err != nil {
			return err
		}
		for _, c := range connected {
			defer c.close()
			if err := await(ctx, c.publish); err != nil {
				return err
			}
			clients = append(clients, c)
			names = append(names, fmt.Sprintf("client of %s%s, s", role, c.settings))
		}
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

	for i, name := range names {
		r.record(name, pauses[i].Seconds())
	}
	return nil
}

func (c *chorale) LeaderIndex(ctx context.Context) (int, error) {
	leader, err := c.Leader(ctx)
	return slices.Index(c.Nodes, leader), err
}

// FailoverClients returns one client with the default timeouts.
func (c *chorale) FailoverClients(node int) ([]failoverClient, error) {
	conn, err := client.Dial([]string{c.Nodes[node].API}, client.Options{Nodes: client.GivenFirst})
	if err != nil {
		return nil, err
	}
	p, err := conn.Publisher(client.PublisherOptions{})
	if err != nil {
		return nil, err
	}

	publish := func(ctx context.Context) error {
		_, err := p.Publish(ctx, client.Message{Topic: silenceTopic}).Wait(ctx)
		return err
	}
	return []failoverClient{{publish: publish, close: func() { conn.Close() }}}, nil
}

func (j *jetStream) LeaderIndex(ctx context.Context) (int, error) { return j.leader(ctx, stream) }

// FailoverClients returns two clients. NATS notices a silent server by unanswered pings, which it sends every two
// minutes by default. The first client has the settings from "Ping/Pong Protocol" in the documentation of NATS. The
// second shows what much more frequent pings achieve.
func (j *jetStream) FailoverClients(node int) (clients []failoverClient, err error) {
	for _, pings := range []struct {
		settings    string
		every       time.Duration
		outstanding int
	}{
		{"", 20 * time.Second, 5},
		{" that pings each second", time.Second, 2},
	} {
		conn, err := nats.Connect(j.urls[node], nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond),
			nats.PingInterval(pings.every), nats.MaxPingsOutstanding(pings.outstanding))
		if err != nil {
			return nil, err
		}
		js, err := jetstream.New(conn)
		if err != nil {
			return nil, err
		}

		publish := func(ctx context.Context) error {
			_, err := js.Publish(ctx, subject(silenceTopic), nil)
			return err
		}
		clients = append(clients, failoverClient{settings: pings.settings, publish: publish, close: conn.Close})
	}
	return clients, nil
}
