package mqtt

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/mqtt/packet"
	"chorale/node/replica/registers"
	"chorale/node/service"
)

// usurp connects through another broker, so that the old connection can't save its state. That is like a crash.
func (r *rig) usurp(p packet.Connect) *client {
	r.t.Helper()
	usual := r.broker
	defer func() { r.broker = usual }()
	r.broker = r.newBroker()
	r.broker.node = "another"
	return r.connect(p)
}

func TestSessionResumes(t *testing.T) {
	run(t, func(r *rig) {
		for _, connect := range []packet.Connect{{Version: packet.V311, ClientID: "old"}, lasting("new", 100)} {
			c, p := r.connect(connect), r.connect(clean("p"))
			equal(r.t, c.connack.SessionPresent, false)
			c.subscribe("a", 2)
			p.publish(plain("a", "acknowledged", 1))
			c.expect("a=acknowledged/1")
			p.publish(plain("a", "one", 1))
			p.publish(plain("a", "two", 2))
			before := c.collect(false)
			c.unsubscribe("a")
			c.subscribe("b", 2)
			c.vanish()
			for qos := range byte(3) {
				p.publish(plain("b", "offline", qos))
			}
			c = r.connect(connect)
			equal(r.t, c.connack.SessionPresent, true)
			after := c.expect("a=one/1d", "a=two/2d", "b=offline/1", "b=offline/2")
			equal(r.t, []uint16{after[0].ID, after[1].ID}, []uint16{before[0].ID, before[1].ID})
			c.disconnect()
			connect.CleanStart = true
			c = r.connect(connect)
			equal(r.t, c.connack.SessionPresent, false)
			p.publish(plain("b", "late", 1))
			c.expect()
		}
	})
}

func TestResendingKeepsToTheNewLimits(t *testing.T) {
	run(t, func(r *rig) {
		connect := lasting("c", 100)
		c, p := r.connect(connect), r.connect(clean("p"))
		c.subscribe("a", 2)
		p.publish(plain("a", "declined", 2))
		p.publish(plain("a", strings.Repeat("too large", 10), 1))
		p.publish(plain("a", "first", 1))
		p.publish(plain("a", "second", 1))
		sent := c.collect(false)
		c.send(&packet.Ack{Kind: packet.TypePubrec, ID: sent[0].ID, Reason: packet.UnspecifiedError},
			&packet.Ack{Kind: packet.TypePubrec, ID: 999})
		c.expectAck(packet.TypePubrel, 999, packet.PacketIDNotFound)
		c.vanish()
		connect.Properties.ReceiveMaximum, connect.Properties.MaximumPacketSize = 1, 64
		c = r.connect(connect)
		equal(r.t, show(c.collect(false)), []string{"a=first/1d"})
		c.send(&packet.Ack{Kind: packet.TypePuback, ID: sent[2].ID})
		c.expect("a=second/1d")
	})
}

func TestClientThatDoesNotReadIsDisconnected(t *testing.T) {
	run(t, func(r *rig) {
		near, far := net.Pipe()
		r.tasks.Go(func() { r.broker.Serve(r.ctx, far, service.Credentials{}) })
		must.Get(near.Write(must.Get(packet.Append(nil, &packet.Connect{Version: packet.V5}, packet.V5))))
		elapse(writeWait - time.Second)
		equal(r.t, r.broker.Stats().Connections, 1)
		elapse(5 * time.Second)
		equal(r.t, r.broker.Stats().Connections, 0)
	})
}

func TestReconnectWaitsForTheLastPackets(t *testing.T) {
	run(t, func(r *rig) {
		connect := lasting("c", 100)
		connect.Will = &packet.Will{Topic: "a/will"}
		for range 20 {
			c := r.connect(connect)
			c.send(&packet.Publish{Topic: "b"},
				&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "a/#"}}}, &packet.Disconnect{})
			c.socket.Close()
		}
		c := r.connect(connect)
		equal(r.t, r.State().End(), 20)
		r.Publish("x", "a")
		c.expect("a=x/0")
	})
}

func TestRetainedMessagesResume(t *testing.T) {
	run(t, func(r *rig) {
		connect := lasting("c", 100)
		connect.Properties.ReceiveMaximum = 1
		c, p := r.connect(connect), r.connect(clean("p"))
		for _, topic := range []string{"a/1", "a/2", "a/3"} {
			p.publish(retained(topic, "old"))
		}
		c.subscribe("a/#", 1)
		equal(r.t, show(c.collect(false)), []string{"a/1=old/1r"})
		c.vanish()
		p.publish(retained("a/2", "new"))
		r.connect(connect).expect("a/1=old/1rd", "a/2=old/1r", "a/3=old/1r", "a/2=new/1")
	})
}

func TestQoS2SurvivesACrashAtEachStep(t *testing.T) {
	run(t, func(r *rig) {
		connect := lasting("c", 100)
		crash := func(old *client) *client {
			c := r.usurp(connect)
			old.expectEnd(packet.SessionTakenOver)
			return c
		}
		// from the client
		c := r.connect(connect)
		c.send(&packet.Publish{Topic: "in", QoS: 2, ID: 7}, &packet.Publish{Topic: "in", QoS: 2, ID: 7, Dup: true})
		c.expectAck(packet.TypePubrec, 7, packet.Success)
		c.expectAck(packet.TypePubrec, 7, packet.Success)
		c = crash(c)
		c.send(&packet.Publish{Topic: "in", QoS: 2, ID: 7, Dup: true})
		c.expectAck(packet.TypePubrec, 7, packet.Success)
		equal(r.t, r.State().End(), 1)
		c.send(&packet.Ack{Kind: packet.TypePubrel, ID: 7})
		c.expectAck(packet.TypePubcomp, 7, packet.Success)
		c = crash(c)
		c.send(&packet.Publish{Topic: "in", QoS: 2, ID: 7})
		c.expectAck(packet.TypePubrec, 7, packet.Success)
		equal(r.t, r.State().End(), 2)

		// to the client
		c.subscribe("out", 2)
		c = crash(c)
		r.connect(clean("p")).publish(plain("out", "x", 2))
		id := next[*packet.Publish](c).ID
		c = crash(c)
		again := next[*packet.Publish](c)
		equal(r.t, []any{again.ID, again.Dup}, []any{id, true})
		c.send(&packet.Ack{Kind: packet.TypePubrec, ID: id})
		c.expectAck(packet.TypePubrel, id, packet.Success)
		c = crash(c)
		c.expectAck(packet.TypePubrel, id, packet.Success)
		c.send(&packet.Ack{Kind: packet.TypePubcomp, ID: id})
		c.expect()
	})
}

func TestCrashRepeatsOnlyRecentMessages(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(lasting("c", 100))
		c.subscribe("a", 1)
		r.Publish("saved", "a")
		c.expect("a=saved/1")
		elapse(saveEvery)
		r.Publish("recent", "a")
		c.expect("a=recent/1")
		r.usurp(lasting("c", 100)).expect("a=recent/1")
	})
}

func TestSessionExpires(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(lasting("c", 5))
		c.publish(plain("a", "", 2))
		elapse(10 * time.Second)
		c.disconnect()
		elapse(4 * time.Second)
		c = r.connect(lasting("c", 5))
		equal(r.t, c.connack.SessionPresent, true)
		c.send(&packet.Disconnect{Properties: packet.Properties{SessionExpiry: packet.Some[uint32](2)}})
		elapse(4 * time.Second)
		equal(r.t, r.broker.Stats().Expired, 1)
		for key := range r.State().Registers().Below("") {
			r.t.Errorf("the register %s remains", key)
		}
		c = r.connect(lasting("c", 0))
		equal(r.t, c.connack.SessionPresent, false)
		c.send(&packet.Disconnect{Properties: packet.Properties{SessionExpiry: packet.Some[uint32](2)}})
		c.expectEnd(packet.ProtocolError)
	})
}

func TestWills(t *testing.T) {
	run(t, func(r *rig) {
		watcher := r.connect(clean("watcher"))
		watcher.subscribe("will", 1)
		var connect packet.Connect
		again := func(*client) { r.connect(lasting(connect.ClientID, 100)) }
		anew := func(*client) { r.connect(clean(connect.ClientID)) }
		for _, c := range []struct {
			name          string
			expiry, delay uint32
			end           func(*client)
			after         int // seconds until the will comes, or -1
		}{
			{"DISCONNECT", 100, 0, (*client).disconnect, -1},
			{"with will", 0, 0, func(c *client) { c.send(&packet.Disconnect{Reason: packet.DisconnectWithWill}) }, 0},
			{"vanished", 100, 0, (*client).vanish, 0},
			{"malformed", 0, 0, func(c *client) { _, _ = c.socket.Write([]byte{0, 0}) }, 0},
			{"silent", 0, 0, func(*client) {}, 9},
			{"delayed", 100, 3, (*client).vanish, 3},
			{"session ends first", 3, 100, (*client).vanish, 3},
			{"no session", 0, 100, (*client).vanish, 0},
			{"back in time", 100, 3, func(c *client) { c.vanish(); again(c) }, -1},
			{"back, but clean", 100, 3, func(c *client) { c.vanish(); anew(c) }, 0},
			{"taken over", 100, 0, again, 0},
			{"taken over with delay", 100, 3, again, -1},
			{"taken over elsewhere", 100, 0, func(*client) { r.usurp(lasting(connect.ClientID, 100)) }, 0},
			{"elsewhere with delay", 100, 3, func(*client) { r.usurp(lasting(connect.ClientID, 100)) }, -1},
			{"elsewhere and clean", 100, 3, func(*client) { r.usurp(clean(connect.ClientID)) }, 0},
		} {
			connect = lasting(c.name, c.expiry)
			connect.KeepAlive = 6
			connect.Will = &packet.Will{
				Topic: "will", Payload: []byte(c.name), QoS: 1, Properties: packet.Properties{WillDelay: c.delay},
			}
			c.end(r.connect(connect))
			if c.after > 0 {
				elapse(time.Duration(c.after)*time.Second - 500*time.Millisecond)
				watcher.expect()
				elapse(200*time.Millisecond + sweepEvery)
			}
			if c.after >= 0 {
				watcher.expect("will=" + c.name + "/1")
			}
			elapse(5 * time.Second)
			watcher.expect()
		}
	})
}

func TestSweepPublishesTheWillsOfADeadNode(t *testing.T) {
	run(t, func(r *rig) {
		watcher := r.connect(clean("watcher"))
		watcher.subscribe("will/#", 1)
		for _, node := range []string{"solo", "dead"} { // the first one has restarted
			s := session{Connection: "lost", Node: node, Will: &will{Topic: "will/" + node, Payload: []byte("x")}}
			must.Get(service.Store.Do(r.ctx, r.root, (&change{next: &s}).atomicBatch(node, 0)))
		}
		elapse(sweepEvery)
		watcher.expect("will/solo=x/1")
		elapse(orphanWait)
		watcher.expect("will/dead=x/1")
		elapse(2 * orphanWait)
		watcher.expect()
	})
}

func TestFormerOwnerStoresNothing(t *testing.T) {
	run(t, func(r *rig) {
		r.connect(lasting("c", 100))
		owner := r.broker.connections()[0]
		r.usurp(lasting("c", 100))
		<-owner.removed
		equal(r.t, owner.store(r.ctx, []arrival{{post: service.Post{Topic: "a"}}}), errTakenOver)
		equal(r.t, owner.save(r.ctx, nil), errTakenOver)
		equal(r.t, r.State().End(), 0)
	})
}

// A node stores a takeover, but gets no answer. Meanwhile, its client has given up and connected again.
func TestTakeoverWithoutAnswerIsNotRepeated(t *testing.T) {
	run(t, func(r *rig) {
		watcher := r.connect(clean("watcher"))
		watcher.subscribe("wills", 1)
		hello := clean("device")
		hello.Will = &packet.Will{Topic: "wills", Payload: []byte("first"), QoS: 1}
		first := newConn(r.ctx, r.newBroker(), nil)
		first.caller = r.root
		must.Get(0, first.prepare(r.ctx, &hello))

		var second *client
		loseAnswer := func(ctx context.Context, ab *service.AtomicBatch) error {
			if err := first.storeAsCaller(ctx, ab); err != nil || second != nil {
				return err
			}
			second = r.connect(clean("device"))
			return &service.Error{Kind: service.Unknown}
		}
		_, err := first.takeSession(r.ctx, loseAnswer, true)
		must.Get(0, first.release(r.ctx))
		watcher.expect("wills=first/1")
		equal(r.t, err, errUnsureTakeover)
		second.publish(plain("still", "connected", 1))
	})
}

func TestShutdownSavesSessions(t *testing.T) {
	run(t, func(r *rig) {
		var stop func()
		r.ctx, stop = context.WithCancel(r.ctx)
		c := r.connect(lasting("c", 100))
		c.subscribe("a", 1)
		r.Publish("x", "a")
		c.expect("a=x/1")
		stop()
		c.expectEnd(packet.ServerShuttingDown)
		r.ctx = r.t.Context()
		r.usurp(lasting("c", 100)).expect()
	})
}

func TestRights(t *testing.T) {
	run(t, func(r *rig) {
		own := []string{"a/**"}
		secret := r.token("a", &api.Rights{Publish: own, Subscribe: own})
		equal(r.t, r.try(packet.Connect{Password: []byte("chorale_wrong")}).connack.Reason, packet.BadCredentials)
		equal(r.t, r.try(packet.Connect{Password: secret, Will: &packet.Will{Topic: "b"}}).connack.Reason,
			packet.NotAuthorized)
		others := r.connect(lasting("same ID", 100))
		connect := lasting("same ID", 100)
		connect.Password = secret
		c := r.connect(connect)
		equal(r.t, c.connack.SessionPresent, false)
		others.publish(retained("b", "secret"))
		for _, filter := range []string{"b", "#", "$from/first/b", "$share/g/b", "_retained/b", "_retained/#"} {
			equal(r.t, c.ask(packet.Subscription{Filter: filter}), packet.NotAuthorized)
		}

		// A refused message doesn't take its neighbors with it.
		topics := []string{"a/1", "b", "a/2", "_retained/a/3", strings.Repeat("a/", 40), "_registers/x", "a/4"}
		reasons := []packet.Reason{
			0, packet.NotAuthorized, 0, packet.NotAuthorized, packet.TopicNameInvalid, packet.NotAuthorized, 0,
		}
		var packets []packet.Packet
		for i, topic := range topics {
			p := retained(topic, "x")
			p.ID = uint16(i + 1)
			packets = append(packets, &p)
		}
		c.send(packets...)
		for i, reason := range reasons {
			c.expectAck(packet.TypePuback, uint16(i+1), reason)
		}
		c.subscribe("a/#", 0)
		c.expect("a/1=x/0r", "a/2=x/0r", "a/4=x/0r")

		old := r.connect(packet.Connect{Version: packet.V311, ClientID: "old", Username: packet.Some(""), Password: secret})
		old.send(&packet.Publish{Topic: "b", QoS: 1, ID: 1})
		old.expectClosed()

		must.Get(service.RevokeToken.Do(r.ctx, r.root, &api.TokenName{Name: "a"}))
		c.expectEnd(packet.NotAuthorized)
		elapse(3 * sweepEvery)
		equal(r.t, r.broker.Stats().Sessions, 1)
	})
}

func TestOtherProtocolsCannotReachForeignState(t *testing.T) {
	run(t, func(r *rig) {
		secret := r.token("a", &api.Rights{Publish: []string{"*/status", "own"}, Subscribe: []string{"own"}})
		credentials := service.Credentials{Authorization: "Bearer " + string(secret)}
		s := must.Get(r.service.Authenticate(r.ctx, credentials, service.Send))
		// A leading wildcard gives no right to the retained message of "status".
		_, err := service.Send.Do(r.ctx, s, &api.SendRequest{Messages: []*api.Message{{Topic: "_retained/status"}}})
		equal(r.t, kindOf(err), service.Denied)
		r.connect(clean("c")).subscribe("$share/g/own", 1)
		elapse(time.Second)
		_, err = service.CommitShared.Do(r.ctx, s, &api.CommitRequest{Group: r.broker.backend.SharedGroups()[0]})
		equal(r.t, kindOf(err), service.Denied)
	})
}

func TestOnlyItsTenantSharesASubscription(t *testing.T) {
	run(t, func(r *rig) {
		var readers []*client
		for _, name := range []string{"one", "two"} {
			c := r.connect(packet.Connect{Password: r.token(name, &api.Rights{Subscribe: []string{"a"}})})
			c.subscribe("$share/g/a", 1)
			readers = append(readers, c)
		}
		r.Publish("x", "a")
		for _, c := range readers {
			c.expect("a=x/1")
		}
	})
}

func TestQuotaSlowsAClientDown(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(packet.Connect{Password: r.token("a", &api.Rights{Publish: []string{"a"}})})
		must.Get(service.SetQuota.Do(r.ctx, r.root, &api.Quota{Token: "a", MessagesPerSecond: 2}))
		start := time.Now()
		for range 20 {
			c.publish(plain("a", "", 1))
		}
		if took := time.Since(start); took < 7*time.Second || took > 12*time.Second { // in virtual time
			r.t.Errorf("20 messages took %v at 2 per second", took)
		}
	})
}

func TestLimits(t *testing.T) {
	run(t, func(r *rig) {
		r.dial(packet.V5).expectClosed()
		c := r.dial(packet.V5)
		_, _ = c.socket.Write([]byte{0x10, 0xFF, 0xFF, 0x7F})
		c.expectClosed()
		c = r.dial(packet.V5)
		c.send(&packet.Pingreq{})
		c.expectClosed()
		equal(r.t, r.broker.Stats().Refused, [causes]uint64{causeProtocol: 2})
		equal(r.t, r.try(packet.Connect{Version: packet.V311}).connack.Reason, packet.ClientIDInvalid)
		c = r.try(packet.Connect{Properties: packet.Properties{AuthMethod: "x"}})
		equal(r.t, c.connack.Reason, packet.BadAuthMethod)

		c = r.connect(clean("twice"))
		c.send(&packet.Connect{Version: packet.V5})
		c.expectEnd(packet.ProtocolError)
		c = r.connect(clean("large"))
		c.send(&packet.Publish{Topic: "a", Payload: make([]byte, c.connack.Properties.MaximumPacketSize)})
		c.expectEnd(packet.PacketTooLarge)
		c = r.connect(clean("greedy"))
		var packets []packet.Packet
		for range receiveMaximum + 1 {
			packets = append(packets, &packet.Publish{Topic: "a", QoS: 2, ID: c.newID()})
		}
		c.send(packets...)
		for id := range uint16(receiveMaximum) {
			c.expectAck(packet.TypePubrec, id+1, packet.Success)
		}
		c.expectEnd(packet.ReceiveMaximumExceeded)
	})
}

// The limits must keep a session within its register, or it couldn't be saved.
func TestLargestSessionFitsItsRegister(t *testing.T) {
	run(t, func(r *rig) {
		connect := lasting(strings.Repeat(`"`, maxClientIDBytes), 100)
		connect.Will = &packet.Will{Topic: "will", Payload: make([]byte, maxWillBytes-100)}
		c := r.connect(connect)
		filter := "%d/" + strings.Repeat(`<"\`+"\u2028", 20) + "/#"
		for i := 0; c.ask(packet.Subscription{Filter: fmt.Sprintf(filter, i), QoS: 2}, 1<<27) == packet.GrantedQoS2; {
			i++
		}
		p := r.connect(clean("p"))
		c.vanish()
		for range maxWindow {
			p.publish(plain(strings.TrimSuffix(fmt.Sprintf(filter, 0), "#"), "", 2))
		}
		equal(r.t, len(r.connect(connect).collect(true)), maxWindow)
	})
}

func TestNoLocalSkipsTheOwnWill(t *testing.T) {
	run(t, func(r *rig) {
		p := lasting("a", 60)
		p.Will = &packet.Will{Topic: "t", Payload: []byte("will"), QoS: 1}
		a, other := r.connect(p), r.connect(clean("other"))
		for _, c := range []*client{a, other} {
			c.ask(packet.Subscription{Filter: "t", QoS: 1, NoLocal: true})
		}
		a.vanish()
		other.expect("t=will/1")
		r.connect(lasting("a", 60)).expect()
	})
}

// TestOffenderGetsTheReason checks that the node reads on after its DISCONNECT. Otherwise a client that is still
// sending would only see a broken connection.
func TestOffenderGetsTheReason(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(clean("a"))
		c.send(&packet.Publish{Topic: "#"})
		elapse(lastWriteWait / 2)
		if _, err := c.socket.Write([]byte("more")); err != nil {
			t.Error(err)
		}
		c.expectEnd(packet.TopicNameInvalid)
	})
}

func TestAcknowledgedSubscriptionsSurviveACrash(t *testing.T) {
	run(t, func(r *rig) {
		for i, filters := range [][]string{{"$share/g/other", "a"}, {"a", "$share/g/other"}, {"$from/first/other", "a"}} {
			connect := lasting(fmt.Sprint(i), 100)
			c := r.connect(connect)
			c.send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: filters[0]}, {Filter: filters[1]}}})
			next[*packet.Suback](c)
			c = r.usurp(connect)
			for _, filter := range filters {
				equal(r.t, c.unsubscribe(filter), packet.Success)
			}
		}
	})
}

// Most clients subscribe again whenever they connect.
func TestRetainedMessageFollowsOlderMessages(t *testing.T) {
	run(t, func(r *rig) {
		p := r.connect(clean("p"))
		for _, again := range []string{"a/state", "a/#"} {
			connect := lasting(again, 100)
			connect.Properties.ReceiveMaximum = 1
			c := r.connect(connect)
			c.ask(packet.Subscription{Filter: "a/state", QoS: 1, RetainHandling: 2})
			c.disconnect()
			p.publish(retained("a/state", "1"))
			p.publish(retained("a/state", "2"))
			p.publish(packet.Publish{Topic: "a/state", Payload: []byte("3"), Retain: true}) // not kept for the session
			c = r.connect(connect)
			first := next[*packet.Publish](c)
			c.subscribe(again, 1)
			c.send(&packet.Ack{Kind: packet.TypePuback, ID: first.ID})
			c.expect("a/state=2/1", "a/state=3/0r")
		}
	})
}

func TestWillThatCouldNotBeStoredIsRefusedAtOnce(t *testing.T) {
	run(t, func(r *rig) {
		long := strings.Repeat("x", 1020)
		r.connect(packet.Connect{Will: &packet.Will{Topic: long}})
		will := &packet.Will{Topic: long, Retain: true}
		equal(r.t, r.try(packet.Connect{Will: will}).connack.Reason, packet.ImplementationError)
	})
}

func TestSessionOfANewerVersionIsLeftAlone(t *testing.T) {
	run(t, func(r *rig) {
		r.connect(lasting("c", 5)).disconnect()
		elapse(time.Second)
		var newer message.Write
		for key, register := range r.broker.backend.Registers(registers.MQTTSessions) {
			newer = message.Write{Key: key, Value: append([]byte(`{"future":1,`), register.Value[1:]...)}
		}
		must.Get(service.Store.Do(r.ctx, r.root, &service.AtomicBatch{Writes: []message.Write{newer}}))
		equal(r.t, r.try(clean("c")).connack.Reason, packet.ServerUnavailable)
		elapse(time.Minute)
		register, _ := r.broker.backend.Register(newer.Key)
		equal(r.t, string(register.Value), string(newer.Value))
	})
}
