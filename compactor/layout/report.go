package layout

import (
	"fmt"
	"io"
	"math"
	"strconv"
	"text/tabwriter"

	"chorale/internal/human"
)

const introduction = `
Waste is the bytes of other topics that a reader of one topic passes over.
The sum is for one reader per topic. A ratio is bytes read per byte wanted.
More stores waste less with any split, so the first two rows allow the same number.
The other rows are for Chorale's split, as listed below, or for no split.
`

const aboutBlocks = `
Aria reads whole stores. Chorale reads only the blocks that have the topic,
so its sorted files do most of the filtering, not the split. Without a split,
its readers waste about the same. Chorale splits mainly so that it can delete,
rewrite and repair small files.
`

// WriteTable writes the text that `chorale split` prints: a row for each way to split and read the stores, and then the
// stores of the adaptive split. A row has the sum of the waste over the measured topics, its highest value, the worst
// ratio of bytes read to bytes wanted, and the waste of one example topic.
func (c Comparison) WriteTable(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "%s: %d topics, %s before compression\n", c.Stream, c.Root.Topics, human.DecimalSize(c.Root.Bytes))
	fmt.Fprint(t, introduction)
	if c.Readers < c.Root.Topics {
		fmt.Fprintf(t, "The figures are for a sample of %d topics. Others can waste more.\n", c.Readers)
	}

	fmt.Fprintln(t, "\nreads\tsplit\tstores\tsum\tmost waste\tworst ratio\tone topic")
	for _, x := range c.Waste {
		fmt.Fprintf(t, "%s\t%s\t%d\t%s\t%s\t%s\t%s\n", x.Reads, x.Split, x.Stores, human.DecimalSize(x.Sum.Wasted),
			human.DecimalSize(x.MostWaste.Wasted), formatNumber(x.WorstRatio.ratio()), human.DecimalSize(x.Example.Wasted))
	}

	example := c.Waste[0].Example
	fmt.Fprintf(t, "\nThe one topic is %s, with %s.\n", example.Topic, human.DecimalSize(example.Wanted))
	fmt.Fprint(t, aboutBlocks, "\n")
	for _, note := range c.Notes {
		fmt.Fprintln(t, note)
	}

	fmt.Fprintln(t, "\nStores of Chorale's split\nsize\ttopics\tfirst topic")
	for _, s := range c.Stores {
		fmt.Fprintf(t, "%s\t%d\t%s\n", human.DecimalSize(s.Bytes), s.Topics, s.FirstTopic)
	}

	fmt.Fprintln(t, "\nUse --html or --json to see the tree, and which topics are worst.")
	return t.Flush()
}

// formatNumber rounds to three digits, or to a whole number if that has more.
func formatNumber(v float64) string {
	scale := 100.0
	switch {
	case v >= 100:
		scale = 1
	case v >= 10:
		scale = 10
	}
	return strconv.FormatFloat(math.Round(v*scale)/scale, 'f', -1, 64)
}
