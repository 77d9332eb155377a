package handshake

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/wait"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
)

// connectAfter is a Connector whose addresses say how long a node takes to accept, or that they are "closed".
func connectAfter(ctx context.Context, address string) (net.Conn, error) {
	delay, err := time.ParseDuration(address)
	if err != nil {
		return nil, errors.New("connection refused")
	}
	if !wait.Sleep(ctx, delay) {
		return nil, ctx.Err()
	}

	caller, called := net.Pipe()
	go func() { // synctest fails if this never ends, so each connection must be closed
		_, _ = read[Hello](called)
		_, _ = called.Write(encode(answer{}))
		_, _ = io.Copy(io.Discard, called)
	}()
	return caller, nil
}

// TestSeveralAddresses checks that a further address of a node neither shortens nor delays the attempt at another one.
func TestSeveralAddresses(t *testing.T) {
	const distant, silent = "1.9s", "1h"
	for _, c := range []struct {
		places  []string
		took    string
		wantErr bool
	}{
		{places: []string{distant}, took: "1.9s"},
		{places: []string{distant, distant, distant}, took: "1.9s"},
		{places: []string{distant, "closed"}, took: "1.9s"},
		{places: []string{"closed", distant}, took: "1.9s"},
		{places: []string{silent, distant}, took: "2.9s"},
		{places: []string{silent, "1ms"}, took: "1.001s"},
		{places: []string{"500ms", "1ms"}, took: "500ms"},
		{places: []string{"1.5s", "500ms"}, took: "1.5s"}, // both answer at once
		{places: []string{silent, silent}, took: "3s", wantErr: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := &Layer{Connect: connectAfter, Node: Node{
				ID: "a", Cluster: func() raftfsm.ClusterID { return raftfsm.ClusterID{1} },
				Directory: func() members.Directory { return members.Directory{} },
				Members:   func() members.List { return nil },
			}}

			begin := time.Now()
			conn, err := l.Dial(Address("b", c.places...), rpcTimeout)
			if took := time.Since(begin).String(); took != c.took || (err != nil) != c.wantErr {
				t.Errorf("%v: got %v after %s, want an end after %s", c.places, err, took, c.took)
			}
			if err == nil {
				conn.Close()
			}
		})
	}
}
