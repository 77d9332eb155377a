package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file changes Raft's configuration, which is its list of servers and their votes. It doesn't check whether the
// cluster can spare a node: the caller, package membership/voters, does.

// enqueueWait limits how long a change of the configuration waits until Raft begins with it.
const enqueueWait = time.Second

// Servers returns Raft's newest configuration, which may not be committed yet. It is nil until Raft has started.
func (n *Node) Servers() []raft.Server {
	if raftNode := n.running(); raftNode != nil {
		return raftNode.GetConfiguration().Configuration().Servers
	}
	return nil
}

// AddNonvoter adds a server without a vote. Like the other changes, it returns Raft's error or that of ctx. A change
// can still take effect after ctx has ended.
func (n *Node) AddNonvoter(ctx context.Context, id raft.ServerID, address raft.ServerAddress) error {
	return n.changes.run(ctx, func() raft.Future { return n.running().AddNonvoter(id, address, 0, enqueueWait) })
}

// AddVoter gives a server a vote.
func (n *Node) AddVoter(ctx context.Context, id raft.ServerID, address raft.ServerAddress) error {
	return n.changes.run(ctx, func() raft.Future { return n.running().AddVoter(id, address, 0, enqueueWait) })
}

// DemoteVoter takes a server's vote away.
func (n *Node) DemoteVoter(ctx context.Context, id raft.ServerID) error {
	return n.changes.run(ctx, func() raft.Future { return n.running().DemoteVoter(id, 0, enqueueWait) })
}

// RemoveServer removes a server from the configuration.
func (n *Node) RemoveServer(ctx context.Context, id raft.ServerID) error {
	return n.changes.run(ctx, func() raft.Future { return n.running().RemoveServer(id, 0, enqueueWait) })
}

// TransferLeadership offers the leadership to a voter. If the ID is "", Raft chooses the one with the longest log.
func (n *Node) TransferLeadership(ctx context.Context, id raft.ServerID, address raft.ServerAddress) error {
	return n.changes.run(ctx, func() raft.Future {
		if id == "" {
			return n.running().LeadershipTransfer()
		}
		return n.running().LeadershipTransferToServer(id, address)
	})
}

// changes tracks the changes of configuration and leadership that are in progress. hashicorp/raft never answers one
// that it hasn't finished when it shuts down, and its futures take no context.
type changes struct {
	calls sync.WaitGroup

	mu    sync.Mutex
	ended bool
}

// run calls Raft and waits until the result arrives or ctx ends.
func (c *changes) run(ctx context.Context, call func() raft.Future) error {
	c.mu.Lock()
	if c.ended {
		c.mu.Unlock()
		return raft.ErrRaftShutdown
	}
	result := make(chan error, 1)
	c.calls.Go(func() { result <- call().Error() })
	c.mu.Unlock()

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// end prevents further calls to Raft. The returned channel is closed when all calls in progress have returned.
// Node.Shutdown waits a moment for that before it stops Raft, so that these calls get their answers.
func (c *changes) end() <-chan struct{} {
	c.mu.Lock()
	c.ended = true
	c.mu.Unlock()

	returned := make(chan struct{})
	go func() {
		c.calls.Wait()
		close(returned)
	}()
	return returned
}
