package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/message"
	"chorale/internal/wait"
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
	// groupsAttack is the name of the attack by unreadMembers.
	groupsAttack = "stuck: groups"
)

// stuckTenants are the names of tokens and of their subtrees. Members of groups have their own tenant.
// Otherwise they would only wait behind the other clients, and take no memory.
var stuckTenants = []string{"stuck", "groups"}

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
		{groupsAttack, apiPort, 2, unreadMembers(p.Secrets["groups"])},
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

// checkGroups fails if unreadMembers has run, but has created no group. The attack would prove nothing then.
func (f *fortress) checkGroups(ctx context.Context, results []*result) error {
	if !slices.ContainsFunc(results, func(r *result) bool { return r.Name == groupsAttack }) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, finishWait)
	defer cancel()
	for _, err := range f.root.Groups(ctx, client.DescribeOptions{}, "groups/**") {
		return err
	}
	return fmt.Errorf("the attack %q has created no group", groupsAttack)
}
