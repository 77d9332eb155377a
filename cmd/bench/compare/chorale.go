package main

import (
	"context"
	"errors"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/jepsen/procs"
)

// The comparison's scenarios drive Chorale and NATS JetStream through one interface, system, so that both do the same
// work. This file is Chorale's side. In both systems, publishers connect to the leader, which saves a hop.

// chorale is the system that runs real Chorale nodes, and drives them through the Go client.
type chorale struct {
	binary string
	flags  []string
	single bool // one node instead of three
	secure bool // the nodes have TLS, and publishers have a token

	*procs.Cluster
	token string
}

func (c *chorale) Start(ctx context.Context, dir string) (err error) {
	size := nodes
	if c.single {
		size = 1
	}
	c.Cluster, err = procs.New(c.binary, dir, size, c.flags...)
	if err == nil && c.secure {
		err = c.Secure()
	}
	if err == nil {
		err = c.Cluster.Start(ctx)
	}
	if err == nil && c.secure {
		_, c.token, err = c.CreateToken(ctx, "app/**")
	}
	return err
}

func (c *chorale) Address(node int) string { return c.Nodes[node].API }

func (c *chorale) Stop() {
	if c.Cluster != nil {
		c.Cluster.Stop()
	}
}

func (c *chorale) PIDs() (out []int) {
	for _, n := range c.Nodes {
		if n.Running() {
			out = append(out, n.PID())
		}
	}
	return out
}

func (c *chorale) KillLeader(ctx context.Context) error {
	leader, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	return leader.Kill()
}

func (c *chorale) Publisher(ctx context.Context) (publisher, error) {
	leader, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}
	if !c.secure {
		return newChoralePublisher(leader.API)
	}

	conn, err := dialWithToken(c.Cluster, leader, c.token)
	if err != nil {
		return nil, err
	}
	out, err := conn.Publisher(client.PublisherOptions{})
	return &choralePublisher{client: conn, out: out}, err
}

func (c *chorale) pythonAccess(ctx context.Context) (pythonAccess, error) {
	leader, err := c.Leader(ctx)
	if err != nil {
		return pythonAccess{}, err
	}
	options := map[string]string{"tls_ca": c.Certs.Files(leader.Name).CA, "token": c.token}
	return pythonAccess{System: "chorale", Address: leader.HTTP, Options: options}, nil
}

// awaitDueMerges waits until no node has a merge left that is due, and returns when the last one has ended. An idle
// node also begins optional merges, which a lasting load would never get.
func (c *chorale) awaitDueMerges(ctx context.Context) (ended time.Time, err error) {
	var nodes []*client.Client
	for _, n := range c.Nodes {
		conn, err := procs.Dial(n)
		if err != nil {
			return ended, err
		}
		defer conn.Close()
		nodes = append(nodes, conn)
	}

	noneIsDue := func(s *api.GetStatusResponse) bool { return s.GetHistory().GetBacklog() == 0 }
	err = awaitStatus(ctx, noneIsDue, nodes...)
	return time.Now().Add(-statusLasts), err
}

func newChoralePublisher(address string) (publisher, error) {
	conn, err := client.Dial([]string{address}, client.Options{Nodes: client.GivenFirst})
	if err != nil {
		return nil, err
	}

	out, err := conn.Publisher(client.PublisherOptions{})
	return &choralePublisher{client: conn, out: out}, err
}

type choralePublisher struct {
	client *client.Client
	out    *client.Publisher
	failed error // accessed only by callbacks until out is closed
}

func (p *choralePublisher) Publish(topic string, payload []byte, acknowledged func()) error {
	return p.out.PublishFunc(context.Background(), client.Message{Topic: topic, Payload: payload},
		func(_ client.Ack, err error) {
			if err != nil {
				p.failed = errors.Join(p.failed, err)
			} else if acknowledged != nil {
				acknowledged()
			}
		})
}

func (p *choralePublisher) PublishAndWait(ctx context.Context, topic string, payload []byte) error {
	_, err := p.out.Publish(ctx, client.Message{Topic: topic, Payload: payload}).Wait(ctx)
	return err
}

func (p *choralePublisher) Close() error {
	return errors.Join(p.out.Close(context.Background()), p.failed, p.client.Close())
}

// Subscribe starts at the oldest message if all is set, and otherwise with the next new one.
func (c *chorale) Subscribe(
	ctx context.Context, node int, filter string, all bool, receive func([]byte),
) (stop func(), err error) {
	conn, err := procs.Dial(c.Nodes[node])
	if err != nil {
		return nil, err
	}

	from := client.Tip()
	if all {
		from = client.First()
	}
	s, err := conn.Subscribe(ctx, client.SubscribeOptions{Filters: []string{filter}, From: from})
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			b, err := s.NextBatch(ctx)
			if err != nil {
				return // the subscription was stopped; the caller notices missing messages
			}
			for m := range b.All() {
				receive(m.Payload)
			}
			b.Release()
		}
	}()

	return func() {
		s.Close()
		<-done
		conn.Close()
	}, nil
}
