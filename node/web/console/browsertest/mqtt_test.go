package browsertest

import (
	"crypto/tls"
	"testing"

	"chorale/internal/must"
	mqtt "chorale/jepsen/devices"
	"chorale/node/mqtt/packet"

	"github.com/go-rod/rod/lib/input"
)

// mqttClients connects a client to another node than the one that serves the console.
func (v visit) mqttClients(t *testing.T) {
	v.open("consumers")
	v.see("main", "No MQTT client is connected")
	o, err := v.Nodes[1].ClientOptions()
	must.OK(t, err)
	raw, err := tls.Dial("tcp", v.Nodes[1].MQTT, o.TLS)
	must.OK(t, err)
	defer raw.Close()
	hello := &packet.Connect{Version: packet.V5, CleanStart: true, ClientID: markup, Password: []byte(v.operator)}
	conn, _, err := mqtt.Connect(t.Context(), raw, hello)
	must.OK(t, err)
	must.OK(t, conn.Send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "lamps/+/on", QoS: 1}}}))
	_, err = mqtt.Expect[*packet.Suback](conn)
	must.OK(t, err)
	v.publish(t, "lamps/hall/on", "1")
	_, err = mqtt.Expect[*packet.Publish](conn)
	must.OK(t, err)

	v.open("consumers", "search", "lamps")
	v.see("main", "MQTT clients 1 connected...token ops, ...on n2...5 over TLS Temporary lamps/+/on 0 1 1")
	v.seeMarkup("main")
	v.audit("mqtt")

	v.ask("End", "Its connection is closed")
	v.fill("Type end", "end")
	v.press(input.Enter)
	v.see("dialog", "Ended 1 session")
}
