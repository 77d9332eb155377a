package handshake

import (
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// This file gives Raft's connections idle deadlines: a call fails if it stops making progress, and never because it is
// large. hashicorp/raft sets a deadline for the whole call, and only on the calling side.
//
// Tests: deadlines_test.go, and TestLeaderFailsDuringTransfer in jepsen/sim.

const (
	// requestIdle is how long the called node waits for the next bytes of a request. Raft receives a snapshot in its main
	// loop, so the node can't vote meanwhile. If the leader fails then, this delays the election. TCP has repeated a lost
	// packet four times by then.
	requestIdle = 4 * time.Second
	// writeBytes is how much the caller must be able to write within rpcTimeout.
	writeBytes = 256 << 10
)

var errSilentCaller = fmt.Errorf("the caller sent nothing for %v in the middle of a request: %w",
	requestIdle, os.ErrDeadlineExceeded)

// incoming is a connection that fails if the caller stops in the middle of a request. Between requests, it can be idle
// for any time. Transport answers each request before it reads on, so a second Read without a Write continues a
// request. It never makes these calls concurrently.
//
// In a pipeline, one Read can return the end of a request and the start of the next. If nothing more arrives, only
// TCP's keep-alive ends the connection. That delays nothing else, and snapshots are never sent in a pipeline.
type incoming struct {
	net.Conn
	inRequest bool
	limited   bool  // Conn has a read deadline
	err       error // is final, because the rest of a snapshot must not be taken for the next request
}

// Read implements net.Conn.
func (c *incoming) Read(b []byte) (n int, err error) {
	if c.err != nil {
		return 0, c.err
	}

	// Setting a deadline only fails on a closed connection, which Read then reports.
	if c.inRequest {
		_ = c.Conn.SetReadDeadline(time.Now().Add(requestIdle))
	} else if c.limited {
		_ = c.Conn.SetReadDeadline(time.Time{})
	}
	c.limited = c.inRequest
	c.inRequest = true

	n, err = c.Conn.Read(b)
	if c.limited && os.IsTimeout(err) {
		c.err = errSilentCaller
		return n, c.err
	}
	return n, err
}

// Write implements net.Conn.
func (c *incoming) Write(b []byte) (int, error) {
	c.inRequest = false
	return c.Conn.Write(b)
}

// outgoing is a connection whose deadlines begin anew whenever it makes progress. The time that Raft allows for a whole
// call applies to the answer alone. That time grows with the size of a snapshot, because the called node restores the
// snapshot before it answers.
type outgoing struct {
	net.Conn
	answerWait atomic.Int64 // a time.Duration
}

// SetDeadline implements net.Conn. Raft calls it before each call, except in a pipeline.
func (c *outgoing) SetDeadline(t time.Time) error {
	c.answerWait.Store(int64(time.Until(t)))
	return nil
}

// SetReadDeadline implements net.Conn. A pipeline calls it before it reads an answer.
func (c *outgoing) SetReadDeadline(t time.Time) error { return c.SetDeadline(t) }

// SetWriteDeadline implements net.Conn. Write sets its own deadlines.
func (c *outgoing) SetWriteDeadline(time.Time) error { return nil }

// Read implements net.Conn.
func (c *outgoing) Read(b []byte) (int, error) {
	_ = c.Conn.SetReadDeadline(time.Now().Add(max(time.Duration(c.answerWait.Load()), rpcTimeout)))
	return c.Conn.Read(b)
}

// Write implements net.Conn.
func (c *outgoing) Write(b []byte) (written int, err error) {
	for n := 0; written < len(b) && err == nil; written += n {
		_ = c.Conn.SetWriteDeadline(time.Now().Add(rpcTimeout))
		n, err = c.Conn.Write(b[written:min(written+writeBytes, len(b))])
	}
	return written, err
}
