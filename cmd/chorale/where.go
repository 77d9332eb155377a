package main

import (
	"errors"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

// This file has what the commands with a search share.

const whereHelp = `--where selects messages with a condition in CEL (Common Expression Language). The node evaluates
the condition, and sends only the matching messages:

  json.total > 100 && headers.type == "paid"    fields of a JSON payload, and headers
  json.items.exists(i, i.sku == "A7")           any element of a list
  payload.matches("(?i)timeout")                a regular expression; or contains, startsWith
  levels[1] == "42" || topic.endsWith("/paid")  the topic
  publisher == "token:7:shop"                   the caller, if the cluster records it

A message doesn't match if it lacks a field that the condition needs. If all messages lack that
field, you get a warning, because its name may be misspelled. If the condition can't judge a
message, because a value has the wrong type or the payload isn't JSON, the command fails there.
Use --where-errors skip to leave such messages out, or --where-errors match to include them.

There is no index for conditions: the node reads every message of the filters to test it. So
narrow the filters and the time range first.`

// whereFlags holds --where and --where-errors.
type whereFlags struct {
	condition string
	errors    cli.Choice
}

func (w *whereFlags) add(cmd *cobra.Command, usage string) {
	w.errors = cli.Choice{
		Value: api.WhereErrorsFail, Allowed: []string{api.WhereErrorsFail, api.WhereErrorsSkip, api.WhereErrorsMatch},
	}
	cmd.Flags().StringVar(&w.condition, "where", "", usage)
	cmd.Flags().Var(&w.errors, "where-errors", "if --where can't judge a message")
}

func (w *whereFlags) onError() client.WhereErrors { return client.WhereErrors(w.errors.Value) }

// blameWhere turns the refusal of a condition into a usage error.
func blameWhere(err error) error {
	if errors.Is(err, client.ErrWhere) {
		return cli.Usagef("--where: %w", err)
	}
	return err
}
