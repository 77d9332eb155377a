package access

import (
	"fmt"

	"chorale/internal/strictjson"
	"chorale/internal/topic"
)

// Every node keeps the policy in memory, and reads it at each start. The number of entries doesn't bound that well
// enough: a token can have 1,000 levels in its filters, and each becomes a node of a trie. So bytes have limits too.
// They leave room for maxEntries tokens with five filters such as shop/orders/eu/**, and for as many quotas.
const (
	maxRightsBytes = 8 << 20
	maxQuotaBytes  = 2 << 20
	// levelBytes is what each level of a right counts besides its text.
	levelBytes = 32
)

var (
	errRightsTooLarge = fmt.Errorf("%w: the filters of all tokens would exceed the cluster's limit of %d MiB: "+
		"revoke unused tokens, or use fewer and shorter filters", ErrInvalid, maxRightsBytes>>20)
	errQuotasTooLarge = fmt.Errorf("%w: the subtrees of all quotas would exceed the cluster's limit of %d MiB: "+
		"remove unused quotas, or use shorter names", ErrInvalid, maxQuotaBytes>>20)
)

// measure returns what the rights count toward maxRightsBytes.
func (r Rights) measure() (bytes int) {
	for _, filters := range [][]string{r.Publish, r.Subscribe, r.Admin} {
		for _, filter := range filters {
			bytes += strictjson.NameBytes(filter) + levelBytes*topic.CountLevels(filter)
		}
	}
	return bytes
}

// quotaBytes returns what the quotas of subtrees count toward maxQuotaBytes. It leaves out their owners, so that the
// change of an existing quota always fits. An owner covers its subtree, so it is never longer.
func quotaBytes(subtrees map[string]Limit) (bytes int) {
	for root := range subtrees {
		bytes += strictjson.NameBytes(root)
	}
	return bytes
}
