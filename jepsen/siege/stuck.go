package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/jepsen/devices"
	"chorale/node/mqtt/packet"
)

// This file has clients with valid tokens that are slow, stuck or buggy. They must not exhaust a node's memory.
// Each maneuver lists a name, a port, the number of connections to each node, and what it does on one connection
// (a line). In calls(400, 0, ...), a client makes 400 requests with an HTTP/2 window of 0, so no response can leave.

const (
	// largeTopic has messages of 1 MiB.
	largeTopic = "costly/large"
	// costlyFilter matches the results of costlyMessages. All stuckTenants may read them.
	costlyFilter = "costly/**"
	// reconnectPause is how long these clients wait before they connect again.
	reconnectPause = time.Second
)

// stuckTenants are the names of tokens and of their subtrees. Members of groups and of shared subscriptions have their
// own tenants. Otherwise they would only wait behind the other clients, and take no memory.
var stuckTenants = []string{"stuck", "groups", "shares"}

// costlyMessages returns messages that take much memory on their way to a subscriber.
func costlyMessages() []client.Message {
	list := slices.Repeat([]client.Message{{Topic: largeTopic, Payload: make([]byte, 1<<20)}}, 16)
	for i := range 48 {
		tiny := slices.Repeat([]client.Header{{Key: "k"}}, 21_000)
		list = append(list, client.Message{Topic: fmt.Sprint("costly/headers/", i), Headers: tiny})
	}
	return list
}

func stuckClients(p plan) []maneuver {
	secret := p.Secrets["stuck"]
	subscribe := headers("POST", api.Stream_Subscribe_FullMethodName, secret)
	get := headers("POST", api.Messages_Get_FullMethodName, secret)
	send := headers("POST", api.Messages_Send_FullMethodName, secret)
	publish := headers("POST", api.Stream_Publish_FullMethodName, secret)
	status := headers("POST", api.Stream_GetStatus_FullMethodName, secret)
	feed := headers("GET", "/v1/messages?filter="+largeTopic, secret)

	read := func(name string) []byte {
		return encode(&api.SubscribeRequest{Filters: []string{name}, MaxBatchBytes: 4 << 20})
	}
	ask := encode(&api.GetRequest{Topic: largeTopic})
	large := encode(&api.SendRequest{Messages: []*api.Message{{Topic: "stuck/a", Payload: make([]byte, 7<<20)}}})

	tiny := &api.Message{Topic: "stuck/a", Headers: slices.Repeat([]*api.Header{{Key: "k"}}, 500_000)}
	manyHeaders := encode(&api.SendRequest{Messages: []*api.Message{tiny}})

	var b message.Builder
	b.Add(0, message.Entry{Topic: "stuck/flood", Draft: message.Draft{Payload: make([]byte, 500<<10)}})
	batches := bytes.Repeat(encode(&api.PublishRequest{Batch: b.Encode(nil, message.ProducerID{})}), 15)

	return withPauses([]maneuver{
		{"stuck: unread responses", apiPort, 4, calls(400, 0, get, ask, true)},
		{"stuck: unread subscriptions", apiPort, 4, calls(400, 0, subscribe, read(largeTopic), true)},
		{"stuck: responses, socket unread", apiPort, 20, deaf(100, get, ask)},
		{"stuck: leaked subscriptions", apiPort, 2, leaks(subscribe, read("stuck/idle"), true)},
		{"stuck: calls without requests", apiPort, 2, leaks(send, nil, false)},
		{"stuck: half requests", apiPort, 2, calls(100, maxWindow, send, large[:len(large)-1], false)},
		{"stuck: publishes beyond the quota", apiPort, 2, calls(100, maxWindow, publish, batches, true)},
		{"stuck: many headers", apiPort, 20, calls(1, maxWindow, send, manyHeaders, true)},
		{"stuck: leaked connections", apiPort, 300, calls(1, maxWindow, status, encode(&api.GetStatusRequest{}), true)},
		{"stuck: unread feeds", httpPort, 4, calls(250, 0, feed, nil, true)},
		{"stuck: slow large bodies", httpPort, 10, slowly(post("/v1/messages", secret, 32<<20, make([]byte, 30<<20)))},
		{"stuck: groups", apiPort, 2, unreadMembers(p.Secrets["groups"])},
		{"stuck: shares", mqttPort, 4, unacknowledgedShares(p.Secrets["shares"])},
	})
}

// withPauses makes each attack wait before it connects again.
func withPauses(list []maneuver) []maneuver {
	for i, m := range list {
		list[i].run = func(l *line) {
			m.run(l)
			wait.Sleep(l.ctx, reconnectPause)
		}
	}
	return list
}

// leaks returns a client that begins 200 calls per second, and never ends one.
func leaks(headers, body []byte, finish bool) func(*line) {
	return func(l *line) {
		l.http2(maxWindow)
		go l.drain()
		for wait.Sleep(l.ctx, 5*time.Millisecond) && l.flush() {
			l.call(headers, body, finish)
		}
	}
}

// unreadMembers joins groups with many slots, and reads nothing. It chooses from 32 names, because the limit on groups
// is for all tenants together.
func unreadMembers(secret string) func(*line) {
	join := headers("POST", api.Groups_JoinGroup_FullMethodName, secret)
	return func(l *line) {
		l.http2(0)
		go l.drain()
		for wait.Sleep(l.ctx, time.Second) && l.flush() {
			l.call(join, encode(&api.JoinGroupRequest{
				Group:   &api.GroupConfig{Name: "groups/" + rand.Text()[:1], Filters: []string{"costly/headers/**"}, Slots: 256},
				Timeout: api.Duration(10 * time.Minute),
				Deliver: true,
			}), true)
		}
	}
}

// unacknowledgedShares joins shared subscriptions, publishes large messages to them, and acknowledges none.
func unacknowledgedShares(secret string) func(*line) {
	large := make([]byte, 1_000_000)
	return func(l *line) {
		if !l.connect(helloOf(secret, rand.Text())) {
			return
		}
		go l.drain()

		for i := range uint16(16) {
			filter := "$share/" + rand.Text() + "/shares/t/#"
			l.packet(&packet.Subscribe{ID: i + 1, Subscriptions: []packet.Subscription{{Filter: filter, QoS: 1}}})
		}

		for i := 0; wait.Sleep(l.ctx, 2*time.Second) && !l.broken; i++ {
			l.packet(&packet.Publish{Topic: fmt.Sprintf("shares/t/%d", i%32), Payload: large})
		}
	}
}

// helloOf returns a CONNECT for a session that ends with its connection.
func helloOf(secret, id string) *packet.Connect {
	return &packet.Connect{
		Version: packet.V5, ClientID: id, Username: packet.Some("siege"), Password: []byte(secret),
	}
}

// willOf is like helloOf, with a will that is published some seconds after the connection has ended.
func willOf(secret, id, name string, payload []byte, seconds uint32) *packet.Connect {
	hello := helloOf(secret, id)
	hello.Will = &packet.Will{Topic: name, Payload: payload, Properties: packet.Properties{WillDelay: seconds}}
	return hello
}

// connect begins MQTT, and reports whether the node has accepted the client.
func (l *line) connect(hello *packet.Connect) bool {
	l.secure("mqtt")
	if l.broken {
		return false
	}
	l.count(1)
	_, _, err := devices.Connect(l.ctx, l.Conn, hello)
	return err == nil
}

// packet sends an MQTT packet.
func (l *line) packet(p packet.Packet) {
	b, err := packet.Append(nil, p, packet.V5)
	if err != nil {
		panic(err) // the attacks send only valid packets
	}
	l.count(1)
	l.send(b)
}

// checkTraces fails if the members of groups or shares have run, but left nothing. They would prove nothing then.
func (f *fortress) checkTraces(ctx context.Context, results []*result) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, finishWait)
	defer cancel()
	for _, tenant := range []string{"groups", "shares"} {
		attack := "stuck: " + tenant
		if !slices.ContainsFunc(results, func(r *result) bool { return r.Name == attack }) {
			continue
		}

		groups, groupsErr := count(f.root.Groups(ctx, client.DescribeOptions{}, tenant+"/**"))
		topics, topicsErr := count(f.root.Topics(ctx, tenant+"/**"))
		fmt.Printf("%s: has left %d groups and %d topics\n", attack, groups, topics)
		failed = errors.Join(failed, groupsErr, topicsErr)
		if groups+topics == 0 {
			failed = errors.Join(failed, fmt.Errorf("the attack %q has left nothing", attack))
		}
	}
	return failed
}

func count[T any](list iter.Seq2[T, error]) (n int, err error) {
	for _, err := range list {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}
