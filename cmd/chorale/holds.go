package main

import (
	"fmt"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const holdsLong = `List and delete holds. Services and mirrors have copies of what they have read, so each of them
keeps a hold in the cluster that it reads. A deletion waits for the holds that it concerns, at most
for the hold-deadline (see chorale settings).

If a mirror will never run again, destroy its copies and delete its hold. That has the name of the
mirror, "@", and the start of its target's ID. For a service, use chorale groups delete, which also
deletes its snapshots.`

type holdsCmd struct{ adminCmd }

func newHoldsCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "holds", Short: "List the services and mirrors that deletions wait for", Long: holdsLong,
	}
	var h holdsCmd
	list := &cobra.Command{
		Use: "list", Short: "List the holds, and how many deletions wait for each", Args: cobra.NoArgs,
		Long: "List the holds. Each holder has dealt with all deletions up to the seq PASSED. DELETIONS counts\n" +
			"those that wait for it.",
	}
	remove := &cobra.Command{
		Use: "delete NAME", Short: "Stop waiting for a service or a mirror", Args: cobra.ExactArgs(1),
		Example: "  chorale holds delete shop/copy@f3fb943b2da3f228", ValidArgsFunction: cobra.NoFileCompletions,
	}
	cli.AddYes(remove)
	cmd.AddCommand(h.command(list, h.list), h.command(remove, h.delete))
	return cmd
}

func (h *holdsCmd) list(cmd *cobra.Command, c *client.Client, _ []string) error {
	list := new(api.HoldList)
	rows := "HOLD\tKIND\tPASSED\tDELETIONS\tFILTERS\tNOTE\n"
	for x, err := range api.Responses(cmd.Context(), groupsStub(c).ListHolds, &api.ListHoldsRequest{}) {
		if err != nil {
			return err
		}
		list.Holds = append(list.Holds, x)
		rows += fmt.Sprintf("%s\t%s\t%d\t%d\t%s\t%s\n",
			x.Name, enumText(x.Kind), x.PassedSeq, x.Deletions, strings.Join(x.Filters, " "), holdNote(x))
	}
	if h.json {
		return printObject(cmd, list)
	}
	if len(list.Holds) == 0 {
		rows = "No service or mirror has a hold in this cluster.\n"
	}
	t := cli.Table(cmd.OutOrStdout())
	fmt.Fprint(t, rows)
	return t.Flush()
}

func holdNote(h *api.Hold) string {
	switch {
	case h.Revoked:
		return "its token is revoked"
	case h.Problem != "":
		return h.Problem
	case h.Keeps:
		return "keeps its copies"
	case h.HeldDeletions > 0:
		return "needs the messages of " + cli.Plural(h.HeldDeletions, "deletion")
	}
	return "-"
}

func (h *holdsCmd) delete(cmd *cobra.Command, c *client.Client, args []string) error {
	name := args[0]
	if err := confirmRemoval(cmd, c, admin.Removal{Hold: name}, "Delete the hold "+name+"?"); err != nil {
		return err
	}
	done, err := groupsStub(c).DeleteHold(cmd.Context(), &api.DeleteHoldRequest{Name: name})
	if err := failIfMissed(done.GetWarning(), err); err != nil {
		return err
	}
	if h.json {
		return printObject(cmd, done)
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Deleted the hold %s.\n", name)
	return err
}
