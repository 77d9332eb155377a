package main

import (
	"context"
	"testing"

	"chorale/api"
	"chorale/client"
)

// TestHasEnded: refused connections show that a node has ended, but timeouts don't.
func TestHasEnded(t *testing.T) {
	const closed = "127.0.0.1:1"
	c, err := client.Dial([]string{closed}, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if !hasEnded(t.Context(), c, "a", closed) {
		t.Error("got false, although all ports are closed")
	}
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if hasEnded(expired, c, "a", closed) {
		t.Error("got true, although both checks timed out")
	}
}

// TestMayRun checks that a node which answers the leader runs, unless it has announced its exit.
func TestMayRun(t *testing.T) {
	for gossip, want := range map[string]bool{"dead": true, "unknown": true, "left": false, "drained": false} {
		if got := mayRun(&api.Member{Gossip: gossip, Heard: true}); got != want {
			t.Errorf("%s, and answers: got %v", gossip, got)
		}
		if mayRun(&api.Member{Gossip: gossip}) {
			t.Errorf("%s, and silent: got true", gossip)
		}
	}
}
