package replica

import "github.com/hashicorp/raft"

// inbox is the receiving side of Raft's transport. It keeps heartbeats from changing the term outside of Raft's main loop.
//
// hashicorp/raft 1.8.0 handles heartbeats in the transport's goroutines, so that they don't wait for the disk. If such a
// heartbeat changes the term while the main loop does, the lower term can win. The node would then accept entries from a former
// leader, and overwrite entries that it has acknowledged. So only heartbeats that change nothing take that shortcut.
type inbox struct {
	*raftTransport
	running func() *raft.Raft // returns nil until Raft has started
	calls   chan raft.RPC     // for the main loop
}

func newInbox(t *raftTransport, running func() *raft.Raft) inbox {
	return inbox{t, running, make(chan raft.RPC)}
}

// Consumer implements raft.Transport.
func (in inbox) Consumer() <-chan raft.RPC { return in.calls }

// SetHeartbeatHandler implements raft.Transport. Raft calls it once, when it is ready for calls. From then on, the inbox passes
// calls to Raft until the transport is closed.
func (in inbox) SetHeartbeatHandler(shortcut func(raft.RPC)) {
	in.Transport.SetHeartbeatHandler(func(call raft.RPC) {
		r, term := in.running(), call.Command.(*raft.AppendEntriesRequest).Term
		if r != nil && r.State() == raft.Follower && r.CurrentTerm() == term {
			shortcut(call)
		} else {
			in.pass(call)
		}
	})
	go func() {
		for {
			select {
			case call := <-in.Transport.Consumer():
				in.pass(call)
			case <-in.closed:
				return
			}
		}
	}()
}

// pass gives a call to the main loop.
func (in inbox) pass(call raft.RPC) {
	select {
	case in.calls <- call:
	case <-in.closed:
	}
}
