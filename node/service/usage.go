package service

import (
	"cmp"
	"context"
	"math"
	"slices"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/budget"
	"chorale/raftfsm"
)

// These stand in for the name of a token; see api.TeamUsage.
const operatorsTeam, revokedTeams = "(operators)", "(revoked)"

func (s *Caller) listUsage(context.Context, *api.ListUsageRequest) (*api.ListUsageResponse, error) {
	if err := s.caughtUp(); err != nil {
		return nil, err
	}
	out, p := new(api.ListUsageResponse), s.policy()
	var revoked raftfsm.Account
	local := s.localUsage(p)
	for _, a := range s.visibleAccounts(p) {
		if a.Name == "" && a.Team != raftfsm.Operators {
			revoked.Team, revoked.Name = a.Team, revokedTeams
			revoked.Topics += a.Topics
			revoked.Retained += a.Retained
			revoked.Registers += a.Registers
			revoked.Producers += a.Producers
		} else {
			out.Teams = append(out.Teams, s.teamUsage(a, local[a.Team]))
		}
	}
	if revoked.Name != "" {
		out.Teams = append(out.Teams, s.teamUsage(revoked, budget.Usage{}))
	}
	slices.SortStableFunc(out.Teams, func(a, b *api.TeamUsage) int { return cmp.Compare(b.StateBytes, a.StateBytes) })
	return out, nil
}

// visibleAccounts returns the accounts that the caller may see. Listing all of them holds up the state machine, so a
// tenant can't cause that.
func (s *Caller) visibleAccounts(p *access.Policy) (list []raftfsm.Account) {
	if s.token.Operates() {
		return s.replica.State().Accounts()
	}
	for _, t := range s.token.Parts() {
		a := s.replica.State().Account(p.Team(t).ID)
		if !slices.ContainsFunc(list, func(b raftfsm.Account) bool { return b.Team == a.Team }) {
			list = append(list, a)
		}
	}
	return list
}

// localUsage returns what each account uses of this node. All operators share one.
func (s *core) localUsage(p *access.Policy) map[access.ID]budget.Usage {
	if s.options.Budget == nil {
		return nil
	}
	sums, queues := map[access.ID]budget.Usage{}, s.queues()
	for id, u := range s.options.Budget.Usage() {
		team := access.ID(id)
		for _, q := range queues {
			u.Waiting += q.Waiting(team)
		}
		if t := p.ByID(team); t != nil && t.Operator() {
			team = raftfsm.Operators
		}
		sum := sums[team]
		sum.HeldBytes += u.HeldBytes
		sum.Processors += u.Processors
		sum.Waiting += u.Waiting
		sums[team] = sum
	}
	return sums
}

// teamUsage returns an account as the caller may see it.
func (s *Caller) teamUsage(a raftfsm.Account, local budget.Usage) *api.TeamUsage {
	u := &api.TeamUsage{
		Team: cmp.Or(a.Name, operatorsTeam), StateBytes: uint64(a.Used()), TopicBytes: uint64(a.Topics),
		RetainedBytes: uint64(a.Retained), RegisterBytes: uint64(a.Registers), TokenBytes: uint64(a.Tokens),
		ProducerBytes: uint64(a.Producers), AuditBytes: uint64(a.Audit), StateLimitBytes: uint64(a.Limit),
		NodeId: string(s.replica.ID()), MemoryBytes: uint64(local.HeldBytes),
		ProcessorPercent: uint64(math.Round(100 * local.Processors)), Waiting: uint64(local.Waiting),
	}
	if !seesSizes(s.token) && (s.token.ID != a.Team || s.token.Holder() != "") {
		roundFields(u.ProtoReflect())
	}
	return u
}
