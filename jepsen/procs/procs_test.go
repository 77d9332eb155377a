package procs

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// script writes an executable shell script.
func script(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "script")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestExit checks that Start fails with the end of the log when a process exits, and that the node
// can be started again.
func TestExit(t *testing.T) {
	c, err := New(script(t, "echo 'one'; echo 'no such flag'; exit 2"), t.TempDir(), 1)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Stop()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := c.Start(ctx); err == nil || !strings.Contains(err.Error(), "n1 has exited: one\nno such flag") ||
		ctx.Err() != nil {
		t.Errorf("start: got %v, want the end of the log", err)
	}
	n := c.Nodes[0]
	if last, err := n.AwaitExit(ctx); last != "no such flag" || err != nil || n.Running() {
		t.Errorf("got last line %q, error %v, running %v; want %q, nil, false", last, err, n.Running(), "no such flag")
	}
	n.Binary = script(t, "exec sleep 1000")
	for _, end := range []func() error{n.Kill, func() error { n.Stop(); return nil }} {
		if err := n.Start(); err != nil || !n.Running() {
			t.Fatalf("restart: got error %v, running %v; want nil, true", err, n.Running())
		}
		if err := end(); err != nil || n.Running() {
			t.Errorf("end: got error %v, running %v; want nil, false", err, n.Running())
		}
	}
}

// TestFreePorts checks that ports are different and can be used repeatedly.
func TestFreePorts(t *testing.T) {
	a, err := FreePorts(5)
	if err != nil {
		t.Fatal(err)
	}
	b, err := FreePorts(5)
	if err != nil {
		t.Fatal(err)
	}
	all := slices.Concat(a, b)
	for i, addr := range all {
		if slices.Contains(all[:i], addr) {
			t.Errorf("got %s twice", addr)
		}
		for range 2 {
			l, err := net.Listen("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			l.Close()
		}
	}
}
