package service

import (
	"context"
	"slices"

	"chorale/api"
	"chorale/node/monitor"
)

// listMQTTClients handles ListMQTTClients. If another node asks, the answer has only the clients of this one.
func (s *Session) listMQTTClients(
	ctx context.Context, q *api.ListMQTTClientsRequest,
) (*api.ListMQTTClientsResponse, error) {
	limit, err := checkList(q.Search, q.Limit)
	if err != nil {
		return nil, err
	}
	out := new(api.ListMQTTClientsResponse)
	if all := s.options.MQTTClients; all != nil {
		out = monitor.ListMQTTClients(all(s.policy().Oversees(s.token)), q.Search, int(limit))
	}
	for _, c := range out.Clients {
		c.NodeId = string(s.replica.ID())
	}
	q = &api.ListMQTTClientsRequest{Search: q.Search, Limit: limit}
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
