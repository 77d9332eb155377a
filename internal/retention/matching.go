package retention

import (
	"iter"

	"chorale/internal/topic"
)

// Matching ranges over the notices for which Notice.Overlaps is true. It is much faster for many masked ones.
func Matching(list []*Notice, filter string) iter.Seq[*Notice] {
	return func(yield func(*Notice) bool) {
		masked := ""
		for _, n := range list {
			if n.Masked() && !topic.Reserved(filter) {
				if masked == "" {
					masked = mask(filter)
				}
				if !overlap(n.Filter, masked) {
					continue
				}
			}
			if n.Overlaps(filter) && !yield(n) {
				return
			}
		}
	}
}
