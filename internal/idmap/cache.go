package idmap

// Limits says how many entries a cache may have. A full cache drops all of them.
//
// A cache is full at the soft limit, unless the entries that it has dropped come back. For example, an order has a few
// messages and then ends, so a larger cache would only collect old orders. But a million sensors report again and
// again, and a small cache would miss for each message. That cache grows, up to the hard limit.
type Limits struct{ Soft, Hard int }

// Full reports whether a cache must drop its entries. returned is how many of them it had dropped before.
func (l Limits) Full(entries, returned int) bool {
	growthPays := returned > entries/8
	return entries >= l.Hard || (entries >= l.Soft && !growthPays)
}

// Cache is a Map (a hash table by ID) within Limits. The zero value is empty. Readers keep facts about topics in it,
// such as whether they match a filter. Without limits, each reader's memory would grow with the number of topics.
type Cache[V any] struct {
	Map[V]

	// New topics usually get higher IDs. So an ID counts as returned if it is below an ID that was dropped.
	highest, highestDropped uint32
	returned                int
}

// Drop removes all entries.
func (c *Cache[V]) Drop() { *c = Cache[V]{highestDropped: c.highest} }

// Add inserts an ID that is missing. It reports whether it has dropped all other entries first.
func (c *Cache[V]) Add(id uint32, value V, l Limits) (dropped bool) {
	dropped = l.Full(c.Len(), c.returned)
	if dropped {
		c.Drop()
	}

	if id < c.highestDropped {
		c.returned++
	}
	c.highest = max(c.highest, id)
	*c.Put(id) = value
	return dropped
}
