package main

import (
	"bufio"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

const getLong = `Print the last message of a topic. The command sees every message that was acknowledged
before it started. It exits with 1 if the topic has no messages, or if all of them have expired.

With --stale, a node that can't reach the leader answers with what it has. The topic may then have
a newer message, and the command says so on stderr.

The output formats are those of chorale subscribe. For many topics at once, use
chorale subscribe FILTER --from latest --until-tip.`

func newGetCmd() *cobra.Command {
	var a adminCmd
	output := cli.Choice{Value: formatText, Allowed: []string{formatText, formatJSON, formatRaw}}
	cmd := a.command(&cobra.Command{
		Use:     "get TOPIC",
		Short:   "Print the last message of a topic",
		Long:    getLong,
		Example: "  chorale get app/config --output raw",
		Args:    cobra.ExactArgs(1),
	}, func(cmd *cobra.Command, c *client.Client, args []string) error {
		if err := topic.Validate(args[0]); err != nil {
			return cli.Usagef("%w. For a filter, use chorale subscribe --from latest --until-tip", err)
		}
		d, err := getMessage(cmd, c, args[0], a.Stale)
		if err != nil {
			return err
		}
		if a.json {
			output.Value = formatJSON
		}
		out := bufio.NewWriter(cmd.OutOrStdout())
		if err := messagePrinter(output.Value)(out, d); err != nil {
			return err
		}
		return out.Flush()
	})
	cmd.Flags().VarP(&output, "output", "o", "output format")
	a.AddStaleFlag(cmd)
	cmd.MarkFlagsMutuallyExclusive("json", "output")
	cmd.ValidArgsFunction = cli.CompleteTopics(&a.Connection)
	return cmd
}

func getMessage(cmd *cobra.Command, c *client.Client, name string, allowStale bool) (client.Delivery, error) {
	if !allowStale {
		return c.Get(cmd.Context(), name)
	}
	d, stale, err := c.GetStale(cmd.Context(), name)
	printStale(cmd.ErrOrStderr(), false, stale)
	return d, err
}
