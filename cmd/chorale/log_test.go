package main

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/jepsen/procs"
)

// TestLogNobodyReads: a node whose log goes to a full pipe starts, serves, and ends when it is told
// to, or with an error.
func TestLogNobodyReads(t *testing.T) {
	t.Parallel()
	ports, err := procs.FreePorts(4)
	if err != nil {
		t.Fatal(err)
	}
	serve := func(args ...string) *exec.Cmd {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.Close(); w.Close() })
		if err := w.SetWriteDeadline(time.Now().Add(100 * time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		if _, err := w.WriteString(strings.Repeat("x", 8<<20)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("the pipe isn't full: %v", err)
		}
		if err := syscall.SetNonblock(int(w.Fd()), false); err != nil { // as a shell's pipes are
			t.Fatal(err)
		}
		cmd := exec.Command("chorale", append([]string{"serve", "--id", "a", "--data", t.TempDir(), "--log-level", "trace",
			"--api-addr", ports[0], "--http-addr", ports[1], "--raft-addr", ports[2], "--gossip-addr", ports[3]}, args...)...)
		cmd.Stderr = w
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Process.Kill() })
		return cmd
	}
	ended := func(cmd *exec.Cmd) error {
		late := time.AfterFunc(time.Minute, func() { _ = cmd.Process.Kill() })
		defer late.Stop()
		return cmd.Wait()
	}

	node := serve("--bootstrap-expect", "1")
	if out, err := exec.Command("chorale", "status", "--addr", ports[0], "--ready", "--wait",
		"60s").CombinedOutput(); err != nil {
		t.Fatalf("the node isn't ready: %v\n%s", err, out)
	}
	if err := node.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := ended(node); err != nil {
		t.Errorf("the node ended with %v", err)
	}
	var exit *exec.ExitError
	refused := serve("--non-voter", "--bootstrap-expect", "1")
	if err := ended(refused); !errors.As(err, &exit) || !exit.Exited() {
		t.Errorf("a node that can't start ended with %v", err)
	}
}
