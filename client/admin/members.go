package admin

import (
	"context"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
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

// membersTimeout limits how long Members waits for each further node.
const membersTimeout = 3 * time.Second

// Members reports the role, health and progress of each member. If no given node reaches a leader, one of them reports
// what it knows itself.
func (a *Admin) Members(ctx context.Context) (*api.ListMembersResponse, error) {
	list, err := a.stub.ListMembers(ctx, &api.ListMembersRequest{})
	addresses := a.client.Addresses()
	if err != nil || list.LeaderId != "" || len(addresses) == 1 {
		return list, err
	}

	// That node may be cut off from a working cluster.
	for _, address := range addresses {
		limited, cancel := context.WithTimeout(ctx, membersTimeout)
		other, err := a.stub.ListMembers(limited, &api.ListMembersRequest{}, client.OnNode(address))
		cancel()
		if err == nil && other.LeaderId != "" {
			return other, nil
		}
	}
	return list, nil
}

// ChangeMember returns when the change is committed. Raft's configuration follows within seconds. The error is
// ErrRefused if the node is unknown, or if the change would leave no healthy majority. The call is never repeated.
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
// that the node closes last. The error is ErrRefused if the other healthy voters are no majority.
func (a *Admin) Drain(ctx context.Context, id string) (gossipAddress string, err error) {
	r, err := a.stub.Drain(ctx, &api.DrainRequest{NodeId: id})
	return r.GetGossipAddress(), err
}
