package node

import (
	"cmp"
	"slices"

	"chorale/api"
	"chorale/membership"
	"chorale/node/handshake"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// directory finds the addresses of other nodes in gossip. It ignores nodes of other clusters.
type directory struct {
	gossip  *membership.Gossip
	self    handshake.Node
	members func() members.List // replicated
}

// others returns the other nodes of this cluster, and those without a cluster. Running nodes come first.
func (d directory) others() []membership.Member {
	var alive, rest []membership.Member
	for _, m := range d.gossip.Members() {
		switch m = d.current(m); {
		case !d.ours(m):
		case m.State == "alive":
			alive = append(alive, m)
		default:
			rest = append(rest, m)
		}
	}
	return append(alive, rest...)
}

// ours reports whether a node belongs to this cluster, or to none yet.
func (d directory) ours(m membership.Member) bool {
	none, own := raftfsm.ClusterID{}, d.self.Cluster()
	return m.Cluster == own || m.Cluster == none || own == none
}

func (d directory) find(id raft.ServerID) (membership.Member, bool) {
	m, ok := d.gossip.Member(string(id))
	m = d.current(m)
	return m, ok && d.ours(m)
}

// current returns m, or the node at a second address that gossip has for the same ID. It prefers the second
// one if the cluster has registered its run, or if m isn't alive.
func (d directory) current(m membership.Member) membership.Member {
	record, _ := d.members().Find(m.ID)
	if moved, ok := d.gossip.Moved(m.ID); ok && d.ours(moved) && (m.State != "alive" || moved.Run == uint64(record.Run)) {
		return moved
	}
	return m
}

// API implements peers.Directory.
func (d directory) API(id raft.ServerID) (string, bool) {
	m, ok := d.find(id)
	return m.API, ok && m.API != ""
}

// Hello implements peers.Directory. A node that belongs to no cluster yet asks to join the
// cluster of the node that it calls.
func (d directory) Hello(to raft.ServerID) handshake.Hello {
	h := d.self.Hello(to)
	if m, ok := d.find(to); ok && h.Cluster == (raftfsm.ClusterID{}) {
		h.Cluster = m.Cluster
	}
	return h
}

// Others implements peers.Directory.
func (d directory) Others() (ids []raft.ServerID) {
	for _, m := range d.others() {
		ids = append(ids, raft.ServerID(m.ID))
	}
	return ids
}

// ServerAddr implements raft.ServerAddressProvider. It never fails, because Raft would then use an
// older address, which may belong to another node now. If no address is known, it returns one that
// can't be called.
func (d directory) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	m, _ := d.find(id)
	if moved, ok := d.gossip.Moved(string(id)); ok && d.ours(moved) && m.Raft != "" && moved.Raft != m.Raft {
		return handshake.Address(id, m.Raft, moved.Raft), nil
	}
	return handshake.Address(id, m.Raft), nil
}

// status lists the nodes in Raft's configuration and in gossip. Gossip still remembers nodes that were
// removed, or that stopped before they became members. These are left out.
func (d directory) status(servers []raft.Server, leader raft.ServerID) []*api.MemberStatus {
	byID := map[string]*api.MemberStatus{}
	for _, s := range servers {
		byID[string(s.ID)] = &api.MemberStatus{
			NodeId: string(s.ID), Voter: s.Suffrage == raft.Voter, Gossip: "unknown", Leader: s.ID == leader,
		}
	}
	list := d.members()
	for _, m := range append(d.others(), d.gossip.Self()) {
		s := byID[m.ID]
		listed, known := list.Find(m.ID)
		if stopped := len(servers) > 0 && !known && m.State != "alive"; s == nil && (listed.Removed || stopped) {
			continue
		}
		if s == nil {
			s = &api.MemberStatus{NodeId: m.ID}
			byID[m.ID] = s
		}
		s.RaftAddress, s.ApiAddress, s.HttpAddress, s.Gossip = m.Raft, m.API, m.HTTP, m.State
		s.Version = m.Version
	}
	out := make([]*api.MemberStatus, 0, len(byID))
	for _, s := range byID {
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b *api.MemberStatus) int { return cmp.Compare(a.NodeId, b.NodeId) })
	return out
}
