package main

import (
	"fmt"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

// groupsStub is for the commands that print the messages of the protocol, which package client hides.

func groupsStub(c *client.Client) api.GroupsClient { return api.NewGroupsClient(c.Conn()) }

// printObject prints a message for --json, exactly as the HTTP API answers it.
func printObject(cmd *cobra.Command, m proto.Message) error {
	return cli.JSON(cmd.OutOrStdout(), api.Object(m))
}

// enumText returns the name of a value as it appears in JSON.
func enumText(value fmt.Stringer) string { return strings.ToLower(value.String()) }
