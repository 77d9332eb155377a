package openid_test

import (
	"bufio"
	"net"
	"strings"
	"testing"
	"time"

	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/node/mqtt/packet"
	"chorale/node/service/openid/openidtest"
)

// device is an MQTT connection with a persistent session.
type device struct {
	net.Conn
	t       *testing.T
	in      *bufio.Reader
	resumed bool
}

func (c cluster) device(id string, groups ...string) *device {
	conn, err := net.Dial("tcp", c.MQTTAddresses()[0])
	must.OK(c.t, err)
	must.OK(c.t, conn.SetDeadline(time.Now().Add(patience)))
	c.t.Cleanup(func() { conn.Close() })
	d := &device{Conn: conn, t: c.t, in: bufio.NewReader(conn)}
	d.send(&packet.Connect{
		Version: packet.V5, ClientID: id, Password: []byte(c.issuer.JWT(groups...)),
		Properties: packet.Properties{SessionExpiry: packet.Some[uint32](3600)},
	})
	d.resumed = expect[*packet.Connack](d).SessionPresent
	return d
}

func (d *device) send(p packet.Packet) {
	encoded, err := packet.Append(nil, p, packet.V5)
	must.OK(d.t, err)
	_, err = d.Write(encoded)
	must.OK(d.t, err)
}

func expect[P packet.Packet](d *device) P {
	d.t.Helper()
	got, err := packet.Read(d.in, packet.V5, 1<<20)
	p, ok := got.(P)
	if !ok {
		d.t.Fatalf("got %+v and %v, want a %T", got, err, p)
	}
	return p
}

// subscribeAndLeave leaves a session with one subscription.
func (d *device) subscribeAndLeave(filter string) {
	d.send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: filter, QoS: 1}}})
	if answer := expect[*packet.Suback](d); answer.Reasons[0].Failed() {
		d.t.Fatalf("got %+v", answer)
	}
	d.send(&packet.Disconnect{})
	_, _ = d.in.ReadByte() // the node closes the connection after it has released the session
}

// TestMQTTSessionsWhenGroupsChange takes away the group "writers", which has the person's oldest token.
func TestMQTTSessionsWhenGroupsChange(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T, filter string) cluster {
		t.Parallel()
		c := startCluster(t, openidtest.Start(t), 1)
		c.grant("tenant", admin.Rights{Subscribe: []string{"b/**"}})
		c.device("d", "writers", "tenant").subscribeAndLeave(filter)
		if got := text(c.request(0, "POST /v1/messages/b/1 missed")); !strings.Contains(got, `"seq"`) {
			t.Fatal(got)
		}
		return c
	}
	wantMessage := func(d *device) {
		if !d.resumed {
			d.t.Fatal("the session is lost")
		}
		expect[*packet.Publish](d)
	}
	t.Run("shared subscription", func(t *testing.T) {
		wantMessage(start(t, "$share/workers/b/#").device("d", "tenant"))
	})
	t.Run("revocation", func(t *testing.T) {
		c := start(t, "b/#")
		c.device("witness", "writers").Close()
		sessions := func(n string) func() bool {
			return func() bool { return strings.Contains(text(c.request(0, "GET /metrics")), "\nchorale_mqtt_sessions "+n) }
		}
		c.until("the sweep knows both sessions", sessions("2"))
		if _, err := admin.New(c.Client()).RevokeToken(t.Context(), "writers"); err != nil {
			t.Fatal(err)
		}
		c.until("the session without any token has ended", func() bool { return !sessions("2")() })
		wantMessage(c.device("d", "tenant"))
	})
	t.Run("lost right", func(t *testing.T) {
		d := start(t, "b/#").device("d", "writers")
		if p := expect[*packet.Disconnect](d); p.Reason != packet.NotAuthorized {
			t.Errorf("got %+v", p)
		}
	})
}
