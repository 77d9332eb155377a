package node

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/certs"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/mqtt/packet"
)

// device is an MQTT client.
type device struct {
	net.Conn
	in      *bufio.Reader
	version packet.Version
}

// dialDevice uses TLS unless config is nil.
func dialDevice(t testing.TB, address string, config *tls.Config, v packet.Version) device {
	conn := must.Get(net.Dial("tcp", address))
	t.Cleanup(func() { conn.Close() })
	if config != nil {
		config = config.Clone()
		config.ServerName = api.NodeName
		conn = tls.Client(conn, config)
	}
	conn.SetDeadline(time.Now().Add(patience))
	return device{conn, bufio.NewReader(conn), v}
}

func (d device) read() packet.Packet { return must.Get(packet.Read(d.in, d.version, 1<<20)) }

func (d device) send(p packet.Packet) { must.Get(d.Write(must.Get(packet.Append(nil, p, d.version)))) }

// ask sends a packet, and returns the next one that arrives.
func (d device) ask(p packet.Packet) packet.Packet {
	d.send(p)
	return d.read()
}

// connect opens a persistent session if there is an ID.
func (d device) connect(id, token string) *packet.Connack {
	p := &packet.Connect{
		Version: d.version, ClientID: id, CleanStart: id == "", Username: packet.Some("any"), Password: []byte(token),
	}
	if id != "" {
		p.Properties.SessionExpiry = packet.Some[uint32](600)
	}
	return d.ask(p).(*packet.Connack)
}

func (d device) subscribe(filter string) packet.Reason {
	p := &packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: filter, QoS: 1}}}
	return d.ask(p).(*packet.Suback).Reasons[0]
}

// closed reports whether the node closes the connection.
func (d device) closed() bool {
	_, err := io.Copy(io.Discard, d.in)
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

func get(address, path string) string {
	r := must.Get(http.Get("http://" + address + path))
	defer http.DefaultClient.CloseIdleConnections()
	defer r.Body.Close()
	return string(must.Get(io.ReadAll(r.Body)))
}

func withMQTT(t testing.TB) Config {
	c := single(t, t.TempDir())
	c.MQTT, c.LogLevel = "127.0.0.1:0", "info"
	return c
}

func TestMQTTIsOffByDefault(t *testing.T) {
	t.Parallel()
	at, _ := boot(t, single(t, t.TempDir()))
	if list := get(at.HTTP, "/v1/mqtt/clients"); at.MQTT != "" || !strings.Contains(list, `"enabled":false`) {
		t.Errorf("the address is %q, and the list %s", at.MQTT, list)
	}
	c := withMQTT(t)
	c.MQTT, c.Advertise = ":0", "localhost"
	wants(t, refused(t, c), "mqtt-addr", "would have all rights")
}

func TestStatusShowsMQTTDrops(t *testing.T) {
	t.Parallel()
	at, _ := boot(t, withMQTT(t))
	shown := func() bool { return strings.Contains(get(at.HTTP, "/v1/status"), `"kind":"mqtt_drops"`) }
	d := dialDevice(t, at.MQTT, nil, packet.V311)
	d.connect("oven", "")
	if shown() {
		t.Error("the problem comes before the drop")
	}
	d.ask(&packet.Publish{ID: 1, QoS: 1, Dup: true, Topic: "a/#"})
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if !wait.Until(ctx, 10*time.Millisecond, shown) {
		t.Error("the status doesn't show the drop")
	}
}

// A device can't be sent to another node once it is connected. So a node refuses it until its copy is complete.
func TestCopyingNodeRefusesMQTT(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()

	w := newTestCluster(t, func(c *Config) {
		c.MQTT = "127.0.0.1:0"
		c.SegmentBytes, c.SnapshotBytes = minSegmentBytes, 4<<20
	})
	n := w.nodes["n3"]
	connect := func() *packet.Connack { return dialDevice(t, n.at.MQTT, nil, packet.V5).connect("", "") }

	// Without a snapshot, the node would rebuild its files from its log.
	payload, random := make([]byte, 256<<10), rand.NewChaCha8([32]byte{})
	w.until("n3 has a snapshot", func() bool {
		must.Get(random.Read(payload))
		publish(t, n.client, "a", string(payload))
		finished := filepath.Join(n.config.Dir, "raft/snapshots/*[0-9]") // an unfinished one ends with .tmp
		return len(must.Get(filepath.Glob(finished))) > 0
	})
	restartWithoutFiles := func(fetchRate int64) {
		must.OK(t, w.stop("n3"))
		must.OK(t, os.RemoveAll(filepath.Join(n.config.Dir, "segments")))
		n.config.FetchRate = fetchRate
		w.start("n3")
		w.awaitReady("n3")
	}

	restartWithoutFiles(1)
	w.until("the node refuses a device", func() bool {
		return strings.Contains(connect().Properties.ReasonString, "still copying")
	})

	restartWithoutFiles(0)
	w.until("the node accepts a device", func() bool { return connect().Reason == packet.Success })
}

// TestMQTTRights checks who gets in, and who sees whom.
func TestMQTTRights(t *testing.T) {
	t.Parallel()
	n := bootTLS(t, "info")
	root := newVisitor(t, n.Addresses, must.Get(n.files.ClientConfig()))
	anonymous := must.Get(certs.Files{CA: n.files.CA}.ClientConfig())
	admin, own := api.NewAdminClient(root.conn), []string{"d/{name}/**"}
	must.Get(admin.CreateToken(t.Context(), &api.CreateTokenRequest{
		Name: "s*", Certificate: true, Rights: &api.Rights{Publish: own, Subscribe: own},
	}))
	token := must.Get(admin.CreateToken(t.Context(), &api.CreateTokenRequest{Name: "t"})).Secret
	named := func(name string) *tls.Config { return n.asClient(name) }
	for _, v := range []packet.Version{packet.V311, packet.V5} {
		for what, c := range map[string]struct {
			config *tls.Config
			token  string
			want   packet.Reason
		}{
			"plain text":     {nil, token, packet.NotAuthorized},
			"no credentials": {anonymous, "", packet.BadCredentials},
			"a wrong token":  {named("s1"), token[1:], packet.BadCredentials},
			"no token":       {anonymous, "DVES_PASS", packet.BadCredentials},
			"a hostile name": {named("s\x00"), "", packet.BadCredentials},
			"a token":        {anonymous, token, packet.Success},
		} {
			if got := dialDevice(t, n.MQTT, c.config, v).connect("", c.token); got.Reason != c.want {
				t.Errorf("%s, version %v: got %v: %s", what, v, got.Reason, got.Properties.ReasonString)
			}
		}
	}

	first, second := dialDevice(t, n.MQTT, named("s1"), packet.V5), dialDevice(t, n.MQTT, named("s2"), packet.V5)
	first.connect("same", "")
	if second.connect("same", "").SessionPresent {
		t.Error("a device has taken over the session of another")
	}
	for _, filter := range []string{"d/s2/#", "d/+/x", "#", "$from/first/d/s2/#", "$share/g/d/s2/#", "_retained/d/s2/#"} {
		if got := first.subscribe(filter); got != packet.NotAuthorized {
			t.Errorf("%s: got %v", filter, got)
		}
	}
	for name, want := range map[string]packet.Reason{"d/s1/x": packet.Success, "d/s2/x": packet.NotAuthorized} {
		if got := first.ask(&packet.Publish{Topic: name, QoS: 1, ID: 1}).(*packet.Ack); got.Reason != want {
			t.Errorf("%s: got %v", name, got.Reason)
		}
	}
	first.subscribe("d/s1/#")
	wants(t, n.callHTTP(named("s1"), "/v1/mqtt/clients"), `"total":1`, `"caller":"token s* (s1)"`, `"transport":"tls"`,
		`"filters":["d/s1/#"]`, `"received":1`, `"persistent":true`, `"node_id":"solo"`)
	list := must.Get(admin.ListMQTTClients(t.Context(), &api.ListMQTTClientsRequest{Search: "same", Limit: 1}))
	if list.Total != 2 || len(list.Clients) != 1 {
		t.Errorf("an operator sees %v", list)
	}
	wants(t, n.callHTTP(named("s1"), "/metrics"), "chorale_mqtt_connections 4\n", `chorale_mqtt_received_total{qos="1"} 1`)

	must.Get(admin.CreateToken(t.Context(), &api.CreateTokenRequest{Name: "s1", Certificate: true}))
	if p, ok := first.read().(*packet.Disconnect); !ok || p.Reason != packet.NotAuthorized || !first.closed() {
		t.Errorf("a device that was shut out gets %+v", p)
	}
	if got := second.subscribe("d/s2/#"); got.Failed() {
		t.Errorf("the other device gets %v", got)
	}
}

// TestMQTTWebSocketOrigins checks that a foreign page can't use a browser to reach a node without TLS.
func TestMQTTWebSocketOrigins(t *testing.T) {
	t.Parallel()
	c := withMQTT(t)
	c.HTTPOrigins = []string{"https://app.example.org"}
	at, _ := boot(t, c)
	_, port, _ := net.SplitHostPort(at.MQTT)
	rebound := "evil.example.org:" + port
	for _, c := range []struct{ host, origin, want string }{
		{at.MQTT, "", "101 Switching"},
		{at.MQTT, "https://" + at.MQTT, "101 Switching"},
		{at.MQTT, "https://app.example.org", "101 Switching"},
		{at.MQTT, "https://evil.example.org", "--http-origins"},
		{at.MQTT, "null", "--http-origins"},
		{rebound, "http://" + rebound, "--http-hosts"},
	} {
		wants(t, exchangeBytes(at.MQTT, nil, webSocketRequest(c.host, c.origin)), c.want)
	}
}

func webSocketRequest(host, origin string) []byte {
	return fmt.Appendf(nil, "GET /mqtt HTTP/1.1\r\nHost: %s\r\nOrigin: %s\r\nUpgrade: websocket\r\n"+
		"Connection: upgrade\r\nSec-WebSocket-Key: a\r\nSec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Version: 13\r\n\r\n",
		host, origin)
}

// TestMQTTPageNeedsItsOwnToken checks that an allowed page doesn't get the rights of its browser's certificate.
func TestMQTTPageNeedsItsOwnToken(t *testing.T) {
	t.Parallel()
	n := bootTLS(t, "info")
	operator := must.Get(n.files.ClientConfig())
	admin := api.NewAdminClient(newVisitor(t, n.Addresses, operator).conn)
	token := must.Get(admin.CreateToken(t.Context(), &api.CreateTokenRequest{Name: "t"})).Secret

	for _, c := range []struct {
		origin, token string
		want          packet.Reason
	}{
		{"", "", packet.Success},
		{"https://" + n.MQTT, "", packet.Success}, // as some libraries send it
		{"https://app.example.org", "", packet.NotAuthorized},
		{"https://app.example.org", token, packet.Success},
	} {
		d := dialDevice(t, n.MQTT, operator, packet.V311)
		must.Get(d.Write(webSocketRequest(n.MQTT, c.origin)))
		must.Get(http.ReadResponse(d.in, nil)).Body.Close()

		connect := must.Get(packet.Append(nil, &packet.Connect{
			Version: d.version, CleanStart: true, Username: packet.Some("any"), Password: []byte(c.token),
		}, d.version))
		header := []byte{0x82, 0x80 | byte(len(connect)), 0, 0, 0, 0} // of a binary frame whose mask is 0
		must.Get(d.Write(slices.Concat(header, connect)))

		must.Get(d.in.Discard(2)) // the header of the node's frame
		if got := d.read().(*packet.Connack).Reason; got != c.want {
			t.Errorf("origin %q: got %v, want %v", c.origin, got, c.want)
		}
	}
}

// TestMQTTShutdown checks that a node saves the sessions before it stops, and that unauthenticated callers don't hold
// it up.
func TestMQTTShutdown(t *testing.T) {
	t.Parallel()
	c := withMQTT(t)
	c.ShutdownTimeout = patience
	at, stop := boot(t, c)
	for _, start := range []string{"", "GET / HT", "\x10\x20"} {
		must.Get(io.WriteString(dialDevice(t, at.MQTT, nil, packet.V5), start))
	}
	d := dialDevice(t, at.MQTT, nil, packet.V5)
	d.connect("kept", "")
	d.subscribe("a")
	publish(t, dial(t, at.API), "a", "before")
	d.send(&packet.Ack{Kind: packet.TypePuback, ID: d.read().(*packet.Publish).ID})
	d.ask(&packet.Pingreq{})
	must.Get(0, stop())
	if p := d.read().(*packet.Disconnect); p.Reason != packet.ServerShuttingDown {
		t.Errorf("got %v", p.Reason)
	}

	at, _ = boot(t, c)
	publish(t, dial(t, at.API), "a", "after")
	d = dialDevice(t, at.MQTT, nil, packet.V5)
	d.connect("kept", "")
	if p := d.read().(*packet.Publish); string(p.Payload) != "after" {
		t.Errorf("got %q", p.Payload)
	}
}

// TestMQTTUnauthenticatedCallers checks that connections without a complete CONNECT count toward the unauthenticated
// callers' memory.
func TestMQTTUnauthenticatedCallers(t *testing.T) {
	t.Parallel()
	at, _ := boot(t, withMQTT(t))
	const unauthenticated = 3
	for _, start := range [unauthenticated]string{"", "GET / HT", "\x10\xff\x03"} {
		must.Get(io.WriteString(dialDevice(t, at.MQTT, nil, packet.V5), start))
	}
	dialDevice(t, at.MQTT, nil, packet.V5).connect("", "")
	wants(t, get(at.HTTP, "/metrics"), fmt.Sprintf("chorale_unauthenticated_connections %d\n", unauthenticated))
	huge := dialDevice(t, at.MQTT, nil, packet.V5)
	must.Get(io.WriteString(huge, "\x10\x80\x80\x40")) // a CONNECT of 1 MiB
	go huge.Write(append([]byte("\x00\x04MQTT\x04\x02\x00\x00\x00\x00"), make([]byte, 1<<20)...))
	if _, err := huge.in.ReadByte(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a huge CONNECT: got %v", err)
	}
}

// malformed returns a packet that the decoder refuses. It changes random bytes of a valid one.
func malformed(r *rand.Rand, v packet.Version) []byte {
	with := packet.Properties{User: []packet.UserProperty{{Key: "k", Value: "v"}}}
	valid := []packet.Packet{
		&packet.Connect{Version: v, ClientID: "bystander", Will: &packet.Will{Topic: "a", Properties: with}},
		&packet.Publish{Topic: "a", QoS: 2, ID: 1, Payload: []byte("bad"), Properties: with},
		&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "#"}}, Properties: with},
		&packet.Unsubscribe{ID: 1, Filters: []string{"a"}},
		&packet.Ack{Kind: packet.TypePubrel, ID: 1, Properties: with},
		&packet.Disconnect{Properties: with},
	}
	for {
		b := must.Get(packet.Append(nil, valid[r.IntN(len(valid))], v))
		for range 1 + r.IntN(3) {
			b[r.IntN(len(b))] = byte(r.Uint32())
		}
		if _, err := packet.Read(bytes.NewReader(b), v, 1<<30); errors.As(err, new(*packet.Error)) {
			return b
		}
	}
}

// TestMalformedMQTTPackets checks that such a packet closes its own connection, and has no other effect.
func TestMalformedMQTTPackets(t *testing.T) {
	t.Parallel()
	at, _ := boot(t, withMQTT(t))
	bystander := dialDevice(t, at.MQTT, nil, packet.V5)
	bystander.connect("bystander", "")
	bystander.subscribe("#")
	r := rand.New(rand.NewPCG(1, 2))
	offenders := map[device][]byte{}
	for i := range 100 {
		d := dialDevice(t, at.MQTT, nil, []packet.Version{packet.V311, packet.V5}[i%2])
		if i%4 < 2 {
			d.connect("", "")
		}
		offenders[d] = malformed(r, d.version)
		after := must.Get(packet.Append(nil, &packet.Publish{Topic: "a", Payload: []byte("after")}, d.version))
		must.Get(d.Write(slices.Concat(offenders[d], after)))
	}
	for d, bad := range offenders {
		if !d.closed() {
			t.Fatalf("the connection is open after %x", bad)
		}
	}
	publish(t, dial(t, at.API), "a", "good")
	if p, ok := bystander.read().(*packet.Publish); !ok || string(p.Payload) != "good" {
		t.Errorf("the bystander gets %+v", p)
	}
	wants(t, get(at.HTTP, "/metrics"), "panics_total 0\n")
}
