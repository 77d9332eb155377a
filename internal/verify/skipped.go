package verify

import (
	"fmt"

	"chorale/api"
	"chorale/internal/message"
)

// A search delivers only the messages that satisfy its condition. That would break the chain of prevs with which the
// verifier proves that nothing is missing. So the node sends a link (topic, seq and prev) for each message it skips.

// skippedLinks reads the links of the messages that a search has skipped in one frame; see api.Frame.Skipped.
type skippedLinks struct {
	rest []byte
	seq  uint64 // of the last link that was read
}

// acceptSkipped verifies the skipped messages up to a seq as if they had been delivered. It moves *last to each.
func (v *Verifier) acceptSkipped(links *skippedLinks, upTo uint64, last *uint64) *Finding {
	for len(links.rest) > 0 {
		l, rest, err := message.SplitLink(links.rest, links.seq)
		switch {
		case err != nil:
			return &Finding{Reason: err.Error(), Err: err}
		case !v.searches:
			return found(l.Seq, "seq %d was skipped, but the subscription has no condition", l.Seq)
		case l.Seq > upTo:
			return nil
		}

		if bad := v.message(l, *last); bad != nil {
			return bad
		}
		*links = skippedLinks{rest, l.Seq}
		*last = l.Seq
	}
	return nil
}

// whereSum returns the value of Position.WhereSum for a request.
func whereSum(q *api.SubscribeRequest) string {
	if q.Where == "" {
		return ""
	}
	return checksum([]byte(q.Where))
}

// CheckWhere returns an error if the position belongs to a search, and the request has another condition or none. The
// search has skipped messages that the request would have delivered. Any search can start at other positions.
func (p Position) CheckWhere(q *api.SubscribeRequest) error {
	if p.WhereSum != "" && p.WhereSum != whereSum(q) {
		return fmt.Errorf("the position belongs to a search with another condition: "+
			"repeat that condition, or start after seq %d", p.Seq)
	}
	return nil
}
