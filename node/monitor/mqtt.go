package monitor

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"chorale/api"
)

// ListMQTTClients returns the first clients whose ID, caller, address or filters contain the search text. They are
// sorted with ByClientID. It shortens their lists of filters.
//
// It builds the answer to the administrators' call of the same name. A node can have very many clients, so it keeps
// only the first ones while it counts all. Total and FilterCount show how much was left out.
func ListMQTTClients(all iter.Seq[*api.MQTTClient], search string, limit int) *api.ListMQTTClientsResponse {
	has := func(field string) bool { return strings.Contains(field, search) }
	out := new(api.ListMQTTClientsResponse)
	first := ranking[*api.MQTTClient]{limit: limit, compare: ByClientID}

	for c := range all {
		if has(c.ClientId) || has(c.Caller) || has(c.Address) || slices.ContainsFunc(c.Filters, has) {
			c.FilterCount = uint32(len(c.Filters))
			c.Filters = c.Filters[:min(len(c.Filters), listedFilters)]
			first.add(c)
			out.Total++
		}
	}

	out.Clients = first.sorted()
	return out
}

// ByClientID orders MQTT clients by their IDs, and then by age. Clients of different callers can have the same ID.
func ByClientID(a, b *api.MQTTClient) int {
	return cmp.Or(cmp.Compare(a.ClientId, b.ClientId), a.OpenTime.AsTime().Compare(b.OpenTime.AsTime()))
}
