package node

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/api"

	"github.com/hashicorp/raft"
)

// TestDeadNode logs what Raft and memberlist report about a dead node. The output must have one line that it doesn't
// answer, and one that it is back.
func TestDeadNode(t *testing.T) {
	log := new(bytes.Buffer)
	o := newLogFilter()
	c := Config{ID: "a", LogLevel: "info", LogOutput: log}
	logger := c.logger(o)
	nodes := func(b string) []*api.MemberStatus {
		return []*api.MemberStatus{{NodeId: "a", Gossip: "alive"}, {NodeId: "b", Gossip: b}}
	}
	refused := &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	server := raft.Server{ID: "b", Address: "b"}
	noise := func() {
		raft := logger.Named("raft")
		raft.Error("failed to heartbeat to", "peer", server.Address, "backoff time", time.Second, "error", refused)
		raft.Error("failed to appendEntries to", "peer", server, "error", refused)
		raft.Warn("failed to contact", "server-id", server.ID, "time", time.Second)
		raft.Error("failed to make requestVote RPC", "target", server, "error", refused, "term", uint64(5))
		raft.Error("failed to heartbeat to", "peer", server.ID, "error", errors.New("EOF"))
		raft.Warn("Election timeout reached, restarting election")
		raft.Info("pre-vote campaign failed, waiting for election timeout", "term", uint64(5))
		logger.Named("gossip").Info("memberlist: Suspect b has failed, no acks received")
		logger.Named("gossip").Error(
			"memberlist: Push/Pull with b failed: dial tcp 10.0.0.2:7073: connect: connection refused")
	}
	lines := func(want ...string) {
		t.Helper()
		got := strings.Split(strings.TrimSpace(log.String()), "\n")
		log.Reset()
		if len(want) == 0 && len(got) == 1 && got[0] == "" {
			return
		}
		if len(got) != len(want) {
			t.Fatalf("%d lines, want %d:\n%s", len(got), len(want), strings.Join(got, "\n"))
		}
		for i := range want {
			if !strings.Contains(got[i], want[i]) {
				t.Errorf("%q, want %q", got[i], want[i])
			}
		}
	}
	o.reportNodes(nodes("alive"), true, logger)
	o.reportNodes(nodes("dead"), true, logger)
	for range 100 {
		noise()
		o.reportNodes(nodes("dead"), true, logger)
	}
	lines("another node doesn't answer: node=b")
	o.reportNodes(nodes("alive"), true, logger)
	lines("another node is back: node=b")

	for range 10 {
		logger.Error("failed to appendEntries to", "peer", server, "error", errors.New("the disk is full"))
	}
	lines("the disk is full")
}

// TestFailedCalls checks how often a failing call is logged, depending on the other node's state in gossip.
func TestFailedCalls(t *testing.T) {
	refused, foreign := &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED},
		errors.New("it refused: this is node c")
	for _, c := range []struct {
		state        string
		err          error
		every, lasts time.Duration
		want         int
	}{
		{"alive", refused, time.Second, 4 * time.Second, 0},
		{"alive", refused, time.Second, 10 * time.Second, 1},
		{"alive", refused, time.Second, 90 * time.Minute, 2},
		{"alive", refused, 20 * time.Second, time.Hour, 0},
		{"alive", foreign, time.Second, time.Second, 1},
		{"dead", foreign, time.Second, time.Minute, 1},
		{"left", refused, time.Second, time.Minute, 0},
		{"drained", foreign, time.Second, time.Minute, 0},
	} {
		f, logged := newLogFilter(), 0
		f.states["b"] = c.state
		for after := time.Duration(0); after < c.lasts; after += c.every {
			if !f.excludes("failed to heartbeat to", []any{"peer", raft.ServerAddress("b"), "error", c.err},
				time.Now().Add(after)) {
				logged++
			}
		}
		if logged != c.want {
			t.Errorf("%+v: logged %d times", c, logged)
		}
	}
}

func TestForgedGossipCannotFloodTheLog(t *testing.T) {
	f, now := newLogFilter(), time.Now()
	for i := range 2 * gossipBurst {
		line := fmt.Sprintf(`memberlist: discarding packet with unacceptable label "%d"`, i)
		if got := f.excludes(line, nil, now); got != (i >= gossipBurst) {
			t.Fatalf("line %d is excluded: %v", i, got)
		}
	}
	if f.excludes("write", []any{"error", io.EOF}, now) || f.excludes("memberlist: later", nil, now.Add(2*gossipEvery)) {
		t.Error("the flood hides other lines")
	}
}
