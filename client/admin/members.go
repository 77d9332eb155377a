package admin

import (
	"context"
	"strings"

	"chorale/api"
)

// MemberChange is what Admin.ChangeMember does with a node.
type MemberChange string

const (
	// PromoteMember makes a non-voter a voter, as soon as it has caught up.
	PromoteMember MemberChange = "promote"
	// DemoteMember makes a voter a non-voter.
	DemoteMember MemberChange = "demote"
	// RemoveMember stops a node for good. The cluster never accepts its data directory again.
	RemoveMember MemberChange = "remove"
	// ForceRemoveMember also removes a stopped node that may have the last copy of a file.
	ForceRemoveMember MemberChange = "force_remove"
)

// Init creates a cluster from exactly this number of running, empty nodes, and returns their IDs. They then elect a
// leader. With TLS, the client needs a node's certificate. The error is ErrRefused if a node has data, and
// ErrNotReady while the number of nodes is wrong.
func (a *Admin) Init(ctx context.Context, nodes int32) (voters []string, err error) {
	r, err := a.stub.Init(ctx, &api.InitRequest{Nodes: nodes})
	return r.GetNodeIds(), err
}

// Role is the part that a member takes in Raft.
type Role string

// The roles of members.
const (
	Voter    Role = "voter"
	NonVoter Role = "non_voter"
	NoRole   Role = "none" // it was removed, or hasn't joined yet
)

// Member is a node of the cluster, or one that was removed.
type Member struct {
	ID string
	// Address is the one for client.Dial.
	Address string
	// Role becomes DesiredRole soon after a change.
	Role, DesiredRole Role
	Leader            bool
	// Alive means that the other nodes hear its gossip.
	Alive bool
	// CaughtUp means that it has all files and nearly all of the log. Without a leader, it is false.
	CaughtUp bool
	Version  string // "" if unknown
}

// Members lists the members. Without a leader, a node lists those that it knows itself.
func (a *Admin) Members(ctx context.Context) ([]Member, error) {
	list, err := a.stub.ListMembers(ctx, &api.ListMembersRequest{})
	role := func(r api.Member_Role) Role { return Role(strings.ToLower(r.String())) }
	var out []Member
	for _, m := range list.GetMembers() {
		out = append(out, Member{
			ID: m.NodeId, Address: m.ApiAddress, Role: role(m.Role), DesiredRole: role(m.DesiredRole), Leader: m.Leader,
			Alive: m.Gossip == "alive", CaughtUp: m.CaughtUp, Version: m.Version,
		})
	}
	return out, err
}

// ChangeMember returns when the change is committed. Raft's configuration follows within seconds. The error is
// ErrRefused if the node is unknown, or if the change would leave no running majority. The call is never repeated.
func (a *Admin) ChangeMember(ctx context.Context, id string, change MemberChange) error {
	number := api.ChangeMemberRequest_Change_value[strings.ToUpper(string(change))] // a node refuses 0
	q := &api.ChangeMemberRequest{NodeId: id, Change: api.ChangeMemberRequest_Change(number)}
	_, err := a.stub.ChangeMember(ctx, q)
	return err
}

// CheckRemoval returns the error with which the cluster would refuse to remove a node now. It changes nothing.
func (a *Admin) CheckRemoval(ctx context.Context, id string) error {
	q := &api.ChangeMemberRequest{NodeId: id, Change: api.ChangeMemberRequest_REMOVE, DryRun: true}
	_, err := a.stub.ChangeMember(ctx, q)
	return err
}

// TransferLeadership makes another voter the leader, and returns that voter's ID. If id is empty, the cluster chooses
// the voter with the newest log. The call is never repeated.
func (a *Admin) TransferLeadership(ctx context.Context, id string) (leader string, err error) {
	r, err := a.stub.TransferLeadership(ctx, &api.TransferLeadershipRequest{NodeId: id})
	return r.GetLeaderId(), err
}

// Drain stops a node gracefully. The node stays a member. Drain returns when the node begins to stop, with the address
// that the node closes last. The error is ErrRefused if the other voters would have no majority.
func (a *Admin) Drain(ctx context.Context, id string) (gossipAddress string, err error) {
	r, err := a.stub.Drain(ctx, &api.DrainRequest{NodeId: id})
	return r.GetGossipAddress(), err
}
