package main

import (
	"fmt"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/internal/human"

	"github.com/spf13/cobra"
)

const settingsLong = `Show and change the settings that all nodes of the cluster share. A change takes
effect on all nodes at once and survives restarts.

  erase-interval    how often the cluster starts the erasures that were requested with
                    "chorale delete --erase"; 7d in a new cluster
  erase-wait        how long an erasure waits for consumer groups to remove their own copies;
                    1d in a new cluster
  payload-limit     the largest payload of a message, up to 16MiB
  record-publisher  if "on", each new message names who published it; off in a new cluster
  segment-size      the uncompressed size of each new data file (a segment), 64KiB to 4GiB
  topic-limit       the maximum number of topics; at first, what fits into memory

At the topic limit, messages to new topics are refused. Existing topics aren't affected.
The limit protects the nodes' memory, so topics that need more memory count as more than one. That
happens if names average more than 64 bytes, or if few topics share their first two levels.
A topic counts toward the limit until about a minute after all its messages have expired.
The flags --payload-limit and --segment-size of chorale serve only apply to a new cluster.
Only an administrator of ** can turn record-publisher off.`

type settingsCmd struct{ adminCmd }

func newSettingsCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "settings", Short: "Show and change the settings of the cluster", Long: settingsLong,
	}
	var s settingsCmd
	list := &cobra.Command{Use: "list", Short: "Show the settings", Args: cobra.NoArgs}
	set := &cobra.Command{
		Use: "set NAME VALUE", Short: "Change a setting on all nodes", Example: "  chorale settings set payload-limit 4MiB",
		Args: checkSetting,
		ValidArgsFunction: cli.FirstArg(cobra.FixedCompletions([]string{
			"erase-interval", "erase-wait", "payload-limit", "record-publisher", "segment-size", "topic-limit",
		}, cobra.ShellCompDirectiveNoFileComp)),
	}
	cmd.AddCommand(s.command(list, s.list), s.command(set, s.set))
	return cmd
}

func checkSetting(cmd *cobra.Command, args []string) error {
	if err := cobra.ExactArgs(2)(cmd, args); err != nil {
		return err
	}
	_, err := settingChange(args)
	return err
}

// settingChange parses NAME VALUE. The result has only that field set. A zero field leaves its setting as it is, so no
// value can be 0.
func settingChange(args []string) (admin.Settings, error) {
	if args[0] == "topic-limit" {
		n, err := human.ParseCount(args[1])
		if err != nil || n == 0 {
			return admin.Settings{}, cli.Usagef("topic-limit = %q: want a number above 0", args[1])
		}
		return admin.Settings{TopicLimit: n}, nil
	}

	var change admin.Settings
	durations := map[string]*time.Duration{
		"erase-interval": &change.EraseInterval, "erase-wait": &change.EraseWait,
	}
	if field := durations[args[0]]; field != nil {
		if err := cli.PositiveDuration(field).Set(args[1]); err != nil {
			return admin.Settings{}, cli.Usagef("%s = %q: %w", args[0], args[1], err)
		}
		return change, nil
	}

	if args[0] == "record-publisher" {
		if args[1] != "on" && args[1] != "off" {
			return admin.Settings{}, cli.Usagef("record-publisher = %q: want on or off", args[1])
		}
		return admin.Settings{RecordPublisher: admin.Switch(args[1])}, nil
	}

	sizes := map[string]*uint64{"payload-limit": &change.PayloadLimit, "segment-size": &change.SegmentSize}
	if field := sizes[args[0]]; field != nil {
		var size cli.Size
		if err := size.Set(args[1]); err != nil {
			return admin.Settings{}, cli.Usagef("%s = %q: %w", args[0], args[1], err)
		}
		if size == 0 {
			return admin.Settings{}, cli.Usagef("%s can't be 0", args[0])
		}
		*field = uint64(size)
		return change, nil
	}

	return admin.Settings{}, cli.Usagef("unknown setting %q: want erase-interval, erase-wait, "+
		"payload-limit, record-publisher, segment-size or topic-limit", args[0])
}

func (s *settingsCmd) set(cmd *cobra.Command, c *client.Client, args []string) error {
	change, err := settingChange(args)
	if err != nil {
		return err
	}
	current, err := admin.New(c).ChangeSettings(cmd.Context(), change)
	if err != nil {
		return err
	}
	return s.print(cmd, current)
}

func (s *settingsCmd) list(cmd *cobra.Command, c *client.Client, _ []string) error {
	current, err := admin.New(c).Settings(cmd.Context())
	if err != nil {
		return err
	}
	return s.print(cmd, current)
}

func (s *settingsCmd) print(cmd *cobra.Command, current *api.ClusterSettings) error {
	if s.json {
		return printObject(cmd, current)
	}

	record := "off"
	if current.RecordPublisher {
		record = "on"
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(),
		"erase-interval   %s\nerase-wait       %s\n"+
			"payload-limit    %s\nrecord-publisher %s\nsegment-size     %s\ntopic-limit      %s\n",
		cli.DurationString(current.EraseInterval.AsDuration()), cli.DurationString(current.EraseWait.AsDuration()),
		cli.Bytes(current.PayloadLimit), record, cli.Bytes(current.SegmentSize), cli.Count(current.TopicLimit))
	return err
}
