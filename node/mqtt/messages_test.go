package mqtt

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/mqtt/packet"
	"chorale/node/replica/registers"
	"chorale/node/service"
)

func TestDeliversWithTheLowerQoS(t *testing.T) {
	run(t, func(r *rig) {
		for _, v := range []packet.Version{packet.V31, packet.V311, packet.V5} {
			publisher := r.connect(packet.Connect{Version: v, CleanStart: true})
			for qos := range byte(3) {
				c := r.connect(packet.Connect{Version: v, CleanStart: true})
				c.subscribe("/a/+", qos)
				var want []string
				for sent := range byte(3) {
					publisher.publish(plain("/a/*", "x", sent))
					publisher.publish(plain("a/b", "other", sent))
					want = append(want, fmt.Sprintf("/a/*=x/%d", min(qos, sent)))
				}
				r.Publish("native", "%/a/+1")
				c.expect(append(want, fmt.Sprintf("/a/%%2B1=native/%d", min(qos, 1)))...)
				equal(r.t, c.unsubscribe("/a/+"), packet.Success)
				publisher.publish(plain("/a/b", "late", 1))
				c.expect()
			}
		}
	})
}

func TestIdleConnectionHasNoFeedAndMissesNothing(t *testing.T) {
	run(t, func(r *rig) {
		reads := func() int {
			return len(must.Get(service.ListSubscriptions.Do(r.ctx, r.root, &api.ListSubscriptionsRequest{})).Subscriptions)
		}
		c := r.connect(lasting("c", 100))
		c.subscribe("a", 1)
		var want []string
		for i := range 60 { // pauses on both sides of each timeout
			r.Publish(fmt.Sprint(i), "other", "a", "other")
			want = append(want, fmt.Sprintf("a=%d/1", i))
			elapse(time.Duration(i) * 50 * time.Millisecond)
			if i%7 == 0 {
				c.expect(want...)
				c.subscribe(fmt.Sprint("b/", i), 1)
				want = nil
			}
		}
		c.expect(want...)
		equal(r.t, reads(), 0)
		for range 2 {
			r.Publish("busy", "a")
			c.expect("a=busy/1")
		}
		equal(r.t, reads(), 1)
		elapse(2 * time.Second)
		equal(r.t, reads(), 0)
	})
}

func TestKeepsProperties(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(clean("c"))
		c.subscribe("a", 1)
		shared := r.connect(clean("shared"))
		shared.subscribe("$share/g/a", 1)
		p := plain("a", "x", 1)
		p.Properties = packet.Properties{
			PayloadFormat: packet.Some[byte](1), MessageExpiry: packet.Some[uint32](60), ContentType: "text/plain",
			ResponseTopic: "/reply", CorrelationData: []byte{0, 255},
			User: []packet.UserProperty{
				{Key: "b", Value: "1"}, {Value: "no key"}, {Key: "mqtt-qos", Value: "0"}, {Key: "b", Value: "2"},
				{Key: "content-type", Value: "own"}, {Key: strings.Repeat("k", 300)},
			},
		}
		r.connect(clean("p")).publish(p)
		equal(r.t, c.expect("a=x/1")[0].Properties, p.Properties)
		equal(r.t, shared.expect("a=x/1")[0].Properties, p.Properties)

		// Headers that MQTT can't carry would make the client disconnect.
		must.Get(service.Send.Do(r.ctx, r.root, &api.SendRequest{Messages: []*api.Message{{Topic: "a", Headers: []*api.Header{
			{Key: "binary", Value: []byte{0, 255}}, {Key: "mqtt-response-topic", Text: "#"}, {Key: "mqtt-qos", Text: "7"},
			{Key: "mqtt-payload-format", Text: "9"}, {Key: "fine", Text: "yes"},
		}}}}))
		equal(r.t, c.expect("a=/1")[0].Properties,
			packet.Properties{User: []packet.UserProperty{{Key: "fine", Value: "yes"}}})
	})
}

func TestStoresWhatArrivesTogetherInOneAtomicBatch(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(clean("c"))
		before := r.State().Registers().Version()
		var packets []packet.Packet
		for range 1000 {
			packets = append(packets, &packet.Publish{Topic: "a", QoS: 1, ID: c.newID()})
		}
		c.send(packets...)
		for id := range uint16(1000) {
			c.expectAck(packet.TypePuback, id+1, packet.Success)
		}
		equal(r.t, r.State().End(), 1000)
		if atomicBatches := r.State().Registers().Version() - before; atomicBatches > 500 {
			r.t.Errorf("1,000 messages took %d atomic batches", atomicBatches)
		}
	})
}

func TestRetained(t *testing.T) {
	run(t, func(r *rig) {
		p := r.connect(clean("p"))
		p.publish(retained("a/1", "old"))
		p.publish(retained("a/2", "cleared"))
		p.publish(retained("a/1", "kept"))
		p.publish(plain("a/1", "not retained", 1))
		p.publish(retained("a/2", ""))
		p.publish(retained("$hidden/1", "x"))
		p.publish(retained("b", "other"))
		c := r.connect(clean("c"))
		c.subscribe("+/+", 2)
		c.expect("a/1=kept/1r")
		p.publish(retained("a/1", "live"))
		c.expect("a/1=live/1")
		c.subscribe("+/+", 0)
		c.expect("a/1=live/0r")
		c.ask(packet.Subscription{Filter: "+/+", RetainHandling: packet.SendRetainedIfNew})
		c.ask(packet.Subscription{Filter: "#", RetainHandling: packet.SendNoRetained, RetainAsPublished: true})
		c.expect()
		c.ask(packet.Subscription{Filter: "$hidden/#", RetainHandling: packet.SendRetainedIfNew})
		c.expect("$hidden/1=x/0r")
		p.publish(retained("b", "new"))
		c.expect("b=new/0r")
	})
}

func TestOverlappingSubscriptionsAndNoLocal(t *testing.T) {
	run(t, func(r *rig) {
		c, other := r.connect(clean("c")), r.connect(clean("other"))
		c.ask(packet.Subscription{Filter: "a/b", QoS: 2, NoLocal: true}, 7)
		c.ask(packet.Subscription{Filter: "a/#"}, 9)
		other.publish(plain("a/b", "theirs", 2))
		equal(r.t, c.expect("a/b=theirs/2")[0].Properties, packet.Properties{SubscriptionIDs: []uint32{7, 9}})
		c.publish(plain("a/b", "own", 1))
		equal(r.t, c.expect("a/b=own/0")[0].Properties, packet.Properties{SubscriptionIDs: []uint32{9}})
	})
}

func TestManySubscriptions(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(clean("c"))
		c.publish(retained("exact/1000", "old"))
		q := &packet.Subscribe{ID: 1}
		for i := range maxWild + 1 {
			q.Subscriptions = append(q.Subscriptions,
				packet.Subscription{Filter: fmt.Sprint("wild/+/", i)}, packet.Subscription{Filter: fmt.Sprint("exact/", i)})
		}
		c.send(q)
		equal(r.t, next[*packet.Suback](c).Reasons[2*maxWild-1:], []packet.Reason{0, packet.QuotaExceeded, 0})
		c.expect("exact/1000=old/0r")
		elapse(time.Minute)
		r.Publish("x", "wild/a/1000", "wild/a/999", "exact/7")
		c.expect("wild/a/999=x/0", "exact/7=x/0")
	})
}

func TestAliases(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(packet.Connect{Properties: packet.Properties{TopicAliasMaximum: 1}})
		c.subscribe("#", 0)
		p := r.connect(clean("p"))
		alias := func(topic string, alias uint16) packet.Publish {
			return packet.Publish{Topic: topic, QoS: 1, Properties: packet.Properties{TopicAlias: alias}}
		}
		for _, topic := range []string{"a", "", "b", ""} {
			p.publish(alias(topic, 5))
		}
		got := c.expect("a=/0", "=/0", "b=/0", "b=/0")
		equal(r.t, []uint16{got[0].Properties.TopicAlias, got[1].Properties.TopicAlias, got[2].Properties.TopicAlias},
			[]uint16{1, 1, 0})
		p.send(&packet.Publish{Properties: packet.Properties{TopicAlias: 6}})
		p.expectEnd(packet.ProtocolError)
		c.send(&packet.Publish{Topic: "a", Properties: packet.Properties{TopicAlias: maxAliases + 1}})
		c.expectEnd(packet.TopicAliasInvalid)
	})
}

func TestSlowClientLosesNothing(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(packet.Connect{Properties: packet.Properties{ReceiveMaximum: 2}})
		c.subscribe("a/#", 1)
		payload := strings.Repeat("x", 8<<10)
		for i := range 300 { // twice the size of the tip
			r.Publish(payload, fmt.Sprint("a/", i))
		}
		first := c.collect(false)
		equal(r.t, len(first), 2)
		equal(r.t, r.broker.Clients()[0].InFlight, 2)
		c.send(&packet.Ack{Kind: packet.TypePuback, ID: first[0].ID}, &packet.Ack{Kind: packet.TypePuback, ID: first[1].ID})
		all := append(first, c.collect(true)...)
		equal(r.t, len(all), 300)
		for i, m := range all {
			equal(r.t, m.Topic, fmt.Sprint("a/", i))
		}
	})
}

func TestDropsWhatHasExpiredOrIsTooLarge(t *testing.T) {
	run(t, func(r *rig) {
		connect := lasting("c", 100)
		connect.Properties.MaximumPacketSize = 64
		c, p := r.connect(connect), r.connect(clean("p"))
		c.subscribe("a", 1)
		c.disconnect()
		for _, seconds := range []uint32{2, 10} {
			m := retained("a", fmt.Sprint(seconds))
			m.Properties.MessageExpiry = packet.Some(seconds)
			p.publish(m)
		}
		p.publish(plain("a", strings.Repeat("x", 64), 1))
		elapse(3500 * time.Millisecond)
		c = r.connect(connect)
		equal(r.t, c.expect("a=10/1")[0].Properties.MessageExpiry.Value, 7)
		equal(r.t, r.broker.Stats().Skipped, 2)
		elapse(7 * time.Second)
		c.subscribe("a", 1)
		c.expect()
	})
}

func TestReplay(t *testing.T) {
	run(t, func(r *rig) {
		p := r.connect(clean("p"))
		p.publish(plain("a/1", "one", 0))
		p.publish(plain("b", "old", 1))
		elapse(time.Minute)
		between := time.Now().UTC().Add(-time.Second).Format(time.RFC3339)
		p.publish(retained("a/1", "two"))
		for start, want := range map[string][]string{
			"first": {"a/1=one/0", "a/1=two/1"}, "1": {"a/1=one/0", "a/1=two/1"}, "2": {"a/1=two/1"}, "5": nil,
			"-30s": {"a/1=two/1"}, "-1d": {"a/1=one/0", "a/1=two/1"}, between: {"a/1=two/1"},
		} {
			c := r.connect(clean(""))
			c.subscribe("$from/"+start+"/a/#", 1)
			c.expect(want...)
			c.disconnect()
		}
		c := r.connect(clean("c"))
		c.subscribe("b", 1)
		c.subscribe("$from/3/a/#", 1)
		equal(r.t, c.expect("a/1=two/1")[0].Properties.User, "[{Key:seq Value:3} {Key:prev Value:1}]")
		r.Publish("live", "b", "a/2", "b")
		c.expect("b=live/1", "a/2=live/1", "b=live/1")
		for _, bad := range []string{
			"$from/99/a", "$from/soon/a", "$from/first", "$from//a", "$from/--1h/a", "$from/3000-01-01T00:00:00Z/a",
			"$from/first/$share/g/a", "$share/g", "$share/+/a", "a/#/b",
		} {
			equal(r.t, bad+c.ask(packet.Subscription{Filter: bad}).String(), bad+packet.TopicFilterInvalid.String())
		}
	})
}

func TestPublisherCannotForgeTheNodesProperties(t *testing.T) {
	run(t, func(r *rig) {
		live, replay := r.connect(clean("live")), r.connect(clean("replay"))
		live.subscribe("a", 1)
		p := plain("a", "x", 1)
		p.Properties.User = []packet.UserProperty{{Key: "seq", Value: "9"}, {Key: "PREV", Value: "8"}, {Key: "missed"}}
		r.connect(clean("p")).publish(p)
		replay.subscribe("$from/first/a", 1)
		equal(r.t, fmt.Sprint(live.expect("a=x/1")[0].Properties.User), "[{seq 9} {PREV 8} {claimed-missed }]")
		equal(r.t, fmt.Sprint(replay.expect("a=x/1")[0].Properties.User),
			"[{claimed-seq 9} {claimed-prev 8} {claimed-missed } {seq 1} {prev 0}]")
	})
}

func TestSharedSubscriptionKeepsTheOrderOfEachTopic(t *testing.T) {
	run(t, func(r *rig) {
		const topics = 40
		publish := func(payload string) {
			for i := range topics {
				r.Publish(payload, fmt.Sprint("a/", i))
			}
		}
		byTopic := map[string]string{}
		take := func(c *client) int {
			messages := c.collect(true)
			for _, m := range messages {
				byTopic[m.Topic] += string(m.Payload)
			}
			return len(messages)
		}
		publish("too early")
		a, b, other := r.connect(clean("a")), r.connect(lasting("b", 100)), r.connect(clean("other"))
		equal(r.t, a.ask(packet.Subscription{Filter: "$share/g/a/#", QoS: 2}), packet.GrantedQoS1)
		b.subscribe("$share/g/a/#", 1)
		other.subscribe("$share/h/a/#", 0)
		elapse(time.Second)
		publish("1")
		if take(a) == 0 || take(b) == 0 {
			r.t.Fatal("one member got nothing")
		}
		equal(r.t, len(other.collect(true)), topics)
		publish("2")
		a.collect(false)
		a.vanish()
		publish("3")
		take(b)
		b.disconnect()
		publish("4")
		b = r.connect(lasting("b", 100))
		take(b)
		for i := range topics {
			equal(r.t, byTopic[fmt.Sprint("a/", i)], "1234")
		}

		// Without sessions, the subscription ends.
		b.unsubscribe("$share/g/a/#")
		publish("nobody's")
		b.subscribe("$share/g/a/#", 1)
		r.Publish("5", "a/1")
		b.expect("a/1=5/1")
		b.unsubscribe("$share/g/a/#")
		other.vanish()
		elapse(2 * sweepSharesEvery)
		for key := range r.State().Registers().Below("") {
			if !strings.Contains(key, registers.MQTTSessions) {
				r.t.Errorf("the register %s remains", key)
			}
		}
	})
}

func TestSharedSubscriptionFillsTheWindow(t *testing.T) {
	run(t, func(r *rig) {
		late, other := r.connect(clean("late")), r.connect(clean("other"))
		late.subscribe("$share/g/a/#", 1)
		elapse(time.Second)
		for i := range maxWindow + 10 { // each message is a batch
			r.Publish(fmt.Sprint(i), fmt.Sprint("a/", i%40))
			elapse(time.Millisecond)
		}
		got := late.collect(false)
		equal(r.t, len(got), maxWindow)

		// A commit must not pass a message that isn't acknowledged, even if later ones are.
		for _, m := range got[1:] {
			late.send(&packet.Ack{Kind: packet.TypePuback, ID: m.ID})
		}
		equal(r.t, len(late.collect(true)), 10)
		other.subscribe("$share/g/a/#", 1)
		other.expect()
		late.vanish()
		elapse(time.Second)
		repeated := other.collect(true)
		equal(r.t, show(repeated[:min(1, len(repeated))]), show(got[:1]))
		slot := func(m *packet.Publish) int { return topic.SlotOf(m.Topic, shareSlots, 0) }
		if slices.ContainsFunc(repeated, func(m *packet.Publish) bool { return slot(m) != slot(got[0]) }) {
			r.t.Errorf("other slots have repeated messages: %v", show(repeated))
		}
	})
}

// expectSlowly wants a number of messages with different topics, and no more. It takes long to acknowledge each.
func (c *client) expectSlowly(messages int) {
	c.t.Helper()
	seen := map[string]bool{}
	for range messages {
		m := next[*packet.Publish](c)
		seen[m.Topic] = true
		elapse(shareTimeout / 2)
		c.send(&packet.Ack{Kind: packet.TypePuback, ID: m.ID})
	}
	equal(c.t, len(seen), messages)
	c.expect()
}

func TestSlowMemberKeepsItsSlots(t *testing.T) {
	run(t, func(r *rig) {
		const messages = 40
		slow := clean("slow")
		slow.Properties.ReceiveMaximum = 2
		c := r.connect(slow)
		c.subscribe("$share/g/a/#", 1)
		for i := range messages {
			r.Publish("x", fmt.Sprint("a/", i))
		}
		c.expectSlowly(messages)
	})
}

func TestSlowMemberInheritsSlots(t *testing.T) {
	run(t, func(r *rig) {
		const messages = 200
		slow := clean("slow")
		slow.Properties.ReceiveMaximum = 1
		c, other := r.connect(slow), r.connect(clean("other"))
		c.subscribe("$share/g/a/#", 1)
		other.subscribe("$share/g/a/#", 1)
		elapse(time.Second)
		for i := range messages {
			r.Publish("x", fmt.Sprint("a/", i))
		}
		elapse(time.Second)
		other.vanish() // the leases for its slots wait behind the backlog
		c.expectSlowly(messages)
	})
}

func TestMemberThatBlocksItsTopicsIsDisconnected(t *testing.T) {
	run(t, func(r *rig) {
		stuck, other := r.connect(clean("stuck")), r.connect(clean("other"))
		stuck.subscribe("$share/g/a", 1)
		r.Publish("x", "a")
		equal(r.t, show(stuck.collect(false)), []string{"a=x/1"})
		other.subscribe("$share/g/a", 1)
		other.expect()
		stuck.expectEnd(packet.QuotaExceeded)
		other.expect("a=x/1")
	})
}
