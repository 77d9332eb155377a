package mqtt

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

const stateTopic = "$SYS/broker/connection/edge/state"

// bridge returns the CONNECT of a Mosquitto with default settings, whose token has the rights to a/**.
func (r *rig) bridge() packet.Connect {
	own := []string{"a/**"}
	return packet.Connect{
		Version: packet.V311, Bridge: true, ClientID: "edge", Username: packet.Some("any"),
		Password: r.token("site", &api.Rights{Publish: own, Subscribe: own}),
		Will:     &packet.Will{Topic: stateTopic, Payload: []byte("0"), QoS: 1, Retain: true},
	}
}

// recorded returns the drops in the audit log, the number of their messages, and the size of their records.
func (r *rig) recorded() (drops []service.Drop, messages uint64, bytes int) {
	q := &api.SubscribeRequest{Filters: []string{topic.Audit}, UntilTip: true}
	equal(r.t, service.Read.Do(r.ctx, r.root, q, func(answer *api.ReadResponse) error {
		for _, m := range answer.Messages {
			var record struct {
				Client     string
				Dropped    []service.Drop
				Suppressed uint64
			}
			equal(r.t, json.Unmarshal(m.Payload, &record), nil)
			if record.Client == "edge" {
				drops, messages, bytes = append(drops, record.Dropped...), messages+record.Suppressed, bytes+len(m.Payload)
			}
		}
		return nil
	}), nil)
	for _, d := range drops {
		messages += d.Messages
	}
	return drops, messages, bytes
}

func TestBridgeGetsRetainFlagsAndNoEcho(t *testing.T) {
	run(t, func(r *rig) {
		connect, other := r.bridge(), r.connect(clean("other"))
		b := r.connect(connect)
		b.publish(retained("a/early", "own"))
		b.subscribe("a/#", 1)
		b.publish(retained("a/late", "own"))
		b.expect()
		other.publish(retained("a/config", "theirs"))
		b.expect("a/config=theirs/1r")
		b.vanish()
		b = r.connect(connect)
		b.subscribe("a/#", 1)
		b.expect("a/config=theirs/1r")
	})
}

func TestBridgeGetsAnswersThatCopyItsHeaders(t *testing.T) {
	run(t, func(r *rig) {
		b := r.connect(r.bridge())
		b.subscribe("a/#", 1)
		b.publish(plain("a/question", "", 1))
		answer := service.Post{Topic: "a/answer", Draft: message.Draft{Payload: []byte("yes")}}
		q := &api.SubscribeRequest{Filters: []string{"a/question"}, UntilTip: true}
		equal(t, service.Read.Do(r.ctx, r.root, q, func(read *api.ReadResponse) error {
			for _, m := range read.Messages {
				answer.Draft.Headers = fromDelivery(m).headers
			}
			return nil
		}), nil)
		equal(t, len(answer.Draft.Headers), 1)
		ab := &service.AtomicBatch{Messages: []service.Post{answer}, Writes: []message.Write{{Key: "any", CheckOnly: true}}}
		must.Get(service.Store.Do(r.ctx, r.root, ab))
		b.expect("a/answer=yes/1")
	})
}

func TestBridgeNeedsNoRightToItsNotifications(t *testing.T) {
	run(t, func(r *rig) {
		connect, watcher := r.bridge(), r.connect(clean("watcher"))
		watcher.subscribe("$SYS/#", 1)
		visit := func() {
			b := r.connect(connect)
			b.publish(retained(stateTopic, "1"))
			b.vanish()
		}
		visit()
		watcher.expect()
		equal(t, r.broker.Stats().Refused, [causes]uint64{causeNotification: 2})
		connect.ClientID = "another"
		equal(t, r.try(connect).connack.Reason, packet.NotAuthorized)
		connect.ClientID, connect.Password = "edge", r.token("more", &api.Rights{Publish: []string{stateTopic}})
		visit()
		watcher.expect(stateTopic+"=1/1", stateTopic+"=0/1")
	})
}

func TestBridgePassesWhatCanNeverBeStored(t *testing.T) {
	run(t, func(r *rig) {
		connect, watcher := r.bridge(), r.connect(clean("watcher"))
		watcher.subscribe("#", 0)
		b, limit := r.connect(connect), r.broker.backend.PayloadLimit()
		var want []service.Drop
		for i, d := range []service.Drop{
			{Topic: "a/huge", Reason: "too_large", Bytes: uint64(2 * limit)},
			{Topic: "a/large", Reason: "invalid", Bytes: uint64(limit + 1)},
			{Topic: "b", Reason: "denied", Bytes: 3},
			{Topic: strings.Repeat("a/", 40), Reason: "invalid"},
			{Topic: "a/\x1b#", Reason: "invalid"},
			{Topic: "", Reason: "invalid"},
		} {
			b.publish(packet.Publish{Topic: d.Topic, Payload: make([]byte, d.Bytes), QoS: byte(i+1) % 3})
			d.Messages = 1
			want = append(want, d)
			got, _, _ := r.recorded()
			equal(t, got, want)
			b.publish(plain("a/next", "x", 1))
			watcher.expect("a/next=x/0")
		}
		b.send(&packet.Publish{Topic: "last"}, &packet.Disconnect{})
		b.expectClosed()
		equal(t, r.broker.Stats().Dropped, len(want)+1)
	})
}

func TestDevicePassesWhatCanNeverBeStored(t *testing.T) {
	run(t, func(r *rig) {
		connect, watcher := r.bridge(), r.connect(clean("watcher"))
		connect.Bridge, connect.Will = false, nil
		watcher.subscribe("#", 0)
		limit := r.broker.backend.PayloadLimit()
		var want []service.Drop
		for i, d := range []service.Drop{
			{Topic: "a/huge", Reason: "too_large", Bytes: uint64(2 * limit)},
			{Topic: "a/large", Reason: "invalid", Bytes: uint64(limit + 1)},
			{Topic: "b", Reason: "denied", Bytes: 3},
			{Topic: "a/#", Reason: "invalid"},
		} {
			p := packet.Publish{Topic: d.Topic, Payload: make([]byte, d.Bytes), QoS: byte(1 + i%2), ID: 1}
			c := r.connect(connect)
			c.send(&p)
			c.expectClosed()

			c, p.Dup = r.connect(connect), true
			c.publish(p)
			d.Messages = 1
			want = append(want, d)
			got, _, _ := r.recorded()
			equal(t, got, want)
			c.publish(packet.Publish{Topic: "a/next", Payload: []byte("x"), QoS: 1, Dup: true})
			watcher.expect("a/next=x/0")
			c.disconnect()
		}

		must.Get(service.SetQuota.Do(r.ctx, r.root, &api.Quota{Token: "site", StoredBytes: 10}))
		c := r.connect(connect)
		c.send(&packet.Publish{Topic: "a/later", QoS: 1, ID: 1, Dup: true, Payload: make([]byte, 100)})
		c.expectClosed()
		connect.Version = packet.V5
		c = r.connect(connect)
		c.send(&packet.Publish{Topic: "b", QoS: 1, ID: 1, Dup: true})
		c.expectAck(packet.TypePuback, 1, packet.NotAuthorized)
		got, _, _ := r.recorded()
		equal(t, got, want)
	})
}

func TestBridgeLosesNothingThatCanBeStoredLater(t *testing.T) {
	run(t, func(r *rig) {
		connect, limit := r.bridge(), r.broker.backend.PayloadLimit()
		b := r.connect(connect)
		must.Get(service.ChangeSettings.Do(r.ctx, r.root, &api.ChangeSettingsRequest{PayloadLimit: uint64(2 * limit)}))
		b.publish(packet.Publish{Topic: "a/large", Payload: make([]byte, 2*limit), QoS: 1})
		must.Get(service.SetQuota.Do(r.ctx, r.root, &api.Quota{Token: "site", StoredBytes: 10}))
		b.send(&packet.Publish{Topic: "a/full", QoS: 1, ID: 9, Payload: make([]byte, 100)})
		b.expectClosed()
		stats := r.broker.Stats()
		equal(t, []uint64{stats.Received[1], stats.Dropped, stats.Refused[causeQuota]}, []uint64{1, 0, 1})
	})
}

func TestBridgeWaitsForItsRecords(t *testing.T) {
	run(t, func(r *rig) {
		b, start := r.connect(r.bridge()), time.Now()
		const together = 40
		for round := range uint16(10) {
			var packets []packet.Packet
			for range together {
				id := b.newID()
				packets = append(packets, &packet.Publish{Topic: fmt.Sprint(id, strings.Repeat("b", 1000)), QoS: 1, ID: id})
			}
			b.send(packets...)
			for i := range uint16(together) {
				b.expectAck(packet.TypePuback, round*together+i+1, packet.Success)
			}
			_, messages, _ := r.recorded()
			equal(t, messages, b.lastID)
		}
		_, _, bytes := r.recorded()
		if took := time.Since(start); bytes > 16<<10+int(took.Seconds()*2048) { // in virtual time
			t.Errorf("%d bytes of records took only %v", bytes, took)
		}
	})
}
