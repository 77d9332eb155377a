package groups

import (
	"sync"

	"chorale/raftfsm"

	lru "github.com/hashicorp/golang-lru/v2"
)

const (
	// A node keeps up to decodedCount groups whose registers have at least decodedMinBytes.
	decodedCount    = 128
	decodedMinBytes = 512
)

// decodedGroups caches the large groups that were used last, so that each version of a group's register is decoded from
// JSON only once. The register lists all members. Each commit needs it, and each member needs it after each join.
// Without sharing, a join would take time and memory in proportion to the square of the number of members.
type decodedGroups struct {
	cache *lru.Cache[string, *decodedGroup]
}

type decodedGroup struct {
	version uint64
	get     func() (Group, error)
}

func newDecoded() decodedGroups {
	cache, _ := lru.New[string, *decodedGroup](decodedCount) // it only refuses a size below 1
	return decodedGroups{cache}
}

// get returns the group in a register. It is safe for concurrent use.
func (d decodedGroups) get(name string, r raftfsm.Register) (Group, error) {
	if len(r.Value) < decodedMinBytes {
		return decodeGroup(name, r)
	}

	g, ok := d.cache.Get(name)
	if !ok || g.version != r.Version {
		g = &decodedGroup{r.Version, sync.OnceValues(func() (Group, error) { return decodeGroup(name, r) })}
		d.cache.Add(name, g) // before the decoding, so that the other members wait for its result
	}
	return g.get()
}
