package node

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"strings"

	"chorale/api"
	"chorale/membership"
	"chorale/node/replica/datadir"
	"chorale/node/transport/handshake"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// directory finds the addresses of other nodes in gossip, for Raft and for calls between nodes. Both know a node only
// by its ID, so a node can restart at another address. The directory ignores nodes of other clusters.
type directory struct {
	gossip  *membership.Gossip
	self    handshake.Node
	members func() members.List // returns the replicated member list
}

// others returns the other nodes that belong to this cluster or have no cluster yet. Running nodes come first.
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

// ours reports whether m belongs to this cluster. It also returns true if m or this node has no cluster yet.
func (d directory) ours(m membership.Member) bool {
	none := raftfsm.ClusterID{}
	own := d.self.Cluster()
	return m.Cluster == own || m.Cluster == none || own == none
}

func (d directory) find(id raft.ServerID) (membership.Member, bool) {
	m, ok := d.gossip.Member(string(id))
	m = d.current(m)
	return m, ok && d.ours(m)
}

// current picks one record for a node that gossip has seen at two addresses. It returns the record from Gossip.Moved if
// m isn't alive, or if that record's start ID matches the member list. Otherwise it returns m.
//
// Gossip keeps both records, and can't tell which is current. But each start of a node has a random start ID, and
// the cluster registers the newest one in the member list.
func (d directory) current(m membership.Member) membership.Member {
	record, _ := d.members().Find(m.ID)
	moved, ok := d.gossip.Moved(m.ID)
	if ok && d.ours(moved) && (m.State != "alive" || moved.StartID == uint64(record.StartID)) {
		return moved
	}
	return m
}

// API implements peers.Directory. It returns the addresses to try, separated by commas.
func (d directory) API(id raft.ServerID) (string, bool) {
	m, ok := d.find(id)
	return strings.Join(slices.Compact([]string{withGossipIP(m, m.API), m.API}), ","), ok && m.API != ""
}

// advertisedAPI returns the API address that a node has announced, or "" if it is unknown.
func (d directory) advertisedAPI(id raft.ServerID) string {
	m, _ := d.find(id)
	return m.API
}

// withGossipIP replaces the host name in one of a node's addresses by the IP address at which the node gossips. Callers
// try that first, because DNS can be down, hang, or have the node's previous address. A wrong address is harmless: the
// handshake refuses other nodes. TLS checks no host name between nodes.
func withGossipIP(m membership.Member, address string) string {
	host, port, err := net.SplitHostPort(address)
	ip, _, _ := net.SplitHostPort(m.Gossip)
	if err != nil || ip == "" || net.ParseIP(host) != nil {
		return address
	}
	return net.JoinHostPort(ip, port)
}

// Hello implements peers.Directory. A node that is still joining has no cluster ID, so it uses the cluster ID of
// the node that it calls.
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

// ServerAddr implements raft.ServerAddressProvider. It never returns an error, because Raft would then use an older
// address, which may belong to another node now. For an unknown node, it returns an address that can't be dialed.
func (d directory) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	m, _ := d.find(id)

	// Raft tries the addresses in order. If gossip has a second record of the node, that is a fallback.
	moved, ok := d.gossip.Moved(string(id))
	if !ok || !d.ours(moved) || m.Raft == "" {
		moved = m
	}

	var places []string
	for _, a := range []string{withGossipIP(m, m.Raft), withGossipIP(moved, moved.Raft), m.Raft, moved.Raft} {
		if !slices.Contains(places, a) {
			places = append(places, a)
		}
	}
	return handshake.Address(id, places...), nil
}

// status lists the nodes in Raft's configuration and in gossip. It omits nodes that were removed or that stopped before
// they became members, even though gossip still remembers them.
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
		s.RaftAddress = m.Raft
		s.ApiAddress = m.API
		s.HttpAddress = m.HTTP
		s.Gossip = m.State
		s.Version = m.Version
	}

	// A refused node gossips, but takes no part in the cluster, because it must not use its data directory.
	for _, m := range d.gossip.Refused() {
		if s := byID[m.ID]; s != nil && d.ours(m) && !d.runsBeside(m) {
			s.ApiAddress = m.API
			s.HttpAddress = m.HTTP
			s.Gossip = m.State
			s.Version = m.Version
			s.Refused = datadir.Reason(m.Refusal).Advice()
		}
	}

	return slices.SortedFunc(maps.Values(byID), func(a, b *api.MemberStatus) int {
		return cmp.Compare(a.NodeId, b.NodeId)
	})
}

// runsBeside reports whether a member runs, although another process with its ID is refused. Gossip never notices the
// end of a process that has moved, so such a process counts only if it is registered.
func (d directory) runsBeside(refused membership.Member) bool {
	known, _ := d.gossip.Member(refused.ID)
	moved, ok := d.gossip.Moved(refused.ID)
	record, _ := d.members().Find(refused.ID)

	movedAndRegistered := ok && moved.StartID == uint64(record.StartID) && moved.Gossip != refused.Gossip
	return known.State == "alive" || movedAndRegistered
}
