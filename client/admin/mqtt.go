package admin

import (
	"context"
	"time"

	"chorale/api"
)

// EndMQTTSessionsOptions choose the sessions for Admin.EndMQTTSessions. A session must meet all of ClientID, Search and
// Away that are set, and at least one must be.
type EndMQTTSessionsOptions struct {
	ClientID string
	// Search is a text that the client ID or the caller must contain.
	Search string
	// Away is the least time for which the session must have had no connection.
	Away time.Duration
	// DryRun only counts the sessions.
	DryRun bool
}

// EndMQTTSessions deletes sessions with their subscriptions, closes their connections, and publishes their wills. An
// administrator can end those of its token and its descendants. After an error, some sessions may have ended. After a
// change of the node, more may have ended than the result says.
func (a *Admin) EndMQTTSessions(ctx context.Context, o EndMQTTSessionsOptions) (*api.EndMQTTSessionsResponse, error) {
	q := &api.EndMQTTSessionsRequest{ClientId: o.ClientID, Search: o.Search, Away: api.Duration(o.Away), DryRun: o.DryRun}
	out := new(api.EndMQTTSessionsResponse)
	// One call ends at most 1,000 sessions, so add up the counts. The client IDs are only examples.
	for {
		r, err := a.stub.EndMQTTSessions(ctx, q)
		if err != nil {
			return nil, err
		}

		out.Sessions += r.Sessions
		out.Connected += r.Connected
		if out.ClientIds == nil {
			out.ClientIds, out.Warning = r.ClientIds, r.Warning
		}

		q.After = r.Next
		if q.After == "" {
			return out, nil
		}
	}
}

// MQTTClients lists the MQTT clients and sessions that the request selects.
func (a *Admin) MQTTClients(ctx context.Context, q *api.ListMQTTClientsRequest) (*api.ListMQTTClientsResponse, error) {
	return a.stub.ListMQTTClients(ctx, q)
}
