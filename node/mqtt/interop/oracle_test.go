package interop

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/node/mqtt/packet"
)

var (
	scripts   = flag.Uint64("scripts", 8, "how many random scripts to compare with Mosquitto")
	firstSeed = flag.Uint64("seed", 1, "the seed of the first script")
)

const (
	scriptSteps = 80
	mosquitto   = "/usr/sbin/mosquitto"
)

// TestSameAsMosquitto plays random scripts against both brokers, and compares what the clients get after each step.
func TestSameAsMosquitto(t *testing.T) {
	need(t, "mosquitto", "test", "-x", mosquitto)
	c, other := startCluster(t), startMosquitto(t, "set_tcp_nodelay true\nmax_inflight_messages 1000\n")
	config := tlsConfig(c.anonymous())
	for seed := *firstSeed; seed < *firstSeed+*scripts; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			root := fmt.Sprint("devices/", seed)
			ours := newStage(t, root, c.token, func(node int) (net.Conn, error) { return tls.Dial("tcp", c.mqtt[node], config) })
			theirs := newStage(t, root, "any", func(int) (net.Conn, error) { return net.Dial("tcp", other) })
			var steps strings.Builder
			defer func() {
				if t.Failed() {
					t.Logf("the steps were:\n%sTo repeat them: make suite NAME=mqtt ARGS='-seed %d -scripts 1'", &steps, seed)
				}
			}()
			messages := 0
			for i, s := range newScript(root, seed, scriptSteps) {
				fmt.Fprintf(&steps, "%d: client %d, node %d: %s %s\n", i, s.client, s.node, s.action, show(s.packet))
				got, want := ours.play(s), theirs.play(s)
				if got != want {
					t.Fatalf("Chorale:\n%s\nMosquitto:\n%s", got, want)
				}
				messages += strings.Count(got, "PUBLISH")
			}
			t.Logf("compared %d deliveries", messages)
		})
	}
}

func startMosquitto(t *testing.T, config string) (address string) {
	address = must.Get(procs.FreePorts(1))[0]
	host, port, _ := net.SplitHostPort(address)
	file := filepath.Join(t.TempDir(), "mosquitto.conf")
	// As root, Mosquitto would become a user who can't read the test's files.
	config = fmt.Sprintf("user root\nlistener %s %s\nallow_anonymous true\n%s", port, host, config)
	must.Do(os.WriteFile(file, []byte(config), 0o600))
	cmd := exec.Command(mosquitto, "-c", file)
	must.Do(cmd.Start())
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	must.Do(wait.Retry(ctx, 10*time.Millisecond, func() error {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
		}
		return err
	}))
	return address
}

// show describes a packet without its empty fields.
func show(p packet.Packet) string {
	if p == nil {
		return ""
	}
	var fields any
	must.Do(json.Unmarshal(must.Get(json.Marshal(p)), &fields))
	return fmt.Sprint(p.Type(), " ", withoutZeros(fields))
}

func withoutZeros(v any) any {
	switch v := v.(type) {
	case []any:
		for i := range v {
			v[i] = withoutZeros(v[i])
		}
	case map[string]any:
		for key := range v {
			if slices.Contains([]string{"<nil>", "", "0", "false", "map[]"}, fmt.Sprint(withoutZeros(v[key]))) {
				delete(v, key)
			}
		}
	}
	return v
}

// stage plays a script against one broker. No step depends on time: after each one, a marker goes to all clients, and
// they read up to it.
type stage struct {
	t        *testing.T
	root     string
	password string
	dial     func(node int) (net.Conn, error)
	actors   [scriptClients]*actor // nil if not connected
	watcher  *actor                // gets all messages, so it can wait for wills
	markers  int
}

func newStage(t *testing.T, root, password string, dial func(int) (net.Conn, error)) *stage {
	s := &stage{t: t, root: root, password: password, dial: dial}
	s.watcher, _ = s.connect(0, packet.Connect{Version: packet.V5, CleanStart: true})
	s.watcher.subscribe(root + "/#")
	return s
}

func (s *stage) markerTopic() string { return s.root + "-marker" }

func (s *stage) connect(node int, p packet.Connect) (_ *actor, sessionPresent bool) {
	conn := must.Get(s.dial(node))
	s.t.Cleanup(func() { conn.Close() })
	a := &actor{t: s.t, conn: conn, in: bufio.NewReader(conn), version: p.Version, marker: s.markerTopic()}
	p.Username, p.Password = packet.Some("any"), []byte(s.password)
	a.send(&p)
	ack := a.await(packet.TypeConnack).(*packet.Connack)
	if ack.Reason != packet.Success {
		s.t.Fatalf("got %s", show(ack))
	}
	a.subscribe(a.marker)
	return a, ack.SessionPresent
}

// play makes a step, and describes all that the clients get.
func (s *stage) play(st step) string {
	var out strings.Builder
	a, sender := s.actors[st.client], s.watcher
	switch st.action {
	case connect:
		next, present := s.connect(st.node, *st.packet.(*packet.Connect))
		fmt.Fprintln(&out, "session present:", present)
		s.actors[st.client] = next
		if a != nil {
			a.awaitEnd()
		}
	case send:
		fmt.Fprintln(&out, a.request(st.packet))
		sender = a // only the order on its connection says that a message with QoS 0 has arrived
	case ignore:
		a.ignores = true
	case disconnect:
		a.send(st.packet)
		fallthrough
	case drop:
		a.conn.(interface{ CloseWrite() error }).CloseWrite()
		a.awaitEnd()
		s.actors[st.client] = nil
	}
	isWill := func(p *packet.Publish) bool { return string(p.Payload) == string(st.will.Payload) }
	for st.will != nil && !slices.ContainsFunc(s.watcher.got, isWill) {
		s.watcher.read()
	}
	s.markers++
	sender.send(&packet.Publish{Topic: s.markerTopic(), Payload: fmt.Append(nil, s.markers)})
	for i, a := range append(s.actors[:], s.watcher) {
		if a == nil {
			continue
		}
		var lines []string
		for _, p := range a.readUpTo(fmt.Sprint(s.markers)) {
			switch p.ID = 0; {
			case p.QoS == 0 && st.action == connect: // a broker may keep these for an absent client
			case p.Dup && p.Retain: // if it was replaced, Chorale resends it only until the old copy is deleted
			default:
				lines = append(lines, fmt.Sprintf("client %d: %s\n", i, show(p)))
			}
		}
		if _, ok := st.packet.(*packet.Subscribe); ok { // retained messages have no order
			slices.Sort(lines)
		}
		out.WriteString(strings.Join(lines, ""))
	}
	return out.String()
}

// actor is one connection. It reads only when the stage asks it to.
type actor struct {
	t          *testing.T
	conn       net.Conn
	in         *bufio.Reader
	version    packet.Version
	ignores    bool
	marker     string // the topic of the markers
	lastMarker string
	got        []*packet.Publish
	unreleased int // messages with QoS 2 that wait for their PUBREL
}

func (a *actor) send(p packet.Packet) {
	if _, err := a.conn.Write(must.Get(packet.Append(nil, p, a.version))); err != nil {
		a.t.Fatalf("%s: %v", a.conn.RemoteAddr(), err)
	}
}

// read reads one packet. It keeps and acknowledges a message.
func (a *actor) read() packet.Packet {
	a.conn.SetReadDeadline(time.Now().Add(patience))
	p, err := packet.Read(a.in, a.version, 1<<20)
	if err != nil || p.Type() == packet.TypeDisconnect {
		a.t.Fatalf("%s: %v %s", a.conn.RemoteAddr(), err, show(p))
	}
	switch p := p.(type) {
	case *packet.Publish:
		if p.Topic == a.marker {
			a.lastMarker = string(p.Payload)
			break
		}
		a.got = append(a.got, p)
		switch {
		case a.ignores:
		case p.QoS == 1:
			a.send(&packet.Ack{Kind: packet.TypePuback, ID: p.ID})
		case p.QoS == 2:
			a.send(&packet.Ack{Kind: packet.TypePubrec, ID: p.ID})
			a.unreleased++
		}
	case *packet.Ack:
		if p.Kind == packet.TypePubrel {
			a.send(&packet.Ack{Kind: packet.TypePubcomp, ID: p.ID})
			a.unreleased = max(a.unreleased-1, 0)
		}
	}
	return p
}

func (a *actor) await(want packet.Type) packet.Packet {
	for {
		if p := a.read(); p.Type() == want {
			return p
		}
	}
}

// awaitEnd waits until the broker has closed the connection.
func (a *actor) awaitEnd() {
	a.conn.SetReadDeadline(time.Now().Add(patience))
	if _, err := io.Copy(io.Discard, a.in); errors.Is(err, os.ErrDeadlineExceeded) {
		a.t.Fatalf("%s keeps the connection open", a.conn.RemoteAddr())
	}
}

func (a *actor) subscribe(filter string) {
	a.request(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: filter}}})
}

// request sends a packet, and describes the answer.
func (a *actor) request(p packet.Packet) string {
	a.send(p)
	switch p := p.(type) {
	case *packet.Subscribe:
		return fmt.Sprint(a.await(packet.TypeSuback).(*packet.Suback).Reasons)
	case *packet.Unsubscribe:
		return fmt.Sprint(a.await(packet.TypeUnsuback).(*packet.Unsuback).Reasons)
	case *packet.Publish:
		if p.QoS == 1 {
			return a.await(packet.TypePuback).(*packet.Ack).Reason.String()
		} else if p.QoS == 2 {
			reason := a.await(packet.TypePubrec).(*packet.Ack).Reason
			a.send(&packet.Ack{Kind: packet.TypePubrel, ID: p.ID})
			return fmt.Sprint(reason, ", ", a.await(packet.TypePubcomp).(*packet.Ack).Reason)
		}
	}
	return ""
}

// readUpTo returns the messages before a marker. When it returns, the broker has read their acknowledgements.
func (a *actor) readUpTo(marker string) (got []*packet.Publish) {
	for a.lastMarker != marker || a.unreleased > 0 {
		a.read()
	}
	a.send(&packet.Pingreq{})
	a.await(packet.TypePingresp)
	got, a.got = a.got, nil
	return got
}
