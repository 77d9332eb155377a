package monitor

import (
	"maps"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/membership/voters"
	"chorale/node/replica"

	"github.com/hashicorp/raft"
)

// Members describes the members of a cluster for the call ListMembers, sorted by ID. The argument local says that this
// node leads. Only then can it add health and progress, which the members report in answer to its health requests.
func Members(r *replica.Replica, gossip []*api.MemberStatus, leader raft.ServerID, local bool) []*api.Member {
	list := memberList(r, gossip, leader)
	if local {
		addReports(list, r.Voters().Reports())
		for id, m := range list {
			if m.Role != api.Member_NONE {
				condition, why := r.Voters().Condition(raft.ServerID(id))
				m.Healthy = condition == voters.Healthy
				m.Copying = condition == voters.Copying
				m.Unhealthy = why
			}
		}
	}
	return slices.SortedFunc(maps.Values(list), func(a, b *api.Member) int { return strings.Compare(a.NodeId, b.NodeId) })
}

// memberList combines Raft's configuration, the replicated list of members, and gossip.
// Raft has the role that a node has now. The list has the desired one, toward which the leader changes the
// configuration. Gossip only adds details, because it also knows nodes that aren't members.
func memberList(node *replica.Replica, gossip []*api.MemberStatus, leader raft.ServerID) map[string]*api.Member {
	list := map[string]*api.Member{}
	get := func(id string) *api.Member {
		if list[id] == nil {
			list[id] = &api.Member{NodeId: id, Gossip: "unknown"}
		}
		return list[id]
	}

	for _, c := range node.Raft().Servers() {
		m := get(string(c.ID))
		m.Role = memberRole(c.Suffrage == raft.Voter)
		m.DesiredRole = api.Member_VOTER
		m.Leader = c.ID == leader
	}

	for _, r := range node.State().Members() {
		m := get(r.ID)
		m.DesiredRole = memberRole(r.Voter)
		if r.Removed {
			m.DesiredRole = api.Member_NONE
		}
	}

	for _, g := range gossip {
		if m := list[g.NodeId]; m != nil {
			m.Gossip = g.Gossip
			m.ApiAddress = g.ApiAddress
			m.HttpAddress = g.HttpAddress
			m.RaftAddress = g.RaftAddress
			m.Version = g.Version
			m.Refused = g.Refused
		}
	}
	return list
}

// addReports adds what the members have reported to this node, the leader.
func addReports(list map[string]*api.Member, reports map[raft.ServerID]voters.Report) {
	for id, r := range reports {
		m := list[string(id)]
		if m == nil || r.Heard.IsZero() {
			continue
		}

		m.HeardTime = api.Timestamp(r.Heard.UnixNano())
		m.LastSeq = r.LastSeq
		if r.Fresh(time.Now()) { // the last figures of a silent node must not pass for current ones
			m.Heard = true
			m.LogLag = r.Lag
			m.MissingFiles = uint64(r.MissingFiles)
			m.MissingBytes = uint64(r.MissingBytes)
			m.CaughtUp = !r.CaughtUpSince.IsZero()
			m.Version = r.Version
		}
	}
}

func memberRole(voter bool) api.Member_Role {
	if voter {
		return api.Member_VOTER
	}
	return api.Member_NON_VOTER
}
