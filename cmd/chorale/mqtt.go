package main

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const mqttLong = `A node serves MQTT 3.1, 3.1.1 and 5 if you start it with --mqtt-addr. That one port takes TCP,
TLS and WebSocket. A client sends a token as its password, or shows a client certificate.

MQTT messages are ordinary messages, so all other commands see them. A client can also read the
history: the filter $from/first/a/# starts at the oldest message, and $from/-2h/a/# two hours ago.`

const mqttExample = `  mosquitto_pub -p 7074 -q 1 -t plant/oven -m 180     # with chorale dev
  mosquitto_sub -p 7074 -v -t '$from/first/plant/#'
  chorale mqtt list --search plant/`

const mqttClientsLong = `List the open MQTT connections of all nodes and the sessions without one, sorted by client ID.
You see those of your token and its descendants. An operator sees all.

RECEIVED and SENT count the messages from and to the client on this connection. --json also
shows when the client connected, whether its session is persistent, and how many messages it
hasn't acknowledged yet.`

const mqttEndLong = `End MQTT sessions, with or without a connection. Their subscriptions are deleted, so their
clients don't get the messages that were waiting. Connections are closed, and wills are published.
A client can connect again at once. To keep it out, revoke its token.

A session must match all that you give of CLIENT-ID, --search and --away. An administrator can end
the sessions of its token and its descendants, and an administrator of ** can end all.
The cluster itself ends a session after the session-expiry; see chorale settings.`

const mqttEndExample = `  chorale mqtt end oven
  chorale mqtt end --search app- --away 1d --dry-run`

type mqttCmd struct {
	adminCmd
	search string
	away   time.Duration
	limit  uint32
	dryRun bool
}

func newMQTTCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "mqtt", Short: "List MQTT clients, and end their sessions", Long: mqttLong, Example: mqttExample,
	}
	var m mqttCmd

	clients := &cobra.Command{
		Use: "list", Short: "List the MQTT connections and sessions", Long: mqttClientsLong, Args: cobra.NoArgs,
	}
	f := clients.Flags()
	f.StringVar(&m.search, "search", "", "look for this `text` in IDs, callers, addresses and filters")
	f.Uint32VarP(&m.limit, "limit", "n", 100, "list at most this `number` of clients, up to 1000")
	const awayUsage = "only sessions that have had no connection for this long"
	f.Var(cli.PositiveDuration(&m.away), "away", awayUsage)

	end := &cobra.Command{
		Use: "end [CLIENT-ID]", Aliases: deleteVerbs(),
		Short: "End MQTT sessions", Long: mqttEndLong, Example: mqttEndExample,
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: cobra.NoFileCompletions,
	}
	f = end.Flags()
	f.StringVar(&m.search, "search", "", "only sessions with this `text` in their ID or caller")
	f.Var(cli.PositiveDuration(&m.away), "away", awayUsage)
	f.BoolVar(&m.dryRun, "dry-run", false, "show what would be ended, and change nothing")
	cli.AddYes(end)

	cmd.AddCommand(m.command(clients, m.clients), m.command(end, m.end))
	return cmd
}

func (m *mqttCmd) clients(cmd *cobra.Command, c *client.Client, _ []string) error {
	q := &api.ListMQTTClientsRequest{Search: m.search, Away: api.Duration(m.away), Limit: m.limit}
	list, err := admin.New(c).MQTTClients(cmd.Context(), q)
	if err != nil {
		return err
	}
	if m.json {
		return printObject(cmd, list)
	}

	w := cli.Table(cmd.OutOrStdout())
	switch {
	case !list.Enabled && list.Total == 0:
		fmt.Fprintln(w, "No node serves MQTT. Start the nodes with --mqtt-addr.")
	case list.Total == 0:
		fmt.Fprintln(w, "There are no such MQTT clients.")
	default:
		fmt.Fprintln(w, "CLIENT ID\tNODE\tCALLER\tADDRESS\tPROTOCOL\tRECEIVED\tSENT\tFILTERS")
	}
	for _, c := range list.Clients {
		filters := strings.Join(c.Filters, " ")
		if more := int(c.FilterCount) - len(c.Filters); more > 0 {
			filters += fmt.Sprintf(" and %d more", more)
		}
		if !c.Connected {
			away := roughly(c.Away.AsDuration())
			fmt.Fprintf(w, "%s\t-\t%s\taway for %s\t-\t-\t-\t%s\n", c.ClientId, c.Caller, away, cmp.Or(filters, "-"))
			continue
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s %s\t%s\t%s\t%s\n", c.ClientId, c.NodeId, c.Caller, c.Address,
			c.Version, c.Transport, cli.Count(c.Received), cli.Count(c.Sent), cmp.Or(filters, "-"))
	}
	if err := w.Flush(); err != nil {
		return err
	}

	if shown := uint64(len(list.Clients)); shown < list.Total {
		fmt.Fprintf(cmd.ErrOrStderr(), "These are %d of %s. Use --search or --limit to see others.\n",
			shown, cli.Plural(list.Total, "client"))
	}
	if len(list.SilentNodes) > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "The clients of nodes that didn't answer are missing: %s.\n",
			strings.Join(list.SilentNodes, ", "))
	}
	return nil
}

func (m *mqttCmd) end(cmd *cobra.Command, c *client.Client, args []string) error {
	o := admin.EndMQTTSessionsOptions{ClientID: strings.Join(args, ""), Search: m.search, Away: m.away}
	if o == (admin.EndMQTTSessionsOptions{}) {
		return cli.Usagef("missing sessions: give a client ID, --search or --away")
	}

	// Always begin with a dry run, so that the question can name the sessions.
	o.DryRun = true
	ended, err := admin.New(c).EndMQTTSessions(cmd.Context(), o)
	if err == nil && ended.Sessions > 0 && !m.dryRun {
		if err := cli.Confirm(cmd, "End "+describeSessions(ended)+"?"); err != nil {
			return err
		}
		o.DryRun = false
		ended, err = admin.New(c).EndMQTTSessions(cmd.Context(), o)
	}
	// The node warns if no session matches. For a named client, that is an error, while a search may find nothing.
	if o.ClientID != "" {
		err = failIfMissed(ended.GetWarning(), err)
	}

	switch {
	case err != nil:
	case m.json:
		err = printObject(cmd, ended)
	case ended.Sessions == 0:
		warnIfMissed(cmd, ended.GetWarning())
	case m.dryRun:
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "This would end %s.\n", describeSessions(ended))
	default:
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "Ended %s.\n", describeSessions(ended))
	}
	return err
}

func describeSessions(s *api.EndMQTTSessionsResponse) string {
	var ids []string
	for _, id := range s.ClientIds {
		ids = append(ids, fmt.Sprintf("%.40q", id))
	}
	if uint64(len(ids)) < s.Sessions {
		ids = append(ids, "...")
	}
	return fmt.Sprintf("%s (%s connected): %s",
		cli.Plural(s.Sessions, "session"), cli.Count(s.Connected), strings.Join(ids, ", "))
}
