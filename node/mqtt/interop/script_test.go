package interop

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/mqtt/names"
	"chorale/node/mqtt/packet"
)

// This file makes random scripts. They avoid what the specification leaves to the broker: overlapping filters in one
// session, shared subscriptions, and everything that depends on time.

// step is one action of one client.
type step struct {
	client int
	action action
	packet packet.Packet // nil for drop and ignore
	node   int           // for connect
	will   *packet.Will  // the will that the step causes, or nil
}

type action string

const (
	connect    action = "connect" // if the client is connected, this is a takeover
	send       action = "send"
	disconnect action = "disconnect"
	drop       action = "drop"   // close the connection without a DISCONNECT
	ignore     action = "ignore" // acknowledge no more messages on this connection
)

const scriptClients = 4

// version returns a client's version of MQTT.
func version(client int) packet.Version { return []packet.Version{packet.V311, packet.V5}[client%2] }

var (
	topics  = []string{"a", "a/b", "a/c", "b", "b/b", "a/", "/b", "*", "%2A"}
	filters = append([]string{"#", "+", "a/#", "a/+", "+/b", "b/#", "+/+", "/#"}, topics...)
)

// author writes a script. It knows just enough about each client to keep the script valid.
type author struct {
	*rand.Rand
	root     string
	messages int
	clients  [scriptClients]struct {
		connected, persistent bool
		node                  int
		will                  *packet.Will
		filters               map[string]packet.Subscription
	}
}

func newScript(root string, seed uint64, steps int) (script []step) {
	a := &author{Rand: rand.New(rand.NewPCG(seed, 0)), root: root}
	for range steps {
		script = append(script, a.step(a.IntN(scriptClients)))
	}
	return script
}

func (a *author) oneIn(n int) bool             { return a.IntN(n) == 0 }
func (a *author) qos() byte                    { return byte(a.IntN(3)) }
func (a *author) oneOf(list []string) string   { return list[a.IntN(len(list))] }
func (a *author) below(suffix []string) string { return a.root + "/" + a.oneOf(suffix) }

func (a *author) payload() []byte {
	a.messages++
	return fmt.Append(nil, "m", a.messages)
}

func (a *author) step(client int) step {
	c := &a.clients[client]
	s := step{client: client, action: send}
	switch n := a.IntN(100); {
	case !c.connected:
		c.node = a.IntN(3)
		s.action, s.packet, s.node = connect, a.connect(client), c.node
	case n < 4 && c.will == nil: // version 3.1.1 doesn't say whether a takeover causes the will
		// On another node, Chorale would repeat recent messages, as QoS 1 allows.
		s.action, s.packet, s.node = connect, a.connect(client), c.node
	case n < 10:
		s.action, s.packet, c.connected = disconnect, &packet.Disconnect{}, false
		if version(client) == packet.V5 && a.oneIn(3) {
			s.packet, s.will = &packet.Disconnect{Reason: packet.DisconnectWithWill}, c.will
		}
	case n < 16:
		s.action, s.will, c.connected = drop, c.will, false
	case n < 19:
		s.action = ignore
	case n < 25:
		filter := a.oneOf(append(slices.Sorted(maps.Keys(c.filters)), a.below(filters)))
		delete(c.filters, filter)
		s.packet = &packet.Unsubscribe{ID: 1, Filters: []string{filter}}
	case n < 50:
		s.packet = a.subscribe(client)
	default:
		s.packet = a.publish()
	}
	return s
}

func (a *author) connect(client int) *packet.Connect {
	c := &a.clients[client]
	p := &packet.Connect{Version: version(client), ClientID: fmt.Sprint(a.root, "-", client), CleanStart: a.oneIn(4)}
	if p.CleanStart || !c.persistent {
		c.filters = map[string]packet.Subscription{}
	}
	c.connected, c.persistent, c.will = true, !p.CleanStart, nil
	if p.Version == packet.V5 {
		c.persistent = !a.oneIn(4)
		if c.persistent {
			p.Properties.SessionExpiry = packet.Some[uint32](600)
		}
	}
	if a.oneIn(2) {
		c.will = &packet.Will{Topic: a.below(topics), Payload: a.payload(), QoS: a.qos(), Retain: a.oneIn(3)}
		c.will.Properties = a.properties()
	}
	p.Will = c.will
	return p
}

func (a *author) subscribe(client int) packet.Packet {
	c, filter := &a.clients[client], a.below(filters)
	for _, other := range slices.Sorted(maps.Keys(c.filters)) {
		if topic.Overlap(must.Get(names.Filter(filter)), must.Get(names.Filter(other))) {
			filter = other // replace that subscription instead
			break
		}
	}
	s, replaces := c.filters[filter]
	if !replaces { // Mosquitto 2.0.11 keeps these two options of a subscription that is replaced, against section 3.8.4
		s = packet.Subscription{Filter: filter, NoLocal: a.oneIn(4), RetainAsPublished: a.oneIn(2)}
	}
	s.QoS, s.RetainHandling = a.qos(), byte(a.IntN(3))
	c.filters[filter] = s
	p := &packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{s}}
	if a.oneIn(2) {
		p.Properties.SubscriptionIDs = []uint32{1 + a.Uint32N(1000)}
	}
	return p
}

func (a *author) publish() packet.Packet {
	p := &packet.Publish{Topic: a.below(topics), QoS: a.qos(), Retain: a.oneIn(3), Properties: a.properties()}
	if p.QoS > 0 {
		p.ID = 1
	}
	if !a.oneIn(6) {
		p.Payload = a.payload()
	}
	return p
}

func (a *author) properties() (p packet.Properties) {
	if a.oneIn(2) {
		return p
	}
	p.ContentType = a.oneOf([]string{"", "text/plain"})
	p.ResponseTopic = a.oneOf([]string{"", "re/*//"})
	if a.oneIn(2) {
		p.CorrelationData = []byte{0, 0xFF}
	}
	if a.oneIn(2) {
		p.PayloadFormat = packet.Some[byte](1)
	}
	for range a.IntN(4) { // some keys are those of Chorale's own headers
		key := a.oneOf([]string{"k", "K", "ä", "content-type", "mqtt-qos", "mqtt-retain", "seq"})
		p.User = append(p.User, packet.UserProperty{Key: key, Value: a.oneOf([]string{"", "1", "2"})})
	}
	return p
}
