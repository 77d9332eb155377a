package main

import (
	"fmt"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const usageLong = `Show what your team uses. A token that operates the cluster sees all teams.

STATE is the sum of the next four columns. At its LIMIT, the team gets no new topics, retained
messages, sessions, groups or tokens. Raise it with chorale quotas set TEAM --state-bytes SIZE.
To free room, use chorale delete, mqtt end or groups delete. Deleted topics count for up to 30 s
more, or as long as a service still needs them.

PRODUCERS may use a quarter more, and then the longest idle one makes room. The limit also applies
to the team's records in the AUDIT log, where its administrative calls slow down.

The second table describes a NODE: the MEMORY of the team's connections, the time that its reads,
searches and other calls have worked lately (100% CPU is one processor), and its WAITING calls.`

// usageColumns are the replicated sizes in the output of chorale quotas usage.
var usageColumns = []struct {
	title string
	value func(*api.TeamUsage) uint64
}{
	{"LIMIT", func(u *api.TeamUsage) uint64 { return u.StateLimitBytes }},
	{"STATE", func(u *api.TeamUsage) uint64 { return u.StateBytes }},
	{"TOPICS", func(u *api.TeamUsage) uint64 { return u.TopicBytes }},
	{"RETAINED", func(u *api.TeamUsage) uint64 { return u.RetainedBytes }},
	{"SESSIONS+GROUPS", func(u *api.TeamUsage) uint64 { return u.RegisterBytes }},
	{"TOKENS", func(u *api.TeamUsage) uint64 { return u.TokenBytes }},
	{"PRODUCERS", func(u *api.TeamUsage) uint64 { return u.ProducerBytes }},
	{"AUDIT", func(u *api.TeamUsage) uint64 { return u.AuditBytes }},
}

func (q *quotaCmd) usage(cmd *cobra.Command, c *client.Client, _ []string) error {
	usage, err := api.NewAdminClient(c.Conn()).ListUsage(cmd.Context(), &api.ListUsageRequest{})
	if err != nil {
		return err
	}
	if q.json {
		return printObject(cmd, usage)
	}
	w := cli.Table(cmd.OutOrStdout())
	fmt.Fprint(w, "TEAM")
	for _, column := range usageColumns {
		fmt.Fprint(w, "\t", column.title)
	}
	for _, u := range usage.Teams {
		fmt.Fprint(w, "\n", u.Team)
		for _, column := range usageColumns {
			text := "-"
			if n := column.value(u); n > 0 {
				text = cli.Bytes(n)
			}
			fmt.Fprint(w, "\t", text)
		}
	}
	fmt.Fprintln(w)
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(cmd.OutOrStdout())
	w = cli.Table(cmd.OutOrStdout())
	fmt.Fprintln(w, "TEAM\tNODE\tMEMORY\tCPU\tWAITING")
	for _, u := range usage.Teams {
		fmt.Fprintf(w, "%s\t%s\t%s\t%d%%\t%d\n", u.Team, u.NodeId, cli.Bytes(u.MemoryBytes), u.ProcessorPercent, u.Waiting)
	}
	return w.Flush()
}
