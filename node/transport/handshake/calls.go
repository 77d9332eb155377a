package handshake

import (
	"context"
	"net"
	"slices"
	"sync"

	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file tracks Raft's outgoing connections, so that they can be closed when the called node restarts.

// Restarted tells the layer that a node has a new start ID. The layer closes its connections to other processes of that
// node, and gives up the attempts to open one. Raft then calls the node's current address. If the old address drops
// packets, Raft would otherwise wait for rpcTimeout.
func (l *Layer) Restarted(id raft.ServerID, startID members.StartID) {
	l.calls.mu.Lock()
	outdated := slices.DeleteFunc(slices.Clone(l.calls.open), func(c *call) bool {
		return c.to != id || c.startID == startID
	})
	l.calls.mu.Unlock()
	for _, c := range outdated {
		c.end()
	}
}

// calls is a set of outgoing connections. The zero value is empty. It is safe for concurrent use.
type calls struct {
	mu   sync.Mutex
	open []*call
}

// call is an outgoing connection, from the first attempt to open it until it is closed.
type call struct {
	set     *calls
	to      raft.ServerID
	startID members.StartID // 0 until the node has answered; guarded by set.mu
	life    context.Context
	cancel  context.CancelFunc
}

func (s *calls) begin(to raft.ServerID) *call {
	c := &call{set: s, to: to}
	c.life, c.cancel = context.WithCancel(context.Background())
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = append(s.open, c)
	return c
}

// answered records which process has answered. It returns a wrapper of conn that is closed when the call ends.
func (c *call) answered(conn net.Conn, startID members.StartID) net.Conn {
	c.set.mu.Lock()
	defer c.set.mu.Unlock()
	c.startID = startID
	return &callConn{conn, c, context.AfterFunc(c.life, func() { conn.Close() })}
}

func (c *call) end() {
	c.cancel()
	c.set.mu.Lock()
	defer c.set.mu.Unlock()
	c.set.open = slices.DeleteFunc(c.set.open, func(other *call) bool { return other == c })
}

// callConn is a connection that ends its call on Close.
type callConn struct {
	net.Conn
	call   *call
	detach func() bool // keeps the end of the call from closing Conn
}

// Close implements net.Conn.
func (c *callConn) Close() error {
	c.detach()
	c.call.end()
	return c.Conn.Close()
}
