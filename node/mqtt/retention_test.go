package mqtt

import (
	"crypto/rand"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/mqtt/packet"
	"chorale/node/replica"
	"chorale/node/replica/registers"
	"chorale/node/service"
	"chorale/node/service/servicetest"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"
)

// expireAll has a policy for the whole stream delete all messages that exist now.
func (r *rig) expireAll() {
	policy := &api.RetentionPolicy{Filter: "**", MaxAge: api.Duration(5 * time.Second)}
	must.Get(service.SetRetention.Do(r.ctx, r.root, &api.SetRetentionRequest{Policy: policy}))
	end := r.State().End()
	for range 3 { // only files expire
		r.Publish(strings.Repeat("x", 64<<10), "filler")
	}
	r.Until("the messages have expired", func() bool { return r.oldest() > end })
}

func TestRetainedMessagesOutliveRetention(t *testing.T) {
	run(t, func(r *rig) {
		p := r.connect(clean("p"))
		p.publish(retained("a/cleared", "x"))
		p.publish(retained("a/cleared", ""))
		p.publish(retained("a/kept", "replaced"))
		for _, seconds := range []uint32{1, 1000} {
			m := retained("a/"+map[uint32]string{1: "expired", 1000: "kept"}[seconds], "x")
			m.Properties = packet.Properties{MessageExpiry: packet.Some(seconds), ContentType: "text/plain"}
			p.publish(m)
		}
		for range 2 {
			r.expireAll()
			c := r.connect(clean(""))
			c.subscribe("#", 1)
			got := c.expect("a/kept=x/1r")[0].Properties
			if got.ContentType != "text/plain" || got.MessageExpiry.Value > 995 {
				r.t.Errorf("the copy has %+v", got)
			}
			c.disconnect()
		}
		for _, name := range []string{"a/cleared", "a/expired"} {
			if seq := r.State().LastSeqOf(topic.RetainedPrefix + name); seq >= r.oldest() {
				r.t.Errorf("%s was stored again as message %d", name, seq)
			}
		}
	})
}

func TestReplacedCopiesAreDeleted(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(clean("c"))
		for i := range 3 {
			c.publish(retained("a", fmt.Sprint(i)))
		}
		c.publish(retained("cleared", "x"))
		c.publish(retained("cleared", ""))
		elapse(20 * time.Second)
		copies := must.Get(r.Catalog().Topics("_retained/**"))
		equal(r.t, len(copies), 1)
		equal(r.t, copies[0].Name, "_retained/a")
		equal(r.t, copies[0].TrimPoint > copies[0].LastSeq-2, true) // each copy follows its original
	})
}

func TestDeletionRemovesRetainedMessages(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(clean("c"))
		c.publish(retained("a/1", "x"))
		c.publish(retained("b", "x"))
		must.Get(service.Delete.Do(r.ctx, r.root, &api.DeleteRequest{Filter: "a/**"}))
		c.subscribe("#", 1)
		c.expect("b=x/1r")
		r.expireAll()
		c.collect(true)
		c.subscribe("#", 1)
		c.expect("b=x/1r")
	})
}

func TestClientLearnsOfAGap(t *testing.T) {
	run(t, func(r *rig) {
		for _, id := range []string{"hit", "spared"} {
			c := r.connect(lasting(id, 1000))
			c.subscribe(id, 1)
			r.Publish("received", id)
			c.expect(id + "=received/1")
			c.disconnect()
		}
		r.Publish("lost", "hit")
		r.expireAll()
		r.Publish("x", "hit", "hit", "spared")
		got := r.connect(lasting("hit", 1000)).expect("hit=x/1", "hit=x/1")
		equal(r.t, []any{got[0].Properties.User, got[1].Properties.User}, "[[{Key:missed Value:true}] []]")
		equal(r.t, r.connect(lasting("spared", 1000)).expect("spared=x/1")[0].Properties.User, "[]")
		first := r.connect(clean("first"))
		first.subscribe("$from/first/hit", 1)
		first.expect("hit=x/1", "hit=x/1")
		equal(r.t, r.broker.Stats().Gaps, 1)
	})
}

func TestFlightsWhoseMessagesWereDeleted(t *testing.T) {
	run(t, func(r *rig) {
		c, p := r.connect(lasting("c", 1000)), r.connect(clean("p"))
		c.subscribe("a", 2)
		p.publish(plain("a", "", 1))
		p.publish(plain("a", "", 2))
		id := c.collect(false)[1].ID
		c.vanish()
		r.expireAll()
		c = r.connect(lasting("c", 1000))
		c.expectAck(packet.TypePubrel, id, packet.Success)
		r.Publish("x", "a")
		equal(r.t, c.expect("a=x/1")[0].Properties.User, "[{Key:missed Value:true}]")
	})
}

// oldest returns the seq of the oldest message.
func (r *rig) oldest() uint64 { return r.Stream().Source().History.Oldest() }

// TestNarrowTokenLearnsOfReplacedCopies needs the node to show trim points that are outside the token's own filters.
func TestNarrowTokenLearnsOfReplacedCopies(t *testing.T) {
	run(t, func(r *rig) {
		p, device := r.connect(clean("p")), lasting("c", 1000)
		device.Password = r.token("narrow", &api.Rights{Subscribe: []string{"a/**"}})
		p.publish(retained("a/x", "old"))
		c := r.connect(device)
		c.subscribe("a/#", 1)
		c.collect(false)
		c.vanish()
		p.publish(retained("a/x", "new"))
		elapse(20 * time.Second)
		r.connect(device).expect("a/x=new/1")
	})
}

// TestSlowSubscriberGetsCopiesThatWereStoredAgain lets a client leave while retained messages are in flight.
func TestSlowSubscriberGetsCopiesThatWereStoredAgain(t *testing.T) {
	for window := uint16(1); window <= 3; window++ {
		test := func(r *rig) {
			p := r.connect(clean("p"))
			for _, name := range []string{"a/1", "a/2", "a/replaced", "a/3"} {
				p.publish(retained(name, "old"))
			}
			connect := lasting("c", 1000)
			connect.Properties.ReceiveMaximum = window
			c := r.connect(connect)
			c.subscribe("a/#", 1)
			c.send(&packet.Ack{Kind: packet.TypePuback, ID: c.collect(false)[0].ID})
			c.collect(false)
			c.send(&packet.Disconnect{})
			elapse(time.Second)
			r.expireAll()
			p.publish(retained("a/replaced", "new"))
			got := slices.DeleteFunc(show(r.connect(connect).collect(true)), func(m string) bool {
				return m == "a/replaced=old/1r" // unless the new one has replaced it already
			})
			equal(r.t, got, []string{"a/2=old/1r", "a/3=old/1r", "a/replaced=new/1"})
		}
		t.Run(fmt.Sprint(window, " in flight"), func(t *testing.T) { run(t, test) })
	}
}

func TestExpiredCopiesAreDeleted(t *testing.T) {
	run(t, func(r *rig) {
		c := r.connect(clean("c"))
		for name, seconds := range map[string]uint32{"at-once": 1, "later": 25, "replaced": 25, "not-yet": 1000} {
			m := retained(name, "x")
			m.Properties.MessageExpiry = packet.Some(seconds)
			c.publish(m)
		}
		elapse(15 * time.Second)
		c.publish(retained("replaced", "lasting"))
		elapse(30 * time.Second)
		for name, want := range map[string]bool{"at-once": false, "later": false, "replaced": true, "not-yet": true} {
			v := must.Get(service.PreviewDeletion.Do(r.ctx, r.root, &api.PreviewDeletionRequest{Filter: topic.Retained(name)}))
			if got := v.Topics > 0; got != want {
				r.t.Errorf("%s has a copy: %v, want %v", name, got, want)
			}
		}
	})
}

func TestErasureReachesSessions(t *testing.T) {
	run(t, func(r *rig) {
		withWill := func(id, name string, delay uint32) *client {
			p := lasting(id, 1000)
			p.Will = &packet.Will{Topic: name, Payload: []byte(id), QoS: 1, Properties: packet.Properties{WillDelay: delay}}
			return r.connect(p)
		}
		reader := r.connect(lasting("reader", 1000))
		reader.subscribe("c/#", 1)
		r.Publish("x", "c/secret/flight")
		reader.collect(false)
		reader.vanish()
		withWill("away", "c/secret/a", 30).vanish()
		withWill("other", "c/other", 30).vanish()
		connected, leaving := withWill("connected", "c/secret/b", 0), withWill("leaving", "c/secret/c", 0)

		must.Get(service.Delete.Do(r.ctx, r.root, &api.DeleteRequest{Filter: "c/secret/**", Erase: true}))
		leaving.vanish() // before the sweep
		r.Until("the files are rewritten", func() bool {
			all, _ := r.State().Erasures()
			return len(all.Queue) == 0
		})
		for key, register := range r.State().Registers().Below("") {
			if strings.Contains(string(register.Value), "c/secret") {
				r.t.Errorf("%s is %s", key, register.Value)
			}
		}
		next[*packet.Disconnect](connected)
		withWill("later", "c/secret/d", 0).vanish()
		elapse(time.Minute)
		r.connect(lasting("reader", 1000)).expect("c/secret/d=later/1", "c/other=other/1")
	})
}

// TestErasureWaitsForUnreadableSession checks that a session that the leader can't decode doesn't count as one without
// a will. The erasure must say why it waits, and continue when the session has ended.
func TestErasureWaitsForUnreadableSession(t *testing.T) {
	const key = registers.MQTTSessions + "unreadable"
	for name, value := range map[string]string{
		"truncated":     `{"will":{"topic":"secret"`,
		"wrong type":    `{"will":{"topic":"secret","since":"1"}}`,
		"unknown field": `{"wills":[{"topic":"secret","since":1}]}`,
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				setSession := func(value string) {
					write := message.Write{Key: key, Value: []byte(value)}
					must.Get(service.Store.Do(r.ctx, r.root, &service.AtomicBatch{Writes: []message.Write{write}}))
				}
				rewritten := func() bool {
					all, _ := r.State().Erasures()
					return len(all.Queue) == 0
				}

				setSession(value)
				r.Publish("x", "secret")
				must.Get(service.Delete.Do(r.ctx, r.root, &api.DeleteRequest{Filter: "secret", Erase: true}))
				r.Until("the erasure ends or names the session", func() bool {
					return rewritten() || strings.Contains(must.Get(r.AsLeader().Erasures(r.ctx)).Problem, key)
				})
				if rewritten() {
					r.t.Fatal("the erasure has ignored the session")
				}

				setSession("")
				r.Until("the files are rewritten", rewritten)
			})
		})
	}
}

// withColdRetained runs a test for each fault of an object store that has two retained messages. The client "slow" has
// got them, and hasn't acknowledged them.
func withColdRetained(t *testing.T, test func(*rig, *faulty.Store), faults ...faulty.Fault) {
	for _, fault := range faults {
		t.Run(string(fault), func(t *testing.T) {
			store := &faulty.Store{Store: objects.Dir{FS: disk.NewMem(1), URL: "file:///bucket"}}
			runOn(t, func(t *testing.T) *servicetest.Node { return servicetest.Cold(t, store) }, func(r *rig) {
				p := r.connect(clean("first"))
				p.publish(retained("config/a", "old"))
				p.publish(retained("config/b", "old"))
				slow := r.connect(lasting("slow", 1000))
				slow.subscribe("command", 1)
				slow.subscribe("config/#", 1)
				elapse(20 * time.Second)
				filler := make([]byte, 64<<10)
				for range 20 {
					rand.Read(filler)
					r.Publish(string(filler), "filler")
				}
				elapse(time.Minute)
				store.Set(fault)
				test(r, store)
			})
		})
	}
}

func TestLiveMessagesPassAColdRetainedOne(t *testing.T) {
	withColdRetained(t, func(r *rig, store *faulty.Store) {
		p, c := r.connect(clean("p")), r.connect(clean("c"))
		c.subscribe("command", 1)
		c.subscribe("config/#", 1)
		r.Publish("on", "command")
		p.publish(retained("config/b", "new"))
		elapse(3 * minPatience)
		c.expect("command=on/1", "config/b=new/1")
		store.Set(faulty.None)
		elapse(2 * time.Minute)
		c.expect("config/a=old/1r", "config/b=new/1r")
	}, faulty.Unreachable, faulty.Hanging, faulty.Empty)
}

func TestLiveMessagesPassAColdFlight(t *testing.T) {
	withColdRetained(t, func(r *rig, store *faulty.Store) {
		c := r.connect(lasting("slow", 1000))
		r.Publish("on", "command")
		elapse(3 * minPatience)
		c.expect("command=on/1")
		store.Set(faulty.None)
		elapse(2 * time.Minute)
		c.expect("config/a=old/1r", "config/b=old/1r")
	}, faulty.Unreachable, faulty.Hanging)
}

func TestLiveMessagesPassADamagedRetainedOne(t *testing.T) {
	run(t, func(r *rig) {
		r.connect(clean("p")).publish(retained("config", "old"))
		elapse(20 * time.Second)
		for range 40 { // more than the tip holds
			r.Publish(strings.Repeat("x", 64<<10), "filler")
		}
		elapse(time.Minute)
		for _, file := range must.Get(r.Files.List(replica.Dir)) {
			must.Get(0, r.Files.Truncate(path.Join(replica.Dir, file.Name()), 0))
		}
		c := r.connect(clean("c"))
		c.subscribe("command", 1)
		c.subscribe("config", 1)
		r.Publish("on", "command")
		elapse(3 * minPatience)
		c.expect("command=on/1")
		_, reported := r.postponed.Load("c")
		equal(r.t, reported, true)
	})
}

func TestShortFailurePostponesNoRetainedMessage(t *testing.T) {
	withColdRetained(t, func(r *rig, store *faulty.Store) {
		c := r.connect(clean("c"))
		c.subscribe("config/#", 1)
		r.Publish("live", "config/c")
		elapse(minPatience / 3)
		store.Set(faulty.None)
		elapse(minPatience)
		c.expect("config/a=old/1r", "config/b=old/1r", "config/c=live/1")
	}, faulty.Unreachable, faulty.Empty)
}

func TestRetainedMessagesDoNotDisplaceOthers(t *testing.T) {
	run(t, func(r *rig) {
		c, payload := r.connect(clean("c")), make([]byte, 64<<10)
		for i := range 12 {
			rand.Read(payload)
			c.publish(retained(fmt.Sprint("a/", i), string(payload)))
		}
		r.Publish("x", "newest")
		policy := &api.RetentionPolicy{Filter: "**", MaxBytes: 256 << 10}
		must.Get(service.SetRetention.Do(r.ctx, r.root, &api.SetRetentionRequest{Policy: policy}))
		elapse(time.Minute)
		end := r.State().End()
		elapse(10 * time.Second)
		if r.State().End() != end || r.State().LastSeqOf("newest") < r.oldest() {
			r.t.Errorf("an idle stream has grown from %d to %d, and begins at %d", end, r.State().End(), r.oldest())
		}
	})
}
