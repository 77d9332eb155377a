package main

import (
	"context"
	"testing"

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
