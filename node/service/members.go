package service

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/monitor"
	"chorale/node/replica"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file has the calls that create a cluster, and that list and change its nodes. Package voters decides whether a
// change is safe. To drain a node means to stop it only if the cluster can spare it, after it has handed over the
// leadership. A drained node remains a member.

// leaderTimeout limits how long ListMembers waits for the leader.
const leaderTimeout = 2 * time.Second

// initCluster handles Init. Only the node with the smallest ID creates a cluster, so concurrent calls meet there. The
// call isn't audited, because there is no audit log before it.
func (s *Caller) initCluster(ctx context.Context, q *api.InitRequest) (*api.InitResponse, error) {
	if q.Nodes < 1 || q.Nodes > membership.MaxFounders {
		return nil, fmt.Errorf("%w: can't create a cluster of %d nodes: want 1 to %d",
			replica.ErrInvalid, q.Nodes, membership.MaxFounders)
	}

	d, err := s.options.Init(ctx, int(q.Nodes))
	switch {
	case err != nil:
		return nil, err
	case d.Choice == membership.Bootstrap:
		s.log.Info("created a cluster on request", "voters", d.Voters, "caller", s.who, "address", s.address)
		return &api.InitResponse{NodeIds: d.Voters}, nil
	case d.Choice != membership.Wait:
		text := "a cluster already exists: " + d.Why + ". Empty nodes join it by themselves: see chorale status"
		return nil, newError(Refused, "CLUSTER_EXISTS", text, nil)
	case d.First != "" && !s.forwarded:
		out := new(api.InitResponse)
		return out, s.forward(ctx, raft.ServerID(d.First), "Init", knownFields(q), out)
	}
	return nil, newError(Unavailable, "NODES_NOT_READY", "no cluster was created: "+d.Why, nil)
}

func (s *core) changeMember(ctx context.Context, q *api.ChangeMemberRequest) (*api.ChangeMemberResponse, error) {
	switch {
	case !members.ValidID(q.NodeId):
		return nil, fmt.Errorf("%w: node ID %q: want 1 to 63 letters, digits, dots, dashes and underscores",
			replica.ErrInvalid, q.NodeId)
	case q.DryRun && q.Change != api.ChangeMemberRequest_REMOVE:
		return nil, fmt.Errorf("%w: dry_run can only be used to remove a node, not with the change %v: leave out dry_run",
			replica.ErrInvalid, q.Change)
	}

	if err := s.applyMemberChange(ctx, q); err != nil {
		return nil, uncertain(err)
	}
	return &api.ChangeMemberResponse{}, nil
}

func (s *core) applyMemberChange(ctx context.Context, q *api.ChangeMemberRequest) error {
	r, id := s.replica.Voters(), raft.ServerID(q.NodeId)
	switch q.Change {
	case api.ChangeMemberRequest_PROMOTE, api.ChangeMemberRequest_DEMOTE:
		return r.SetVoter(ctx, id, q.Change == api.ChangeMemberRequest_PROMOTE)
	case api.ChangeMemberRequest_REMOVE:
		if q.DryRun {
			return r.MayRemove(ctx, id)
		}
		return r.Remove(ctx, id)
	case api.ChangeMemberRequest_FORCE_REMOVE:
		return r.ForceRemove(ctx, id)
	}
	return fmt.Errorf("%w: change %v: want remove, promote or demote", replica.ErrInvalid, q.Change)
}

// uncertain returns an error of the kind Unknown if the change may still be committed, so that clients
// don't blindly retry it.
func uncertain(err error) error {
	if errors.Is(err, replica.ErrUnknown) {
		return unknownOutcome(err.Error())
	}
	return err
}

func (s *core) transferLeadership(
	ctx context.Context, q *api.TransferLeadershipRequest,
) (*api.TransferLeadershipResponse, error) {
	var id raft.ServerID
	err := voters.Patiently(ctx, func() (err error) {
		id, err = s.replica.Voters().Transfer(ctx, raft.ServerID(q.NodeId))
		return err
	})
	if err != nil {
		return nil, uncertain(err)
	}
	return &api.TransferLeadershipResponse{LeaderId: string(id)}, nil
}

// drain handles Drain. The shutdown begins afterwards, in stopIfDrained.
func (s *Caller) drain(ctx context.Context, q *api.DrainRequest) (*api.DrainResponse, error) {
	if !s.drainsItself(q) {
		return s.drainOther(ctx, q)
	}

	s.draining.Lock()
	defer s.draining.Unlock()

	// Patiently retries for a few seconds: in a rolling restart, the previous node needs a moment to become healthy.
	if !s.stopping.Load() {
		if err := voters.Patiently(ctx, func() error { return s.tryDrain(ctx) }); err != nil {
			return nil, err
		}
		s.log.Info("draining: this node is stopping but remains a member")
	}
	return &api.DrainResponse{GossipAddress: s.options.GossipAddress}, nil
}

// tryDrain hands over the leadership and marks this node as drained, if the cluster can spare it.
func (s *core) tryDrain(ctx context.Context) error {
	vs := s.replica.Voters()
	if err := vs.MayStop(ctx); err != nil {
		return err
	}

	// Mark this node as stopping, and check again. If two nodes drain at the same time, at least one of them then sees
	// that the other is stopping. The first check keeps the mark from a node that the leader must count on.
	s.stopping.Store(true)
	defer func() { s.stopping.Store(s.drained.Load()) }()
	if err := vs.MayStop(ctx); err != nil {
		return err
	}

	if s.leads() {
		// Raft can report a failure although there is a new leader. It is enough that this node no longer leads.
		if _, err := vs.Transfer(ctx, ""); err != nil && !notLeading(err) && vs.Raft.IsElected() {
			return err
		}
	}
	s.drained.Store(true)
	return nil
}

// stopIfDrained begins the shutdown of a drained node. It runs after the result of Drain is in the audit log, because
// a stopping node doesn't wait for the new leader to store that record.
func (s *core) stopIfDrained() {
	if s.drained.Load() {
		s.options.Drain()
	}
}

// drainsItself reports whether a request is a Drain of this node.
func (s *core) drainsItself(request any) bool {
	q, ok := request.(*api.DrainRequest)
	return ok && q.NodeId == string(s.replica.ID())
}

// drainOther passes a Drain on to the node that it names.
func (s *Caller) drainOther(ctx context.Context, q *api.DrainRequest) (*api.DrainResponse, error) {
	id := raft.ServerID(q.NodeId)
	if s.forwarded {
		text := fmt.Sprintf("this is node %s, not %q: ask that node", s.replica.ID(), q.NodeId)
		return nil, &voters.Refusal{Reason: voters.ReasonUnknown, Text: text}
	}
	if !slices.ContainsFunc(s.replica.Raft().Servers(), func(m raft.Server) bool { return m.ID == id }) {
		return nil, fmt.Errorf("%w: node %.70q isn't a member: see chorale members list", access.ErrNotFound, q.NodeId)
	}

	out := new(api.DrainResponse)
	return out, s.forward(ctx, id, "Drain", q, out)
}

func (s *core) join(ctx context.Context, q *api.JoinRequest) (*api.JoinResponse, error) {
	var r voters.JoinRequest
	if err := json.Unmarshal(q.Request, &r); err != nil || !members.ValidID(string(r.ID)) || r.Incarnation == 0 {
		return nil, fmt.Errorf("%w: request to join %s", replica.ErrInvalid, q.Request)
	}
	if err := s.sameCluster(q.ClusterId); err != nil {
		return nil, err
	}

	registered, err := s.replica.Voters().Join(ctx, r)
	if err != nil {
		return nil, err
	}
	return &api.JoinResponse{ClusterId: s.cluster(), Registered: registered}, nil
}

func (s *Caller) listMembers(ctx context.Context, q *api.ListMembersRequest) (*api.ListMembersResponse, error) {
	list := s.findMembers(ctx, q)
	for _, m := range list.Members {
		m.MissingBytes = s.visibleSize(m.MissingBytes)
	}
	return list, nil
}

// findMembers asks the leader, which knows most about the members. If it doesn't answer, this node returns what it
// knows itself.
func (s *Caller) findMembers(ctx context.Context, q *api.ListMembersRequest) *api.ListMembersResponse {
	leader, local := s.replica.Raft().Leader()
	if leader == "" {
		if list := s.listOfAnyLeader(ctx); list != nil {
			return list
		}
	}

	if !local && leader != "" && !s.forwarded {
		ask, cancel := context.WithTimeout(ctx, leaderTimeout)
		defer cancel()
		out := new(api.ListMembersResponse)
		err := s.forward(ask, leader, "ListMembers", q, out)
		if err == nil {
			return out
		}
		s.log.Debug("the leader didn't list the members", "leader", leader, "error", err)
		leader = ""
	}

	return &api.ListMembersResponse{
		Members:  monitor.Members(s.replica, s.options.Members(), leader, local),
		LeaderId: string(leader), NodeId: string(s.replica.ID()), FeatureLevel: s.replica.Status().FeatureLevel(),
	}
}

// listOfAnyLeader returns the list of another node that leads, or nil. The cluster can have a leader of which this node
// doesn't know, for example if its Raft port is blocked.
func (s *Caller) listOfAnyLeader(ctx context.Context) (list *api.ListMembersResponse) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()

	askOthers(ctx, s, "ListMembers", &api.ListMembersRequest{}, func(id string, r *api.ListMembersResponse, err error) {
		if err == nil && r.LeaderId == id {
			list = r
			cancel()
		}
	})
	return list
}
