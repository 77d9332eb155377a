package main

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"chorale/client"
	"chorale/client/mirror"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const createMirrorLong = `Create a mirror, which copies the messages that match the filters from one cluster into another.
Start it with "chorale mirrors run".

NAME is a topic in the target cluster, in which the mirror stores its checkpoint: its settings,
and the position (offset) up to which it has copied. Choose a topic that your applications don't
read. The token for the target must be allowed to publish and subscribe to that topic. To remove
the mirror, delete the topic.

Create a mirror once, and not in a script that runs at every start. If the topic had been
deleted, that script would create the mirror anew, and copy all messages a second time.

--from says where a new mirror starts: at the oldest message (first), with the last message of
each topic (latest), at the next new message (tip), at a sequence number (SEQ), at a TIME, or at
an age such as -2h.

` + mirrorEndsHelp

const mirrorEndsHelp = `--source and --target each take the name of a context, or a list of addresses. Give the
addresses of all nodes, because the mirror fails over only to those. The mirror ignores the
current context and CHORALE_TOKEN.`

const createMirrorExample = `  chorale mirrors create mirrors/shop 'shop/**' --source prod --target staging
  chorale mirrors create mirrors/17 '**' --prefix sites/17 --source 127.0.0.1:7070 --target centre`

// mirrorStallAfter is how long a node of the target may be silent before a mirror tries another. On the slow link of an
// edge site, a ping waits behind the part of a large commit that is already in the socket's buffer.
const mirrorStallAfter = time.Minute

// mirrorEnds has the flags for the two clusters of a mirror.
type mirrorEnds struct{ source, target cli.Endpoint }

func (e *mirrorEnds) addFlags(cmd *cobra.Command) {
	e.source.AddFlags(cmd, "source", "copy from this cluster")
	e.target.AddFlags(cmd, "target", "copy into this cluster")
}

func (e *mirrorEnds) dial() (source, target *client.Client, err error) {
	if source, err = e.source.Dial(0); err != nil {
		return nil, nil, err
	}
	if target, err = e.target.Dial(mirrorStallAfter); err != nil {
		source.Close()
		return nil, nil, err
	}
	return source, target, nil
}

type createMirrorCmd struct {
	ends   mirrorEnds
	config mirror.Config
	from   cli.From
	json   bool
}

func newCreateMirrorCmd() *cobra.Command {
	var m createMirrorCmd
	cmd := &cobra.Command{
		Use: "create NAME FILTER...", Short: "Create a mirror, and choose what it copies",
		Long: createMirrorLong, Example: createMirrorExample, Args: checkMirrorArgs, RunE: m.run,
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	m.ends.addFlags(cmd)

	f := cmd.Flags()
	f.StringVar(&m.config.Prefix, "prefix", "", "prepend these `levels` to each topic name in the target")
	f.Var(&m.from, "from", "start at first, latest, tip, SEQ, TIME or -AGE")
	f.BoolVar(&m.config.LocalOnly, "local-only", false, "skip messages that other mirrors have copied into the source")
	f.BoolVar(&m.json, "json", false, "print the result as JSON")
	cli.CompleteFlag(cmd, "from", "first", "latest", "tip")
	return cmd
}

func checkMirrorArgs(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return cobra.MinimumNArgs(2)(cmd, args)
	}
	// A wildcard in the first argument suggests that the user has left out the name.
	if len(args) == 1 || strings.Contains(args[0], "*") {
		return cli.Usagef("want a name and then filters, such as: chorale mirrors create mirrors/shop 'shop/**'")
	}
	return cli.Filters(1)(cmd, args[1:])
}

func (m *createMirrorCmd) run(cmd *cobra.Command, args []string) error {
	name := args[0]
	m.config.Filters = args[1:]
	m.config.From = m.from.Start

	source, target, err := m.ends.dial()
	if err != nil {
		return err
	}
	defer source.Close()
	defer target.Close()

	err = mirror.Create(cmd.Context(), source, target, name, m.config)
	if errors.Is(err, client.ErrInvalid) {
		return &cli.UsageError{Err: err}
	}
	if err != nil {
		return adviseOnMirrorTLS(err)
	}

	hintFilters(cmd.Context(), source, cmd.ErrOrStderr(), m.config.Filters)
	if m.json {
		return cli.JSON(cmd.OutOrStdout(), map[string]any{"name": name})
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Created the mirror %s. Start it with chorale mirrors run.\n", name)
	return err
}

func adviseOnMirrorTLS(err error) error {
	if errors.Is(err, client.ErrTLS) {
		return fmt.Errorf("%w\nUse --source-tls-ca and --target-tls-ca for the CAs, or save them in contexts", err)
	}
	return err
}
