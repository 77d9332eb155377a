package retention

import (
	"fmt"
	"hash/crc32"
	"sort"
	"strings"

	"chorale/internal/strictjson"
	"chorale/internal/topic"
)

// Tombstone says that topics which match Filter were deleted or have expired. It lets a node tell subscribers so, even
// after the cluster has forgotten the topics. It is immutable.
//
// The tombstone of a deletion stands for all matching topics. The tombstone of an expiry stands for one forgotten
// topic, and has only the fields up to Merged.
type Tombstone struct {
	// Seq is the place in the stream: that of the deletion, or Last for an expiry.
	Seq    uint64 `json:"seq,omitzero"`
	Filter string `json:"filter,omitzero"`
	// The messages had seqs from First to Last. Both are 0 if there were none.
	First uint64 `json:"first,omitzero"`
	Last  uint64 `json:"last,omitzero"`
	// Merged means that the tombstone stands for several. It has the Seq of the newest, and its Filter may also match
	// topics that still exist.
	Merged bool `json:"merged,omitzero"`

	Time    int64  `json:"time,omitzero"`    // in ns since 1970 UTC
	Erasure uint64 `json:"erasure,omitzero"` // its number, if the deletion is one
	Tenant  uint64 `json:"tenant,omitzero"`  // an access.ID; 0 for an operator
	// Awaited means that a reader may still need the exact event. Such a tombstone is neither merged nor masked.
	Awaited bool `json:"awaited,omitzero"`
}

// tombstoneBytes is about what a tombstone takes besides its filter, both in memory and in a snapshot.
const tombstoneBytes = 128

// AwaitedBytes returns the size of the awaited ones among some tombstones.
func AwaitedBytes(list ...*Tombstone) (bytes int) {
	for _, n := range list {
		if n.Awaited {
			bytes += tombstoneBytes + strictjson.NameBytes(n.Filter)
		}
	}
	return bytes
}

// Exact reports whether the tombstone still has its own filter.
func (n *Tombstone) Exact() bool { return !n.Merged && !n.Masked() }

// Masked reports whether Filter has hashes instead of names. An erasure masks tombstones, because it must remove the
// names of its topics, too.
func (n *Tombstone) Masked() bool { return strings.Contains(n.Filter, maskMark) }

// Overlaps reports whether a deletion may concern a topic or a filter. It works for a masked tombstone, too.
func (n *Tombstone) Overlaps(filter string) bool { return overlap(n.Filter, n.spell(filter)) }

// Has reports whether this is the tombstone of one deletion with exactly that filter. It works for a masked tombstone,
// too.
func (n *Tombstone) Has(filter string) bool { return !n.Merged && n.Filter == n.spell(filter) }

// spell returns a filter in the form in which it can be compared with n.Filter.
func (n *Tombstone) spell(filter string) string {
	if n.Masked() {
		return mask(filter)
	}
	return filter
}

// overlap is topic.Overlap, but faster for filters that differ before their first wildcard.
func overlap(f, g string) bool {
	for i := 0; i < min(len(f), len(g)) && f[i] != '*' && g[i] != '*'; i++ {
		if f[i] != g[i] {
			return false
		}
	}
	return topic.Overlap(f, g)
}

// since returns the part of a sorted list that comes after a seq.
func since(list []*Tombstone, seq uint64) []*Tombstone {
	return list[sort.Search(len(list), func(i int) bool { return list[i].Seq > seq }):len(list):len(list)]
}

// maskMark begins each masked level of a filter. No topic can have this character.
const maskMark = "\x01"

// mask replaces each level of a filter with 24 bits of its hash, except for wildcards and a reserved first level. That
// is enough to tell whom a tombstone concerns, and too little to find the name.
func mask(filter string) string {
	levels := strings.Split(filter, "/")
	for i, level := range levels {
		if !strings.HasPrefix(level, "*") && (i > 0 || !topic.Reserved(level)) {
			levels[i] = fmt.Sprintf("%s%06x", maskMark, crc32.ChecksumIEEE([]byte(level))>>8)
		}
	}
	return strings.Join(levels, "/")
}
