package mqtt

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/admission/budget"
	"chorale/node/mqtt/packet"
	"chorale/node/replica/registers"
	"chorale/node/service"

	"github.com/hashicorp/go-hclog"
)

// This file has clients that try to get more than their rights and quotas allow.

func TestWillEndsWithItsSecret(t *testing.T) {
	run(t, func(r *rig) {
		watcher := r.connect(clean("watcher"))
		watcher.subscribe("door", 1)
		for name, owner := range map[string]*packet.Connect{
			"stays-away": nil, "resumes": new(lasting("c", 100)), "starts-anew": new(clean("c")),
		} {
			thief := lasting("c", 100)
			thief.Password = r.token(name, &api.Rights{Publish: []string{"door"}})
			thief.Will = &packet.Will{Topic: "door", Payload: []byte(name), Properties: packet.Properties{WillDelay: 5}}
			c := r.connect(thief)
			secret := must.Get(service.RotateToken.Do(r.ctx, r.root, &api.TokenName{Name: name})).Secret
			c.expectEnd(packet.NotAuthorized)
			if owner != nil {
				owner.Password = []byte(secret)
				r.connect(*owner)
			}
			elapse(10 * time.Second)
			watcher.expect()
		}
	})
}

// TestEndOfAConnectionDoesNotEscapeTheQuotas uses a rate, because filling the registers takes long.
func TestEndOfAConnectionDoesNotEscapeTheQuotas(t *testing.T) {
	run(t, func(r *rig) {
		watcher := r.connect(clean("watcher"))
		watcher.subscribe("will", 1)
		connect := lasting("c", 10_000)
		connect.Password = r.token("a", &api.Rights{Publish: []string{"will"}, Subscribe: []string{"a/**"}})
		connect.Will = &packet.Will{Topic: "will", Payload: make([]byte, 1000)}
		c := r.connect(connect)
		must.Get(service.SetQuota.Do(r.ctx, r.root, &api.Quota{Token: "a", BytesPerSecond: 10}))
		c.subscribe("a/saved", 1) // this uses up the quota for minutes
		// This waits for the quota. So the next two packets are handled together, and the first isn't saved on its own.
		c.send(&packet.Subscribe{ID: 2, Subscriptions: []packet.Subscription{{Filter: "a/late"}}})
		elapse(time.Second)
		more := &packet.Subscribe{ID: 3}
		for i := range 20 {
			filter := fmt.Sprint("a/", i, strings.Repeat("x", 1000))
			more.Subscriptions = append(more.Subscriptions, packet.Subscription{Filter: filter})
		}
		c.send(more, &packet.Disconnect{})
		elapse(20 * time.Minute)
		next[*packet.Suback](c)
		c.expectClosed()
		for _, register := range r.broker.backend.Registers(registers.MQTTSessions) {
			if s, _ := decodeSession(register); s.ClientID == "c" {
				equal(r.t, []any{s.Connection, len(s.Subscriptions)}, []any{"", 2})
			}
		}
		watcher.expect()
	})
}

func TestRetainedMessagesStayWithinTheQuotas(t *testing.T) {
	for name, quota := range map[string]*api.Quota{
		"token":   {Token: "a", StoredBytes: 10_000},
		"subtree": {Subtree: "a/**", StoredBytes: 10_000},
		"topics":  {Subtree: "a/**", Topics: 9},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				c := r.connect(packet.Connect{Password: r.token("a", &api.Rights{Publish: []string{"a/**"}})})
				must.Get(service.SetQuota.Do(r.ctx, r.root, quota))
				kept := 0
				for range 4 {
					for accepted := true; accepted; {
						m := retained(fmt.Sprint("a/", kept), strings.Repeat("x", 1000))
						m.ID = c.newID()
						c.send(&m)
						if accepted = next[*packet.Ack](c).Reason == packet.Success; accepted {
							kept++
						}
					}
					r.expireAll()
					elapse(time.Minute) // the leader counts again, and forgets the originals
				}
				if kept < 4 || kept > 9 {
					t.Errorf("the quota has admitted %d retained messages", kept)
				}
				reader := r.connect(clean("reader"))
				reader.subscribe("a/#", 0)
				equal(t, len(reader.collect(true)), kept) // a full quota doesn't keep the leader from storing them again
			})
		})
	}
}

// Each atomic batch of a persistent session rewrites the IDs that wait for a PUBREL.
func TestClientPaysForALargeInbox(t *testing.T) {
	run(t, func(r *rig) {
		secret := r.token("a", &api.Rights{Publish: []string{"a"}})
		c := r.connect(packet.Connect{Version: packet.V311, ClientID: "c", Username: packet.Some(""), Password: secret})
		var packets []packet.Packet
		for range 4000 {
			packets = append(packets, &packet.Publish{Topic: "a", QoS: 2, ID: c.newID()})
		}
		c.send(packets...)
		for range packets {
			next[*packet.Ack](c)
		}
		must.Get(service.SetQuota.Do(r.ctx, r.root, &api.Quota{Token: "a", BytesPerSecond: 1000}))
		start := time.Now()
		for range 5 {
			c.publish(plain("a", "", 1))
		}
		if took := time.Since(start); took < 10*time.Second { // in virtual time
			t.Errorf("writing 40,000 bytes took %v at 1,000 per second", took)
		}
	})
}

// tenant returns a CONNECT with all rights to a/**. From now on, the node has a budget.
func (r *rig) tenant() packet.Connect {
	r.budget = budget.New(budget.Limits{Bytes: 1 << 30, Connections: 100, Processors: 1}, hclog.NewNullLogger())
	own := []string{"a/**"}
	return packet.Connect{Password: r.token("a", &api.Rights{Publish: own, Subscribe: own})}
}

func TestBudgetCountsWhatAConnectionKeeps(t *testing.T) {
	run(t, func(r *rig) {
		connect, charged := r.tenant(), int64(0)
		expectMore := func(what string, bytes int64) {
			elapse(2 * busyFor)
			before := charged
			if charged = r.budget.Status().ChargedBytes; charged-before < bytes {
				t.Errorf("%s count as %d bytes, want at least %d", what, charged-before, bytes)
			}
		}
		r.connect(connect)
		expectMore("plain connections", 1)
		connect.Will = &packet.Will{Topic: "a/will", Payload: make([]byte, 15_000)}
		connect.Properties.TopicAliasMaximum, connect.Properties.ReceiveMaximum = maxAliases, 1
		c := r.connect(connect)
		expectMore("a connection and its will", charged+15_000)
		for alias := range uint16(maxAliases) {
			m := plain(fmt.Sprint("a/", alias, strings.Repeat("x", 1000)), "", 1)
			m.Properties.TopicAlias = alias + 1
			c.publish(m)
		}
		expectMore("the aliases of the client", maxAliases*1000)
		c.subscribe("$from/first/a/#", 1)
		equal(t, len(c.collect(true)), maxAliases)
		expectMore("the aliases of the node", maxAliases*1000)
		m := &api.Message{Topic: "a/headers"}
		for range 10_000 {
			m.Headers = append(m.Headers, &api.Header{Key: "k"})
		}
		must.Get(service.Send.Do(r.ctx, r.root, &api.SendRequest{Messages: []*api.Message{{Topic: "a/blocks"}, m, m}}))
		expectMore("the headers that wait for the client", 10_000*headerStructBytes)
	})
}

func TestClientThatDoesNotReadHasFewQueuedPackets(t *testing.T) {
	run(t, func(r *rig) {
		name := strings.Repeat("x", 1000)
		for range 10 {
			r.Publish("", slices.Repeat([]string{name}, 100)...)
		}
		near, far := net.Pipe()
		r.tasks.Go(func() { r.broker.Serve(r.ctx, far, service.Credentials{}) })
		for _, p := range []packet.Packet{
			&packet.Connect{Version: packet.V5},
			&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "$from/first/+"}}},
		} {
			must.Get(near.Write(must.Get(packet.Append(nil, p, packet.V5))))
			must.Get(near.Read(make([]byte, 100)))
		}
		elapse(time.Second)
		synctest.Wait()
		if queued := len(*r.broker.connections()[0].out); queued > 3*writeBytes {
			t.Errorf("%d bytes are queued", queued)
		}
	})
}

func TestClearingWorksAtTheQuota(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(packet.Connect{Password: r.token("a", &api.Rights{Publish: []string{"a/**"}})})
		must.Get(service.SetQuota.Do(r.ctx, r.root, &api.Quota{Token: "a", StoredBytes: 3000}))
		c.publish(retained("a/large", strings.Repeat("x", 1000)))
		untilRefused := func(p packet.Publish) (stored int) {
			for ; stored < 100; stored++ {
				p.ID = c.newID()
				c.send(&p)
				if next[*packet.Ack](c).Reason == packet.QuotaExceeded {
					break
				}
			}
			return stored
		}
		untilRefused(plain("a/filler", "", 1))
		if stored := untilRefused(retained("a/large", "")); stored != 1 {
			r.t.Errorf("%d messages that clear were stored, want only the one that frees something", stored)
		}
	})
}
