package main

import (
	"errors"
	"fmt"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

// This file prints two kinds of warnings that nodes send. An impact says whom a destructive request would affect, such
// as a group that hasn't handled the messages. The other kind says that a request has probably missed its target.

// warnings returns a line for each impact.
func warnings(impacts []*api.Impact) (text string) {
	for _, impact := range impacts {
		text += "WARNING: " + impact.Text + ".\n"
	}
	return text
}

// warnIfMissed prints the node's warning that a request has probably missed its target, if there is one.
func warnIfMissed(cmd *cobra.Command, warning string) {
	if warning != "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "WARNING: %s.\n", warning)
	}
}

// failIfMissed makes an error of such a warning. Use it if the request names one thing that must exist.
func failIfMissed(warning string, err error) error {
	if err == nil && warning != "" {
		return errors.New(warning)
	}
	return err
}

// confirmRemoval says whom a removal would affect, and asks for confirmation.
func confirmRemoval(cmd *cobra.Command, c *client.Client, of admin.Removal, question string) error {
	impacts, err := admin.New(c).PreviewRemoval(cmd.Context(), of)
	if err != nil {
		return err
	}
	fmt.Fprint(cmd.ErrOrStderr(), warnings(impacts))
	return cli.Confirm(cmd, question)
}
