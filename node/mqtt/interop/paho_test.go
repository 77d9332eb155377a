package interop

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"chorale/internal/must"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"
	paho3 "github.com/eclipse/paho.mqtt.golang"
)

// connection is what the tour needs from a client in Go.
type connection struct {
	subscribe func(filter string, qos byte) error
	publish   func(topic string, qos byte, retain bool, payload string) error
	close     func()
}

// dialer connects to a node. The session is persistent if it has an ID. The messages go to lines.
type dialer func(ctx context.Context, to tour, node int, id string, lines chan<- string) (connection, error)

func line(topic string, qos byte, retain bool, payload []byte) string {
	return fmt.Sprintf("%s %d %d %s\n", topic, qos, map[bool]int{true: 1}[retain], payload)
}

func (to tour) url(node int) string {
	if to.websocket {
		return "wss://" + to.nodes[node] + "/mqtt"
	}
	return "tls://" + to.nodes[node]
}

func goTour(dial dialer) func(context.Context, tour) (string, error) {
	return func(ctx context.Context, to tour) (string, error) {
		var out strings.Builder
		for _, stop := range []struct {
			node     int
			id       string
			act      func(connection) error
			messages int
		}{
			{0, to.name, func(c connection) error { return c.subscribe(to.root+"/#", 2) }, 0},
			{1, "", func(c connection) error {
				return errors.Join(c.publish(to.root+"/a", 1, false, "one"), c.publish(to.root+"/a", 2, false, "two"),
					c.publish(to.root+"/r", 1, true, "kept"))
			}, 0},
			{2, to.name, func(connection) error { return nil }, 3},
			{0, "", func(c connection) error { return c.subscribe(to.root+"/#", 2) }, 1},
			{1, "", func(c connection) error { return c.subscribe("$from/first/"+to.root+"/#", 1) }, 4},
		} {
			lines := make(chan string, 100)
			c, err := dial(ctx, to, stop.node, stop.id, lines)
			if err != nil {
				return out.String(), err
			}
			err = stop.act(c)
			for i := 0; i < stop.messages && err == nil; i++ {
				select {
				case line := <-lines:
					out.WriteString(line)
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
			c.close()
			if err != nil {
				return out.String(), err
			}
		}
		return out.String(), nil
	}
}

func dialPaho3(ctx context.Context, to tour, node int, id string, lines chan<- string) (connection, error) {
	o := paho3.NewClientOptions().AddBroker(to.url(node)).SetTLSConfig(tlsConfig(to.files)).SetProtocolVersion(4)
	o.SetClientID(id).SetCleanSession(id == "").SetUsername("any").SetPassword(to.token)
	o.SetDefaultPublishHandler(func(_ paho3.Client, m paho3.Message) {
		lines <- line(m.Topic(), m.Qos(), m.Retained(), m.Payload())
	})
	await := func(t paho3.Token) error {
		select {
		case <-t.Done():
			return t.Error()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	c := paho3.NewClient(o)
	return connection{
		subscribe: func(filter string, qos byte) error { return await(c.Subscribe(filter, qos, nil)) },
		publish: func(topic string, qos byte, retain bool, payload string) error {
			return await(c.Publish(topic, qos, retain, payload))
		},
		close: func() { c.Disconnect(uint(patience.Milliseconds())) },
	}, await(c.Connect())
}

func dialPaho5(ctx context.Context, to tour, node int, id string, lines chan<- string) (connection, error) {
	config := autopaho.ClientConfig{
		ServerUrls: []*url.URL{must.Get(url.Parse(to.url(node)))}, TlsCfg: tlsConfig(to.files),
		ConnectPassword: []byte(to.token), CleanStartOnInitialConnection: id == "",
	}
	config.ClientID = id
	if id != "" {
		config.SessionExpiryInterval = 600
	}
	config.OnPublishReceived = append(config.OnPublishReceived, func(r paho.PublishReceived) (bool, error) {
		lines <- line(r.Packet.Topic, r.Packet.QoS, r.Packet.Retain, r.Packet.Payload)
		return true, nil
	})
	c, err := autopaho.NewConnection(ctx, config)
	if err != nil {
		return connection{}, err
	}
	return connection{
		subscribe: func(filter string, qos byte) error {
			_, err := c.Subscribe(ctx, &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: filter, QoS: qos}}})
			return err
		},
		publish: func(topic string, qos byte, retain bool, payload string) error {
			_, err := c.Publish(ctx, &paho.Publish{Topic: topic, QoS: qos, Retain: retain, Payload: []byte(payload)})
			return err
		},
		close: func() { c.Disconnect(ctx) },
	}, c.AwaitConnection(ctx)
}
