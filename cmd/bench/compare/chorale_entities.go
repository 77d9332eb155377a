package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"

	"chorale/client"
)

// This file is Chorale's side of the scenario entities, which compares it with PostgreSQL as an event store. An order's
// events are the messages of its topic. A load returns them with a version, and an append succeeds only if the order
// still has that version.

// choraleOrders is a cluster with a topic per order. All but loadFromFollower use the leader.
type choraleOrders struct {
	chorale
	httpAddress      string
	leader, follower *client.Client
	web              http.Transport
}

func (c *choraleOrders) Fill(ctx context.Context, dir string, orders int) (err error) {
	c.flags = []string{"--tip-size", "16MiB"} // with the default tip, a short run would find most orders in memory
	if err := c.Start(ctx, dir); err != nil {
		return err
	}

	p, err := c.Publisher(ctx)
	if err != nil {
		return err
	}
	for order, event := range orderEvents(orders) {
		if err = p.Publish(orderTopic(order), orderEvent(order, event), nil); err != nil {
			break
		}
	}
	if err := errors.Join(err, p.Close(), c.connect(ctx)); err != nil {
		return err
	}
	return awaitStatus(ctx, compactionIsIdle, c.leader) // like PostgreSQL, which has finished its index
}

func (c *choraleOrders) Secure(ctx context.Context, _ string) (err error) {
	c.Stop()
	if err := c.Cluster.Secure(); err != nil {
		return err
	}
	if err := c.Cluster.Start(ctx); err != nil {
		return err
	}

	_, c.token, err = c.CreateToken(ctx, "shop/**")
	if err != nil {
		return err
	}
	return c.connect(ctx)
}

func (c *choraleOrders) connect(ctx context.Context) error {
	leader, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	c.httpAddress = leader.HTTP
	c.web.MaxIdleConnsPerHost = orderWorkers

	c.leader, err = dialWithToken(c.Cluster, leader, c.token)
	if err != nil {
		return err
	}
	c.follower, err = dialWithToken(c.Cluster, c.Nodes[(slices.Index(c.Nodes, leader)+1)%len(c.Nodes)], c.token)
	return err
}

func (c *choraleOrders) Stop() {
	c.web.CloseIdleConnections()
	for _, conn := range []*client.Client{c.leader, c.follower} {
		if conn != nil {
			conn.Close()
		}
	}
	c.leader, c.follower = nil, nil
	c.chorale.Stop()
}

func (c *choraleOrders) LoadOrder(ctx context.Context, order int) ([][]byte, uint64, error) {
	return loadOrder(ctx, c.leader, order)
}

func (c *choraleOrders) loadFromFollower(ctx context.Context, order int) ([][]byte, uint64, error) {
	return loadOrder(ctx, c.follower, order)
}

func loadOrder(ctx context.Context, c *client.Client, order int) (events [][]byte, version uint64, err error) {
	e, err := c.Load(ctx, orderTopic(order), client.LoadOptions{})
	for _, m := range e.Messages {
		events = append(events, m.Payload)
	}
	return events, e.Version, err
}

func (c *choraleOrders) LastEvent(ctx context.Context, order int) ([]byte, error) {
	m, err := c.leader.Get(ctx, orderTopic(order), client.GetOptions{})
	return m.Payload, err
}

func (c *choraleOrders) Append(ctx context.Context, order int, version uint64, events ...[]byte) error {
	messages := make([]client.Message, len(events))
	for i, payload := range events {
		messages[i].Payload = payload
	}
	_, err := c.leader.Append(ctx, orderTopic(order), version, messages...)
	return err
}

func (c *choraleOrders) loadOverHTTP(ctx context.Context, order int) (events [][]byte, version uint64, err error) {
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.httpAddress+"/v1/load/"+orderTopic(order), nil)
	if err != nil {
		return nil, 0, err
	}
	r, err := c.web.RoundTrip(q)
	if err != nil {
		return nil, 0, err
	}
	defer r.Body.Close()

	body, err := io.ReadAll(r.Body)
	if err != nil || r.StatusCode != http.StatusOK {
		return nil, 0, errors.Join(err, fmt.Errorf("%s: %s", r.Status, body))
	}

	var page struct {
		Messages []struct{ Payload string }
		Version  uint64
	}
	err = json.Unmarshal(body, &page)
	for _, m := range page.Messages {
		events = append(events, []byte(m.Payload))
	}
	return events, page.Version, err
}
