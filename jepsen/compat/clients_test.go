package compat

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"time"

	"chorale/client"
	"chorale/jepsen/devices"
	"chorale/node/mqtt/packet"

	"github.com/rogpeppe/go-internal/testscript"
)

// This file has the commands by which scripts use a cluster as a program would.

// patience ends a command that hangs.
const patience = time.Minute

func clientTLS(ts *testscript.TestScript) *tls.Config {
	config, err := client.TLSFiles{CA: ts.MkAbs("certs/ca.crt")}.Config()
	ts.Check(err)
	return config
}

func secret(ts *testscript.TestScript) string { return strings.TrimSpace(ts.ReadFile("program.token")) }

func dial(ts *testscript.TestScript) (context.Context, *client.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	ts.Defer(cancel)
	options := client.Options{TLS: clientTLS(ts), Token: secret(ts)}
	c, err := client.Dial([]string{"127.0.0.1:" + ts.Getenv("PORT")}, options)
	ts.Check(err)
	ts.Defer(func() { c.Close() })
	return ctx, c
}

// goClient is the command
//
//	goclient first|latest FILE FILTER   read one message from that start, and save the position
//	goclient resume FILE                print the messages after the position
func goClient(ts *testscript.TestScript, _ bool, args []string) {
	ctx, c := dial(ts)
	starts := map[string]client.Start{"first": client.First(), "latest": client.Latest()}
	if args[0] == "resume" {
		var p client.Position
		ts.Check(p.UnmarshalText([]byte(ts.ReadFile(args[1]))))
		starts["resume"] = client.Resume(p)
	}
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: args[2:], From: starts[args[0]], Until: client.AtTip()})
	ts.Check(err)
	defer sub.Close()
	if args[0] != "resume" {
		d, err := sub.Next(ctx)
		ts.Check(err)
		ts.Check(os.WriteFile(ts.MkAbs(args[1]), []byte(d.Position().String()), 0o644))
		return
	}
	for d, err := range sub.Messages(ctx) {
		ts.Check(err)
		fmt.Fprintf(ts.Stdout(), "seq %d: %s %q\n", d.Seq, d.Topic, d.Payload)
	}
}

// mqtt is a command whose clients have sessions that never expire.
//
//	mqtt CLIENT subscribe FILTER
//	mqtt CLIENT retain TOPIC PAYLOAD
//	mqtt CLIENT receive PAYLOAD   print what the session gets, up to the message with this payload
func mqtt(ts *testscript.TestScript, _ bool, args []string) {
	raw, err := tls.Dial("tcp", "127.0.0.1:"+ts.Getenv("PORT_MQTT"), clientTLS(ts))
	ts.Check(err)
	c, welcome, err := devices.Connect(context.Background(), raw, &packet.Connect{
		Version: 5, ClientID: args[0], Password: []byte(secret(ts)),
		Properties: packet.Properties{SessionExpiry: packet.Some[uint32](math.MaxUint32)},
	})
	ts.Check(err)
	defer c.Close()
	ts.Check(c.SetDeadline(time.Now().Add(patience)))
	switch args[1] {
	case "subscribe":
		ts.Check(c.Send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: args[2], QoS: 1}}}))
		_, err = devices.Expect[*packet.Suback](c)
	case "retain":
		ts.Check(c.Send(&packet.Publish{
			ID: 1, QoS: 1, Retain: true, Topic: args[2], Payload: []byte(args[3]),
			Properties: packet.Properties{ContentType: "text/plain", ResponseTopic: "reply"},
		}))
		_, err = devices.Expect[*packet.Ack](c)
	case "receive":
		fmt.Fprintln(ts.Stdout(), "session present:", welcome.SessionPresent)
		receive(ts, c, args[2])
	}
	ts.Check(err)
	ts.Check(c.Send(&packet.Disconnect{}))
	_, _ = io.Copy(io.Discard, c) // until the node has closed the connection
}

func receive(ts *testscript.TestScript, c *devices.Conn, last string) {
	for {
		m, err := devices.Expect[*packet.Publish](c)
		ts.Check(err)
		fmt.Fprintf(ts.Stdout(), "%s %q %s %s\n", m.Topic, m.Payload, m.Properties.ContentType, m.Properties.ResponseTopic)
		if string(m.Payload) == last {
			return
		}
	}
}
