package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"
)

// This file has "chorale status --tenants", which shows who loads the nodes.

func askTenants(ctx context.Context, c *client.Client) (*api.ListTenantsResponse, error) {
	return api.NewAdminClient(c.Conn()).ListTenants(ctx, &api.ListTenantsRequest{})
}

// printTenants prints the busiest tenants of all nodes as a table.
func printTenants(ctx context.Context, out io.Writer, c *client.Client) error {
	list, err := askTenants(ctx, c)
	if err != nil {
		return err
	}

	bytes := func(rate float64) string { return cli.Bytes(uint64(math.Ceil(rate))) }
	w := cli.Table(out)
	fmt.Fprintln(w, "TENANT\tNODE\tCALLS/S\tPUBLISHED/S\tDELIVERED/S\tEXAMINED/S\tBUSIEST CLIENT")
	for _, t := range list.Tenants {
		calls := cli.Count(uint64(math.Round(t.CallRate)))
		if t.CallRate > 0 && t.CallRate < 1 {
			calls = "<1"
		}
		busiest := "-"
		if t.BusiestClient != "" {
			busiest = fmt.Sprintf("%s (%.0f %%)", t.BusiestClient, 100*t.BusiestClientShare)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", t.Tenant, t.NodeId, calls,
			bytes(t.PublishedByteRate), bytes(t.DeliveredByteRate), bytes(t.ExaminedByteRate), busiest)
	}

	if len(list.SilentNodes) > 0 {
		fmt.Fprintf(w, "\nwarning: no answer from %s, so this list may be incomplete: see chorale status\n",
			strings.Join(list.SilentNodes, ", "))
	}
	return w.Flush()
}
