package replica

import (
	"cmp"
	"context"

	"chorale/membership/voters"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// member implements voters.Node.
type member struct{ *Replica }

func (m member) Members() (members.List, <-chan struct{}) { return m.fsm.FSM.Members() }
func (m member) View() raftfsm.View                       { return m.fsm.View() }

func (m member) Ask(ctx context.Context, id raft.ServerID, leader raftfsm.Clock) (voters.Health, error) {
	sent := voters.SentClock{Clock: leader, Sender: m.settings.ID, Backlog: m.pressure.Backlog.Load()}
	return m.env.Peers.Health(ctx, id, sent)
}

// ReportHealth returns this node's health. The argument holds the sender's clock, which this node adopts only if the
// sender is the current leader. A former leader's Clock.Uptime can be far ahead. Adopting it would make messages expire
// too early, because retention measures their age in uptime.
func (r *Replica) ReportHealth(sent voters.SentClock) voters.Health {
	h := r.Health()
	leader, _ := r.raft.Leader()
	h.LeaderUnreached = !r.conditions.reach(leader).Ready()
	if h.Leader != "" && sent.Sender == h.Leader {
		r.clock.Follow(sent.Clock)
		r.pressure.Backlog.Store(sent.Backlog)
	}
	return h
}

// Health returns what the leader needs to know about this node. Files that are being built don't count as missing.
func (r *Replica) Health() voters.Health {
	built, _ := r.builds.Newest()
	h := voters.Health{
		Incarnation: r.settings.Incarnation, Run: r.settings.Run,
		Undurable: r.history.Undurable(), Job: built.Job, JobSum: built.Sum(),
		Features: r.settings.Features, Version: r.settings.Version, Wall: r.clock.Wall(), Disk: r.space.Status(),
		Ends: r.life.Err() != nil, LastSeq: r.tip.Head(),
	}
	for _, f := range r.history.Proposals() {
		h.BuiltFrom = cmp.Or(h.BuiltFrom, f.First)
		h.Built = append(h.Built, f.Hash)
	}
	for _, m := range r.history.Missing() {
		if !r.builds.IsBuilding(m) {
			h.MissingFiles++
			h.MissingBytes += m.Bytes
		}
	}
	h.Erased, h.Erasing = r.purger.Progress()
	h.Applied = r.raft.Progress().Applied
	h.Voters = voters.Of(r.raft.Servers())
	h.Leader = r.raft.Elected()
	return h
}
