package sim

import (
	"sync"

	"chorale/membership"
)

// gossip stands in for package memberlist. It holds what each machine has last announced. A process reads the record
// of another machine only while packets from that machine reach it; see process.Gossip. It is safe for concurrent use.
type gossip struct {
	mu      sync.Mutex
	records [drillNodes]rumour
	changed chan struct{} // closed at the next change
}

// rumour is what a process has announced. Its process is nil if the machine has never run.
type rumour struct {
	from *process
	meta membership.Meta
}

// announce replaces the record of a machine. It ignores a process that was followed by another one, or that runs on a
// copied disk.
func (g *gossip) announce(r rumour) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := r.from.m
	if last := g.records[m.index].from; m.copied || (last != nil && last.start > r.from.start) {
		return
	}

	g.records[m.index] = r
	close(g.changed)
	g.changed = make(chan struct{})
}

// read returns the record of each machine, and a channel that is closed when one changes.
func (g *gossip) read() ([drillNodes]rumour, <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.records, g.changed
}

// Gossip implements joining.Host. There is only one cluster, so all other nodes are peers.
//
// Package joining decides from this view whether to bootstrap or join. p.heard keeps the last record that has reached
// this process, so a machine behind a cut link appears dead, with outdated data.
func (p *process) Gossip() (membership.GossipView, <-chan struct{}) {
	c := p.m.c
	records, changed := c.gossip.read()
	var alive, dead []membership.Member
	for i, newest := range records[:len(c.machines)] {
		reachable := !c.net.IsCut(i, p.m.index)
		if reachable {
			p.heard[i] = newest
		}
		r := p.heard[i]
		if i == p.m.index || r.from == nil {
			continue
		}

		m := membership.Member{ID: r.from.m.name, State: "dead", Meta: r.meta}
		if reachable && r.from.m.process() == r.from {
			m.State = "alive"
			alive = append(alive, m)
		} else {
			dead = append(dead, m)
		}
	}

	others := append(alive, dead...)
	return membership.GossipView{Self: membership.Member{Meta: p.meta}, Others: others, Peers: others}, changed
}

// IsSeed implements joining.Host. Each node names all others in --join.
func (p *process) IsSeed(membership.Member) bool { return true }

// Announce implements joining.Host.
func (p *process) Announce(a membership.Announce) error {
	p.meta.Cluster = a.Cluster
	p.meta.HasData = a.HasData
	p.meta.Founders = a.Founders
	p.m.c.gossip.announce(rumour{p, p.meta})
	return nil
}

// announceRestart lets the nodes that hear of this process close Raft's connections to its earlier processes, as real
// nodes do in watchRestarts. A call that a power cut has left unanswered would otherwise hold up replication for 30 s.
func (p *process) announceRestart() {
	if p.m.copied {
		return
	}
	for _, m := range p.m.c.machines {
		hears := m != p.m && !m.c.net.IsCut(p.m.index, m.index)
		if other := m.process(); other != nil && hears {
			other.layer.Restarted(serverID(p.m.name), p.Identity().StartID())
		}
	}
}
