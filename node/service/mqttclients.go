package service

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/monitor"
	"chorale/node/replica"
	"chorale/node/replica/registers"

	"golang.org/x/sync/errgroup"
)

// This file lets administrators list MQTT clients and end their sessions. Only its own node knows a connection, so a
// list asks all nodes. Sessions are replicated, so the node that was called adds the clients that are away (not
// connected, but with a session).

const (
	// One call ends at most maxEnded sessions, so that it answers in time. It works on endedAtOnce of them at a time.
	maxEnded, endedAtOnce = 1000, 128
	// namedSessions is how many client IDs the response has.
	namedSessions = 10
)

// MQTTSessions is what the service needs from the adapter that keeps the sessions. It must be safe for concurrent use.
type MQTTSessions interface {
	// Describe returns nil if this node can't read the register of a session.
	Describe(Register) *MQTTSession
	// End ends the session in a register if that is still wanted, and reports whether it was.
	End(ctx context.Context, key string, wanted func(*MQTTSession) bool) (bool, error)
}

// MQTTSession describes a stored session.
type MQTTSession struct {
	Client *api.MQTTClient // without its Caller
	Caller access.Credential
}

// listMQTTClients handles ListMQTTClients. If another node asks, the answer has only the connections of this one.
func (s *Caller) listMQTTClients(
	ctx context.Context, q *api.ListMQTTClientsRequest,
) (*api.ListMQTTClientsResponse, error) {
	limit, err := checkList(q.Search, q.Limit)
	if err := cmp.Or(err, checkAway(q.Away.AsDuration())); err != nil {
		return nil, err
	}

	out := monitor.ListMQTTClients(s.mqttClients(ctx, q.Away.AsDuration(), &err), q.Search, int(limit))
	if err != nil {
		return nil, err
	}
	out.Enabled = s.options.MQTTClients != nil

	q = &api.ListMQTTClientsRequest{Search: q.Search, Limit: limit, Away: api.Duration(q.Away.AsDuration())}
	askOthers(ctx, s, "ListMQTTClients", q, func(id string, answer *api.ListMQTTClientsResponse, err error) {
		if err != nil {
			out.SilentNodes = append(out.SilentNodes, id)
			return
		}
		out.Clients = append(out.Clients, answer.Clients...)
		out.Total += answer.Total
		out.Enabled = out.Enabled || answer.Enabled
	})

	slices.Sort(out.SilentNodes)
	slices.SortFunc(out.Clients, monitor.ByClientID)
	out.Clients = out.Clients[:min(len(out.Clients), int(limit))]
	return out, nil
}

func checkAway(away time.Duration) error {
	if away < 0 {
		return fmt.Errorf("%w: away is %v: want a positive duration", replica.ErrInvalid, away)
	}
	return nil
}

// mqttClients ranges over the clients that the caller may see, and that have been away for at least some time. It
// sets *failed if it can't finish.
func (s *Caller) mqttClients(ctx context.Context, away time.Duration, failed *error) iter.Seq[*api.MQTTClient] {
	sees := s.policy().Oversees(s.token)
	return func(yield func(*api.MQTTClient) bool) {
		if connections := s.options.MQTTClients; connections != nil && away == 0 {
			for c := range connections(sees) {
				c.NodeId = string(s.replica.ID())
				if !yield(c) {
					return
				}
			}
		}

		if s.forwarded {
			return
		}
		*failed = s.eachMQTTSession(ctx, "", func(_ string, m *MQTTSession) bool {
			c := m.Client
			return c.Connected || c.Away.AsDuration() < away || !sees(s.nameCaller(m)) || yield(c)
		})
	}
}

// eachMQTTSession passes the sessions whose keys follow the given one to take, until that returns false. Decoding is
// costly, so it needs permits, and leaves out the sessions of other tenants unless the caller operates the cluster.
func (s *Caller) eachMQTTSession(ctx context.Context, after string, take func(string, *MQTTSession) bool) error {
	if s.options.MQTTSessions == nil {
		return nil
	}

	var tenants []access.ID
	for _, t := range s.token.Parts() {
		tenants = append(tenants, s.policy().Tenant(t).ID)
	}
	all := s.token.Operates()

	yield, err := s.delivery.Allow(reading{s}, []string{"**"}).Compute(ctx)
	if err != nil {
		return err
	}
	for key, r := range s.replica.State().Registers().Below(registers.MQTTSessions) {
		if err := yield(); err != nil {
			return err
		}
		if key <= after || (!all && !slices.Contains(tenants, r.Tenant())) {
			continue
		}
		if m := s.options.MQTTSessions().Describe(r); m != nil && !take(key, m) {
			break
		}
	}
	return nil
}

// nameCaller sets the Caller of a session's client, and returns its identity. That is "" if its token was revoked.
func (s *core) nameCaller(m *MQTTSession) (identity string) {
	p := s.policy()
	t := p.ByCredential(m.Caller)
	if own := p.ByID(m.Caller.ID); own != nil && own.Hash != "" { // a session survives a rotation
		t = own
	}

	switch {
	case t == nil:
		m.Client.Caller = "revoked"
		return ""
	case t == access.Root:
		m.Client.Caller = t.Publisher()
	case t.Subject() != "":
		m.Client.Caller = "user " + t.Subject()
	default:
		m.Client.Caller = whoHas(t)
	}
	return t.Identity()
}

// endMQTTSessions handles EndMQTTSessions. It only changes registers, so it needs no answer from a client's node.
func (s *Caller) endMQTTSessions(
	ctx context.Context, q *api.EndMQTTSessionsRequest,
) (*api.EndMQTTSessionsResponse, error) {
	away := q.Away.AsDuration()
	if q.ClientId == "" && q.Search == "" && away == 0 {
		return nil, fmt.Errorf("%w: the request names no sessions: give a client ID, a search text, or a time away",
			replica.ErrInvalid)
	}
	if err := checkAway(away); err != nil {
		return nil, err
	}

	if err := s.registers().Sync(ctx); err != nil {
		return nil, err
	}
	manages := s.policy().Manages(s.token)
	wanted := func(m *MQTTSession) bool {
		c := m.Client
		return (q.ClientId == "" || c.ClientId == q.ClientId) && c.Away.AsDuration() >= away && manages(s.nameCaller(m)) &&
			(strings.Contains(c.ClientId, q.Search) || strings.Contains(c.Caller, q.Search))
	}

	out := new(api.EndMQTTSessionsResponse)
	found := map[string]*api.MQTTClient{} // by the key of the session's register
	var mu sync.Mutex
	count := func(c *api.MQTTClient) {
		mu.Lock()
		defer mu.Unlock()
		out.Sessions++
		if out.Sessions <= namedSessions {
			out.ClientIds = append(out.ClientIds, c.ClientId)
		}
		if c.Connected {
			out.Connected++
		}
	}

	err := s.eachMQTTSession(ctx, q.After, func(key string, m *MQTTSession) bool {
		switch {
		case !wanted(m):
		case q.DryRun:
			count(m.Client)
		default:
			found[key] = &api.MQTTClient{ClientId: m.Client.ClientId, Connected: m.Client.Connected}
		}
		if len(found) == maxEnded {
			out.Next = key
		}
		return out.Next == ""
	})
	if err != nil {
		return nil, err
	}

	// The wills are stored for other tokens, so the work must not belong to the caller's connection.
	own, cancel := context.WithCancel(s.life)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	tasks, own := errgroup.WithContext(own)
	tasks.SetLimit(endedAtOnce)
	for key, c := range found {
		tasks.Go(func() (err error) {
			defer s.recoverPanic("EndMQTTSessions", &err)
			ended, err := s.options.MQTTSessions().End(own, key, wanted)
			if ended {
				count(c)
			}
			return err
		})
	}
	err = tasks.Wait()

	slices.Sort(out.ClientIds)
	out.Warning = warnUnless(out.Sessions > 0 || q.After != "" || out.Next != "",
		"no session matches that your token may end: see chorale mqtt list")
	return out, err
}
