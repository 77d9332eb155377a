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

// groupsStub returns the gRPC client for groups. Commands use it to get the messages of the protocol for --json,
// because package client returns its own types instead.
func groupsStub(c *client.Client) api.GroupsClient { return api.NewGroupsClient(c.Conn()) }

// printObject prints a message for --json, exactly as the HTTP API answers it.
func printObject(cmd *cobra.Command, m proto.Message) error {
	return cli.JSON(cmd.OutOrStdout(), api.Object(m))
}

// enumText returns the name of a value as it appears in JSON.
func enumText(value fmt.Stringer) string { return strings.ToLower(value.String()) }
