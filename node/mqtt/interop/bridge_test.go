package interop

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/node/mqtt/packet"
)

// TestBridge takes the bridge of the guide through a cut link, a killed node, and messages that can never be stored.
func TestBridge(t *testing.T) {
	need(t, "mosquitto", "test", "-x", mosquitto)
	c := startCluster(t)
	token := func(name string, publish, subscribe []string) string {
		rights := admin.Rights{Publish: publish, Subscribe: subscribe}
		return must.Get(admin.New(c.client).CreateToken(t.Context(), name, admin.TokenOptions{Rights: rights}))
	}
	// The test's own clients use the leader, so that they outlive the node that it kills.
	leader := slices.Index(c.Nodes, must.Get(c.Leader(t.Context())))
	doomed, spare := c.Nodes[(leader+1)%3], c.Nodes[(leader+2)%3]
	wire := newLink(t, doomed.MQTT)

	guide := string(must.Get(os.ReadFile("../../../docs/how-to/mqtt.md")))
	address := startMosquitto(t, strings.NewReplacer(
		"chorale.example.org:8883", wire.Addr().String(), "/etc/mosquitto/chorale-ca.crt", c.anonymous().CA,
		"SECRET", token("site-7", []string{"sites/7/**"}, []string{"sites/7/**", "config/7/**"}),
	).Replace(regexp.MustCompile("(?m)^connection chorale\n[^`]*").FindString(guide))+"topic sites/8/# out 1\n")
	edge := newSide(t, "edge", "", func() (net.Conn, error) { return net.Dial("tcp", address) })
	secret := token("hub", []string{"**"}, []string{"**", "_audit"})
	hub := newSide(t, "hub", secret, func() (net.Conn, error) {
		return tls.Dial("tcp", c.mqtt[leader], tlsConfig(c.anonymous()))
	})
	hub.publish("config/7/old", "to be cleared", true)
	edge.awaitAll(hub) // the bridge has subscribed

	talk := func(phase string) {
		edge.publish("sites/7/state", phase, true)
		hub.publish("config/7/mode", phase, true)
		for i := range 30 { // more than Mosquitto has in flight
			edge.publish("sites/7/chat", fmt.Sprint("edge ", phase, i), false)
			hub.publish("sites/7/chat", fmt.Sprint("hub ", phase, i), false)
		}
	}
	settle := func() {
		hub.awaitAll(edge)
		edge.awaitAll(hub)
	}
	edge.publish("sites/7/old", "to be cleared", true)
	talk("at first")
	settle()

	wire.lead("")
	talk("without a link")
	edge.publish("sites/7/old", "", true)
	hub.publish("config/7/old", "", true)
	wire.lead(doomed.MQTT)
	settle()

	talk("before the kill")
	must.Do(doomed.Kill())
	talk("after the kill")
	wire.lead(spare.MQTT)
	settle()

	edge.request(&packet.Publish{Topic: "sites/7/camera/1", QoS: 1, ID: 1, Payload: make([]byte, 1_500_000)})
	edge.request(&packet.Publish{Topic: "sites/8/camera/1", QoS: 1, ID: 1})
	talk("after the drops")
	settle()
	talk("at last") // an echo would arrive before these
	settle()

	want := map[string]string{"sites/7/state": "at last", "config/7/mode": "at last"}
	for _, s := range []*side{edge, hub} {
		for _, message := range s.sent {
			if n := s.count(message); n != 1 {
				t.Errorf("the %s got its own message %q %d times", s.name, message, n)
			}
		}
		if got := s.retained(); !maps.Equal(got, want) {
			t.Errorf("the %s retains %v, want %v", s.name, got, want)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	audit := must.Get(c.Command(ctx, spare, secret, "subscribe", "_audit", "--until-tip", "--output", "raw").Output())
	for topic, reason := range map[string]string{"sites/7/camera/1": "too_large", "sites/8/camera/1": "denied"} {
		if !strings.Contains(string(audit), fmt.Sprintf(`{"topic":%q,"reason":%q,"messages":1,`, topic, reason)) {
			t.Errorf("the audit log lacks %s:\n%s", topic, audit)
		}
		if !strings.Contains(string(must.Get(spare.Log())),
			fmt.Sprintf(`reason=%s client="site-7" topic=%q`, reason, topic)) {
			t.Errorf("the node's log lacks %s", topic)
		}
	}
}

// side is a client at one end of a bridge.
type side struct {
	*actor
	name    string
	connect func() *actor
	sent    []string // see describe
}

func newSide(t *testing.T, name, password string, dial func() (net.Conn, error)) *side {
	s := &side{name: name, connect: func() *actor {
		conn := must.Get(dial())
		t.Cleanup(func() { conn.Close() })
		a := &actor{t: t, conn: conn, in: bufio.NewReader(conn), version: packet.V5, marker: "marker"}
		a.send(&packet.Connect{Version: packet.V5, CleanStart: true, Password: []byte(password)})
		a.await(packet.TypeConnack)
		return a
	}}
	s.actor = s.connect()
	s.subscribe("+/7/+")
	return s
}

func describe(p *packet.Publish) string { return fmt.Sprintf("%s=%s", p.Topic, p.Payload) }

func (s *side) publish(topic, payload string, retain bool) {
	p := &packet.Publish{Topic: topic, Payload: []byte(payload), Retain: retain, QoS: 1, ID: 1}
	if answer := s.request(p); answer != packet.Success.String() {
		s.t.Fatalf("the %s published %s: %s", s.name, describe(p), answer)
	}
	s.sent = append(s.sent, describe(p))
}

func (s *side) count(message string) (n int) {
	for _, p := range s.got {
		if describe(p) == message {
			n++
		}
	}
	return n
}

// awaitAll reads until it has all messages of both sides.
func (s *side) awaitAll(other *side) {
	for _, message := range slices.Concat(other.sent, s.sent) {
		for s.count(message) == 0 {
			s.read()
		}
	}
}

func (s *side) retained() map[string]string {
	a, values := s.connect(), map[string]string{}
	a.subscribe("#")
	a.send(&packet.Publish{Topic: a.marker, Payload: []byte("end")})
	for _, p := range a.readUpTo("end") {
		values[p.Topic] = string(p.Payload)
	}
	return values
}

// link passes connections on to a node, like a load balancer.
type link struct {
	net.Listener
	mu    sync.Mutex
	to    string
	conns []net.Conn
}

func newLink(t *testing.T, to string) *link {
	l := &link{Listener: must.Get(net.Listen("tcp", "127.0.0.1:0")), to: to}
	t.Cleanup(func() { l.Close(); l.lead("") })
	go func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			l.pass(near)
		}
	}()
	return l
}

func (l *link) pass(near net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	far, err := net.Dial("tcp", l.to)
	if err != nil {
		near.Close()
		return
	}
	l.conns = append(l.conns, near, far)
	go func() { io.Copy(near, far); near.Close() }()
	go func() { io.Copy(far, near); far.Close() }()
}

// lead cuts all connections, and passes new ones on to an address. With "", the link stays down.
func (l *link) lead(to string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.conns {
		conn.Close()
	}
	l.to, l.conns = to, nil
}
