package bench

import (
	"fmt"

	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/bench/crowd"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

// This file has what "chorale bench crowd" does only for the shape services.

// shares has the values of --share. Each is a tenth of the one before, because it is one level deeper in the history.
var shares = []string{"100%", "10%", "1%", "0.1%"}

// subtreesFor returns into how many subtrees a share divides the history.
func subtreesFor(share string) int {
	subtrees := 1
	for i := 0; shares[i] != share; i++ {
		subtrees *= 10
	}
	return subtrees
}

// applyServicesShape combines the numbers of the shape with the flags that the user has set.
func (c *crowdCmd) applyServicesShape(cmd *cobra.Command) error {
	given := cmd.Flags().Changed
	if !given("clients") {
		c.clients = 40
	}
	if !given("messages") {
		c.history.Messages = 10_000_000 // several times what fits into the default tip
	}
	if !given("topics") {
		c.history.Topics = 100_000
	}

	s := &c.services
	s.Clients = c.clients
	s.Subtrees = subtreesFor(c.share.Value)
	s.History = &c.history
	s.History.Nested = true

	switch {
	case s.Speed < 1:
		return cli.Usagef("--speed must be at least 1")
	case s.For >= c.options.Timeout:
		return cli.Usagef("the services would time out while they work: raise --timeout, or lower --for")
	case c.history.Topics%s.Subtrees != 0:
		return cli.Usagef("this --share needs %d equal subtrees: --topics must be a multiple of that", s.Subtrees)
	}

	c.options.Services = s
	return nil
}

// runServices runs the drill, once the history is there.
func (c *crowdCmd) runServices(cmd *cobra.Command, conn *client.Client, o crowd.Options) error {
	if err := c.findStarts(cmd, conn); err != nil {
		return err
	}

	fmt.Fprintf(cmd.ErrOrStderr(), "Measuring the usual latencies, and then running %s for %s.\n",
		cli.Plural(c.clients, "service"), cli.DurationString(c.services.For))
	report, err := crowd.Run(cmd.Context(), conn, o)
	if err := finish(cmd, &cli.Progress{}, report, err); err != nil {
		return err
	}
	return report.Err()
}

// findStarts looks up where the services start. It warns if some wouldn't read any files.
func (c *crowdCmd) findStarts(cmd *cobra.Command, conn *client.Client) (err error) {
	c.services.Seqs, err = c.history.FirstTopicSeqs(cmd.Context(), conn)
	if err != nil {
		return fmt.Errorf("find the starting points: %w. Use --fresh for a new history", err)
	}

	status, err := admin.New(conn).Status(cmd.Context(), "")
	oldestInMemory := status.GetTip().GetFirstSeq() // 0 if the node doesn't tell
	if oldestInMemory != 0 && oldestInMemory <= c.services.LastStart() {
		fmt.Fprintln(cmd.ErrOrStderr(), "WARNING: the history is so short that services start in the node's memory "+
			"(the tip), and read no files.\nRaise --messages for a realistic result.")
	}
	return err
}
