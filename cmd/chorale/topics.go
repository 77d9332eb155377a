package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/human"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

const topicsLong = `Show topics as a tree, with the messages and bytes that were published to each subtree. Without a
filter, show all topics. A plain name such as a/b shows that topic and all topics below it.

The totals include messages that retention has deleted since. To see what is still stored, run
"chorale explain FILTER". A topic disappears from the list when all its messages have expired.

--json prints one object per topic: name, published_messages, published_bytes, last_seq and
trim_seq. Retention has deleted the topic's messages before the sequence number trim_seq, which
is like the log start offset in Kafka.`

type topicsCmd struct {
	cli.Connection
	depth int
	sort  cli.Choice
	json  bool
}

func newTopicsCmd() *cobra.Command {
	t := topicsCmd{sort: cli.Choice{Value: "name", Allowed: []string{"name", "messages", "bytes"}}}
	cmd := &cobra.Command{
		Use:     "topics [FILTER...]",
		Aliases: []string{"topic", "ls"},
		Short:   "Show the tree of topics, and how much was published to them",
		Long:    topicsLong,
		Example: "  chorale topics --depth 1 --sort bytes\n  chorale topics moby/docs --depth 0",
		Args:    checkTopicsArgs,
		RunE:    t.Connected(t.run),
	}
	cmd.SuggestFor = []string{"du", "list"}

	t.AddFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&t.depth, "depth", 0, "`levels` to show; 0 means all (default: 2, or 1 below a name)")
	f.Var(&t.sort, "sort", "order within a level")
	f.BoolVar(&t.json, "json", false, "print a JSON object per topic")
	cmd.MarkFlagsMutuallyExclusive("json", "depth")
	cmd.MarkFlagsMutuallyExclusive("json", "sort")
	cmd.ValidArgsFunction = cli.CompleteTopics(&t.Connection)
	return cmd
}

// onlyLists is the advice for someone who has tried another subcommand of chorale topics.
const onlyLists = "chorale topics alone lists them. To create a topic, publish to it. " +
	"To delete one, use chorale delete. To list a subtree, write %s"

func checkTopicsArgs(cmd *cobra.Command, args []string) error {
	for _, word := range args {
		if err := cli.RefuseVerb(cmd, word, fmt.Sprintf(onlyLists, human.Quote(word+"/"))); err != nil {
			return err
		}
	}
	return cli.Filters(0)(cmd, subtrees(args))
}

// subtrees replaces each name with the filter for its subtree, because people list a name as they list a directory.
func subtrees(args []string) []string {
	filters := slices.Clone(args)
	for i, name := range args {
		if !strings.Contains(name, "*") {
			filters[i] = strings.TrimSuffix(name, "/") + "/**"
		}
	}
	return filters
}

// defaultDepth returns the depth that shows what is directly below the fixed levels of each filter.
func defaultDepth(filters []string) int {
	depth := 2
	for _, f := range filters {
		fixed, _, _ := strings.Cut(f, "*")
		depth = max(depth, strings.Count(fixed, "/")+1)
	}
	return depth
}

// checkWords refuses a plain word, unless its subtree has topics. The user may have meant it as a subcommand, and would
// take the listing for a confirmation.
func checkWords(cmd *cobra.Command, c *client.Client, args []string) error {
	for _, word := range args {
		if !strings.ContainsAny(word, "/*") && !exists(cmd.Context(), c, word+"/**") {
			return cli.Usagef("%q is neither a topic nor a command. "+onlyLists, word, human.Quote(word+"/"))
		}
	}
	return nil
}

func (t *topicsCmd) run(cmd *cobra.Command, c *client.Client, args []string) error {
	if err := checkWords(cmd, c, args); err != nil {
		return err
	}

	filters := subtrees(args)
	if !cmd.Flags().Changed("depth") {
		t.depth = defaultDepth(filters)
	}

	err := t.list(cmd, c, filters, args)
	if errors.Is(err, client.ErrDenied) && !slices.Equal(filters, args) && topic.CheckFilters(args...) == nil {
		return t.list(cmd, c, args, args) // a token may have the right to a topic, but not to its subtree
	}
	return err
}

// list prints the topics that match the filters. Its hints name the arguments.
func (t *topicsCmd) list(cmd *cobra.Command, c *client.Client, filters, args []string) error {
	out := bufio.NewWriter(cmd.OutOrStdout())
	root := &subtree{level: "**"}
	q := &api.ListTopicsRequest{Filters: filters}
	for page, err := range api.Responses(cmd.Context(), api.NewStreamClient(c.Conn()).ListTopics, q) {
		if err != nil {
			return err
		}
		for _, s := range page.Topics {
			root.add(s.Name, s.PublishedMessages, s.PublishedBytes)
			if !t.json {
				continue
			}
			if err := printJSONLine(out, api.Object(s)); err != nil {
				return err
			}
		}
	}

	switch {
	case root.topics == 0 && len(filters) > 0:
		hintFilters(cmd.Context(), c, cmd.ErrOrStderr(), args)
	case root.topics == 0 && !t.json:
		fmt.Fprintln(cmd.ErrOrStderr(), "chorale: there are no topics yet, or none that your token may read")
		fallthrough
	case !t.json:
		fmt.Fprintf(out, "%18s  %15s  %9s  %s\n", "messages published", "bytes published", "topics", "topic")
		root.print(out, "", "", cmp.Or(t.depth, -1), t.sort.Value)
	}
	return out.Flush()
}

// subtree is a node in the tree of topics. Its counts include all topics below it.
type subtree struct {
	level                   string
	messages, bytes, topics uint64
	below                   map[string]*subtree
}

// add adds a topic's counts to every subtree that contains the topic.
func (s *subtree) add(name string, messages, bytes uint64) {
	for level := range strings.SplitSeq(name, "/") {
		s.count(messages, bytes)
		if s.below[level] == nil {
			if s.below == nil {
				s.below = map[string]*subtree{}
			}
			s.below[level] = &subtree{level: level}
		}
		s = s.below[level]
	}
	s.count(messages, bytes)
}

func (s *subtree) count(messages, bytes uint64) {
	s.messages += messages
	s.bytes += bytes
	s.topics += 1
}

// print writes the subtree down to the given depth; -1 means no limit. It prefixes the subtree's own line with
// ownPrefix, and the lines below it with childPrefix.
func (s *subtree) print(out io.Writer, ownPrefix, childPrefix string, depth int, sort string) {
	fmt.Fprintf(out, "%18s  %15s  %9s  %s%s\n",
		cli.Count(s.messages), cli.Bytes(s.bytes), cli.Count(s.topics), ownPrefix, s.level)
	if depth == 0 {
		return
	}

	list := slices.SortedFunc(maps.Values(s.below), func(x, y *subtree) int {
		order := 0
		switch sort {
		case "messages":
			order = cmp.Compare(y.messages, x.messages)
		case "bytes":
			order = cmp.Compare(y.bytes, x.bytes)
		}
		return cmp.Or(order, cmp.Compare(x.level, y.level))
	})

	for i, sub := range list {
		if i < len(list)-1 {
			sub.print(out, childPrefix+"├── ", childPrefix+"│   ", depth-1, sort)
		} else {
			sub.print(out, childPrefix+"└── ", childPrefix+"    ", depth-1, sort)
		}
	}
}
