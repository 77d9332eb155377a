package main

import (
	"context"

	"chorale/client"
)

// choraleSubtrees is Chorale's side of the scenarios large and services: one node with default settings.
type choraleSubtrees struct{ choraleArchive }

func newChoraleSubtrees(binary string, secure bool) *choraleSubtrees {
	return &choraleSubtrees{choraleArchive{binary: binary, security: security{secure}}}
}

func (c *choraleSubtrees) Fill(ctx context.Context, dir string, h dividedHistory) error {
	if err := c.Start(ctx, dir); err != nil {
		return err
	}
	if err := c.publish(ctx, h.message, h.last); err != nil {
		return err
	}
	return awaitStatus(ctx, compactionIsIdle, c.control) // like PostgreSQL, which has finished its indexes
}

// Reader opens no connections in advance, so the measured time includes connecting.
func (c *choraleSubtrees) Reader(ctx context.Context, _ int) (subtreeReader, error) {
	options, err := c.userOptions(ctx)
	return func(ctx context.Context, s subtree, after uint64, receive receiver) error {
		conn, err := client.Dial([]string{c.node.API}, options)
		if err != nil {
			return err
		}
		defer conn.Close()
		return readHistory(ctx, conn, []string{s.filter}, after, receive)
	}, err
}

func (c *choraleSubtrees) pythonAccess(subtree) pythonAccess {
	return pythonAccess{
		System:  "chorale",
		Address: c.node.HTTP,
		Options: map[string]string{"tls_ca": c.caFile(), "token": c.user.Token},
	}
}
