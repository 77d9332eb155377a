package replica

import (
	"fmt"

	"chorale/internal/topic"
	"chorale/segments"
)

// FileStates lists the files of the manifest in order, and says where this node reads each from.
func (r *Replica) FileStates() []segments.FileState { return r.history.Files() }

// ExplainFiles passes to take what a reader of the filter would read from each range of files in the seqs (after,
// until]. Unlike Subscription.Explain, it ignores the tip, and counts expired messages that are still in the files. It
// returns the errors of segments.History.Explain, or ErrInvalid.
func (r *Replica) ExplainFiles(filter string, after, until uint64, take func(segments.Plan) error) error {
	f, err := topic.ParseFilters(filter)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	after = max(after+1, r.history.Oldest()) - 1
	return r.history.Explain(topic.NewSelection(r.topics, f), segments.TrimPoints{}, after, until, take)
}
