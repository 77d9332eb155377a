package compat

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"time"

	"chorale/client"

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
