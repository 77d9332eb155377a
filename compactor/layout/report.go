package layout

import (
	"fmt"
	"io"
	"text/tabwriter"

	"chorale/internal/human"
)

// WriteTable writes the text that `chorale split` prints: the result, a row for each split, and then the stores of
// the adaptive split.
func (c Comparison) WriteTable(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, c.Result)

	fmt.Fprintln(t, "\nsplit\tstores\terasing one topic rewrites")
	for _, o := range c.Outcomes {
		fmt.Fprintf(t, "%s\t%d\t%s\n", o.Split, o.Stores, human.DecimalSize(o.Rewritten))
	}
	if c.Reading != "" {
		fmt.Fprintf(t, "\n%s\n", c.Reading)
	}

	topics := "topics"
	if c.Root.Topics == 1 {
		topics = "topic"
	}
	fmt.Fprintf(t, "\n%s: %d %s, %s. All sizes are before compression.\n",
		c.Stream, c.Root.Topics, topics, human.DecimalSize(c.Root.Bytes))
	for _, note := range c.Notes {
		fmt.Fprintln(t, note)
	}

	fmt.Fprintln(t, "\nStores of the adaptive split\nsize\ttopics\tfirst topic")
	for _, s := range c.Stores {
		fmt.Fprintf(t, "%s\t%d\t%s\n", human.DecimalSize(s.Bytes), s.Topics, s.FirstTopic)
	}

	fmt.Fprintln(t, "\nUse --html to see the tree, or --json to see which topics are worst.")
	return t.Flush()
}
