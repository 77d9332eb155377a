package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/devices"
	"chorale/node/mqtt/packet"
)

// connectMQTT connects to a node, modulo the number of nodes. It reports whether the node had the session.
func (r *rig) connectMQTT(ctx context.Context, node int, hello *packet.Connect) (*devices.Conn, bool, error) {
	ctx, cancel := context.WithTimeout(ctx, stallAfter)
	defer cancel()
	raw, err := (&tls.Dialer{Config: r.tls}).DialContext(ctx, "tcp", r.cluster.Nodes[node%len(r.cluster.Nodes)].MQTT)
	if err != nil {
		return nil, false, err
	}
	hello.Username, hello.Password = packet.Some("long"), []byte(r.tokens["mqtt"])
	conn, ack, err := devices.Connect(ctx, raw, hello)
	if err != nil {
		return nil, false, err
	}
	return conn, ack.SessionPresent, nil
}

// exchange sends a packet, and waits for an acknowledgement of the given kind.
func exchange(conn *devices.Conn, p packet.Packet, want packet.Type) error {
	if err := errors.Join(conn.SetDeadline(time.Now().Add(stallAfter)), conn.Send(p)); err != nil {
		return err
	}
	ack, err := devices.Expect[*packet.Ack](conn)
	// A PUBCOMP may say that the ID is unknown, because an earlier connection has released it.
	if err == nil && (ack.Kind != want || ack.Reason.Failed() && want != packet.TypePubcomp) {
		return fmt.Errorf("got %+v, want a %v", *ack, want)
	}
	return err
}

// publishMQTT publishes with QoS 2 in a persistent session of MQTT 3.1.1, one message at a time.
func (r *rig) publishMQTT(ctx context.Context) error {
	var conn *devices.Conn
	node := 2
	// step repeats an exchange on the next node until it succeeds.
	step := func(p packet.Packet, want packet.Type) error {
		limited, cancel := context.WithTimeout(r.alive, patience)
		defer cancel()
		return wait.Retry(limited, retryEvery, func() (err error) {
			began := r.now()
			if conn == nil {
				conn, _, err = r.connectMQTT(limited, node, &packet.Connect{Version: packet.V311, ClientID: "publisher"})
			}
			if err == nil {
				if err = exchange(conn, p, want); err == nil {
					return nil
				}
				conn.Close()
			}
			if again, ok := p.(*packet.Publish); ok {
				again.Dup = true
			}
			conn, node = nil, node+1
			r.note(kindClient, "the MQTT publisher", err.Error(), began)
			return err
		})
	}
	tick := time.Tick(tickEvery)
	for n := uint64(1); wait.For(ctx, tick); n++ {
		id := uint16(n%1000 + 1)
		p := &packet.Publish{QoS: 2, ID: id, Topic: topicOf(liveTopics, "mqtt", n), Payload: payloadOf("mqtt", n, liveBytes)}
		if err := step(p, packet.TypePubrec); err != nil {
			return err
		}
		r.ledger.acknowledge("mqtt", n)
		if err := step(&packet.Ack{Kind: packet.TypePubrel, ID: id}, packet.TypePubcomp); err != nil {
			return err
		}
	}
	if conn == nil {
		return nil
	}
	return errors.Join(conn.Send(&packet.Disconnect{}), conn.Close())
}

// readMQTT follows the live messages with QoS 2 in a persistent session of MQTT 5.
func (r *rig) readMQTT(ctx context.Context, t *tally) error {
	reader := mqttReader{tally: t, unreleased: map[uint16]bool{}}
	for node := 0; wait.Sleep(ctx, retryEvery); node++ {
		hello := &packet.Connect{Version: packet.V5, ClientID: "reader"}
		hello.Properties.SessionExpiry = packet.Some[uint32](3600)
		conn, present, err := r.connectMQTT(ctx, node, hello)
		if err == nil {
			if reader.subscribed && !present {
				conn.Close()
				return errors.New("the cluster has lost the session")
			}
			err = reader.serve(ctx, conn)
		}
		if ctx.Err() == nil {
			r.note(kindClient, "the MQTT reader", err.Error(), r.now())
		}
	}
	return nil
}

type mqttReader struct {
	tally      *tally
	subscribed bool
	unreleased map[uint16]bool
}

// serve reads from a connection until it fails or ctx ends, and closes it.
func (r *mqttReader) serve(ctx context.Context, conn *devices.Conn) (err error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if !r.subscribed {
		all := packet.Subscription{Filter: "$from/first/" + liveTopics + "#", QoS: 2}
		err = conn.Send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{all}})
	}
	var answers []packet.Packet
	for err == nil {
		_ = conn.SetDeadline(time.Now().Add(stallAfter)) // it fails only if Receive does too
		var p packet.Packet
		if p, err = conn.Receive(); err != nil {
			return err
		}
		switch p := p.(type) {
		case *packet.Suback:
			r.subscribed = true
		case *packet.Publish:
			if p.QoS != 2 {
				return fmt.Errorf("a message has QoS %d", p.QoS)
			}
			if !r.unreleased[p.ID] {
				r.tally.add(p.Payload)
			}
			r.unreleased[p.ID] = true
			answers = append(answers, &packet.Ack{Kind: packet.TypePubrec, ID: p.ID})
		case *packet.Ack:
			delete(r.unreleased, p.ID)
			answers = append(answers, &packet.Ack{Kind: packet.TypePubcomp, ID: p.ID})
		default:
			return fmt.Errorf("got the %v %+v", p.Type(), p)
		}
		if conn.Buffered() == 0 && len(answers) > 0 {
			err, answers = conn.Send(answers...), nil
		}
	}
	return err
}

// visitMQTT is a device with a new client ID that publishes a message and leaves. Some devices leave a session behind
// that expires. Some vanish, so that their will is published.
func (r *rig) visitMQTT(ctx context.Context, i int) error {
	topic := fmt.Sprint(visitTopics, "mqtt/", i)
	hello := &packet.Connect{Version: packet.V5, ClientID: fmt.Sprint("visitor", i), CleanStart: true, KeepAlive: 60}
	hello.Will = &packet.Will{Topic: topic + "/will", Payload: []byte("vanished"), QoS: 1}
	if i%4 == 0 {
		hello.Properties.SessionExpiry = packet.Some[uint32](30)
	}
	conn, _, err := r.connectMQTT(ctx, i, hello)
	if err != nil {
		return err
	}
	defer conn.Close()
	p := &packet.Publish{QoS: 1, ID: 1, Topic: topic, Payload: []byte(topic)}
	if i%5 == 0 {
		p.Topic, p.Retain = fmt.Sprint("long/state/", i%100), true
	}
	if err := exchange(conn, p, packet.TypePuback); err != nil {
		return err
	}
	prices := packet.Subscription{Filter: priceTopics + "#", QoS: 1}
	if err := conn.Send(&packet.Subscribe{ID: 2, Subscriptions: []packet.Subscription{prices}}); err != nil {
		return err
	}
	if _, err := conn.Receive(); err != nil || i%2 == 0 {
		return err
	}
	return conn.Send(&packet.Disconnect{})
}
