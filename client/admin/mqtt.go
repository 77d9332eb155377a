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

// EndedMQTTSessions is the result of Admin.EndMQTTSessions.
type EndedMQTTSessions struct {
	Sessions  uint64
	Connected uint64   // how many of them had a connection
	ClientIDs []string // up to ten
	Warning   string   // says that no session matches
}

// EndMQTTSessions deletes sessions with their subscriptions, closes their connections, and publishes their wills. An
// administrator can end those of its token and its descendants. After an error or a change of the node, more sessions
// may have ended than the result says.
func (a *Admin) EndMQTTSessions(ctx context.Context, o EndMQTTSessionsOptions) (EndedMQTTSessions, error) {
	q := &api.EndMQTTSessionsRequest{ClientId: o.ClientID, Search: o.Search, Away: api.Duration(o.Away), DryRun: o.DryRun}
	var out EndedMQTTSessions
	for {
		r, err := a.stub.EndMQTTSessions(ctx, q)
		if err != nil {
			return out, err
		}
		out.Sessions += r.Sessions
		out.Connected += r.Connected
		if out.ClientIDs == nil {
			out.ClientIDs, out.Warning = r.ClientIds, r.GetWarning()
		}
		q.After = r.Next
		if q.After == "" {
			return out, nil
		}
	}
}
