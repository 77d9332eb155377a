package node

import (
	"context"
	"math"
	"time"

	"chorale/membership"
	"chorale/membership/voters"
)

// This file keeps a copy of a data directory from running next to the original, for example after a virtual machine
// was cloned. Two processes with one ID could vote twice in a term. See membership/DESIGN.md.

const (
	// originalWait is how long the start waits for the result of seekOriginal. An original that runs normally answers
	// sooner, so the other nodes never see its copy. After that time, the node goes on passively: it catches up, but
	// neither votes nor helps to commit until it has the result.
	originalWait = 250 * time.Millisecond
	forever      = time.Duration(math.MaxInt64)
)

// seekOriginal calls the saved Raft address in the background. If another process runs there as this node, this data
// directory is a copy, and p.copied is closed. Otherwise p.unique is closed. A leader would also refuse the copy, but
// that isn't enough: during an election, the copy could vote or even win.
func (p *process) seekOriginal() {
	p.unique = make(chan struct{})
	p.copied = make(chan struct{})

	// A directory with another ID has never run as this node. checkIdentity later decides whether the ID may change.
	id := p.dir.Identity()
	if id.Node != p.config.ID {
		close(p.unique)
		return
	}

	begin := time.Now()
	runs := p.self.Original(p.startID, id.RaftAddress, p.tls.DialRaft)
	go func() {
		switch {
		case runs(p.ctx):
			p.log.Error("this node is already running", "address", id.RaftAddress)
			close(p.copied)
		case p.ctx.Err() == nil:
			if took := time.Since(begin); took > originalWait {
				p.log.Info("no other process answers at this node's last address", "address", id.RaftAddress, "waited",
					took.Round(time.Millisecond))
			}
			close(p.unique)
		}
	}()
}

// awaitUnique waits up to limit for the result of seekOriginal. It returns an error if the data directory is a
// copy, or if the node stops.
func (p *process) awaitUnique(limit time.Duration) error {
	select {
	case <-p.copied:
	case <-p.ctx.Done():
		return context.Canceled
	case <-p.unique:
	case <-time.After(limit):
	}

	select {
	case <-p.copied:
		return membership.FinalRefusal(voters.AlreadyRunning(p.self.ID))
	default:
		return nil
	}
}
