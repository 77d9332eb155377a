package client

import (
	"context"

	"chorale/api"
)

// MQTTClients lists the open MQTT connections of all nodes, sorted by client ID. A token sees its own and those of its
// descendants. The result has only clients whose ID, caller, address or filters contain the search text. The limit is
// at most 1,000, and 0 means 100.
func (a *Admin) MQTTClients(ctx context.Context, search string, limit uint32) (*api.ListMQTTClientsResponse, error) {
	return administer(ctx, a, api.AdminClient.ListMQTTClients, &api.ListMQTTClientsRequest{Search: search, Limit: limit})
}
