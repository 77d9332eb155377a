package layout

import (
	"fmt"

	"chorale/internal/human"
)

// This file says what a split is worth to Chorale.
//
// Readers hardly depend on the split, because they skip the blocks of other topics. But files are immutable, so an
// erasure must write a new copy of each store that has its topics (compactor.Rewrite). Erasing one topic therefore
// rewrites the rest of its store: in a store with a (900 bytes), b (60) and c (40), erasing c rewrites 960 bytes.
// That is also what the article's reader of whole stores wastes. TestRewrittenBytes checks the figure against real
// rewrites.

// Outcome is what one split costs: the number of its files, and the work of an erasure.
type Outcome struct {
	// Split describes the split for people.
	Split  string `json:"split"`
	Stores int    `json:"stores"`
	// Rewritten is the size of the messages that the erasure of one topic writes again, as the mean over all topics.
	Rewritten uint64 `json:"mean_rewritten_bytes"`
}

func (s split) outcome(description string) Outcome {
	var sum float64 // topics times bytes can exceed 64 bits
	for _, store := range s.stores {
		// Each byte is rewritten for each other topic of its store.
		sum += float64(store.Topics-1) * float64(store.Bytes)
	}
	return Outcome{Split: description, Stores: len(s.stores), Rewritten: uint64(sum / float64(len(s.volumes)))}
}

// describeResult compares the adaptive split with none, in one sentence that begins with the subject.
func describeResult(subject string, own, unsplit Outcome) string {
	if own.Stores == 1 {
		return subject + " has only one data file (store) for these messages, so it saves nothing."
	}
	return fmt.Sprintf("%s into %d data files (stores) lets the erasure of one topic rewrite %s on average, "+
		"instead of %s with no split.",
		subject, own.Stores, human.DecimalSize(own.Rewritten), human.DecimalSize(unsplit.Rewritten))
}

// describeReading says what Chorale's readers waste. It returns "" if no blocks were measured.
func (c Comparison) describeReading() string {
	meanWaste := map[string]string{} // by Waste.Split
	for _, w := range c.Waste {
		if w.Reads == "blocks" {
			meanWaste[w.Split] = human.DecimalSize(w.Sum.Wasted / uint64(c.Readers))
		}
	}
	if len(meanWaste) == 0 {
		return ""
	}

	text := "A reader of one topic skips the blocks of a store that lack its topic. " +
		"It still decodes " + meanWaste["adaptive"] + " of other topics on average"
	if unsplit, ok := meanWaste["no split"]; ok {
		text += ", and " + unsplit + " without a split"
	}
	if c.Readers < c.Root.Topics {
		text += fmt.Sprintf(", in a sample of %d topics", c.Readers)
	}
	return text + "."
}
