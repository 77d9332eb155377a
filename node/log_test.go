package node

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// TestRoutineLines checks that lines about normal starts, stops and elections only appear at level debug.
func TestRoutineLines(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		left bool
		msg  string
		args []any
	}{
		{true, "no known peers, aborting election", nil},
		{true, "heartbeat timeout reached, starting election", []any{"last-leader-id", raft.ServerID("")}},
		{
			true, "failed to get previous log",
			[]any{"previous-index", uint64(1), "last-index", uint64(0), "error", raft.ErrLogNotFound},
		},
		{true, "failed to decode incoming command", []any{"error", raft.ErrTransportShutdown}},
		{false, "failed to decode incoming command", []any{"error", errors.New("unknown rpc type 7")}},
		{true, "memberlist: Failed to send gossip to 127.0.0.1:1: write udp: use of closed network connection", nil},
		{false, "memberlist: Failed to send gossip to 127.0.0.1:1: write udp: no route to host", nil},
		{false, "memberlist: Decrypt packet failed: no installed keys could decrypt the message", nil},
		{true, "rejecting pre-vote request since we have a leader", []any{"leader-id", raft.ServerID("n2")}},
		{true, "rejecting pre-vote request since our last index is greater", []any{"last-index", uint64(842)}},
		{false, "rejecting vote request since node is not in configuration", nil},
		{true, "found temporary snapshot", []any{"name", "8-701-1798512071504.tmp"}},
		{true, "failed to contact", []any{"server-id", raft.ServerID("n2")}},
		{false, "failed to contact quorum of nodes, stepping down", nil},
		{true, "peer has newer term, stopping replication", []any{"peer", raft.Server{ID: "n2"}}},
		{
			true, "failed to appendEntries to",
			[]any{"peer", raft.Server{ID: "n2"}, "error", errors.New("it refused: but this node has no cluster yet")},
		},
	} {
		said := func(level string, hush func() bool) bool {
			log := new(bytes.Buffer)
			config := Config{ID: "n", LogLevel: level, LogOutput: log, hush: hush}
			config.logger(newLogFilter()).Named("raft").Warn(c.msg, c.args...)
			return strings.Contains(log.String(), strings.TrimSpace(c.msg))
		}
		if got := said("warn", nil); got == c.left {
			t.Errorf("%s %v: logged is %v", c.msg, c.args, got)
		}
		if !said("debug", nil) {
			t.Errorf("%s %v: not logged at debug", c.msg, c.args)
		}
		if said("warn", func() bool { return true }) {
			t.Errorf("%s %v: logged despite hush", c.msg, c.args)
		}
	}
	log := new(bytes.Buffer)
	c := Config{ID: "n", LogLevel: "warn", LogOutput: log, hush: func() bool { return true }}
	c.logger(newLogFilter()).Error(stoppedByError, "error", "the disk is full")
	if !strings.Contains(log.String(), "the disk is full") {
		t.Error("why a node ended is not logged")
	}
}

// TestReload checks that a new log level applies to all parts of a node, and that an invalid one is ignored.
func TestReload(t *testing.T) {
	log, level := new(bytes.Buffer), "debug"
	c := Config{ID: "n", LogLevel: "info", LogOutput: log, Reread: func() (string, error) { return level, nil }}
	p := &process{config: c, log: c.logger(newLogFilter())}
	part := p.log.Named("part")
	part.Debug("before")
	p.reload()
	part.Debug("after")
	level = "loud"
	p.reload()
	part.Debug("still")
	says := func(text string) bool { return strings.Contains(log.String(), text) }
	if says("before") || !says("after") || !says("still") || !says("nothing changes") {
		t.Error(log.String())
	}
}
