package main

import (
	"context"

	drill "chorale/cmd/bench/crowd"
)

// choraleFirm is Chorale's side of the scenario services: one node with default settings.
type choraleFirm struct{ choraleArchive }

func (c *choraleFirm) Fill(ctx context.Context, dir string, h *drill.History) error {
	if err := c.Start(ctx, dir); err != nil {
		return err
	}

	whole := h.Whole()
	message := func(buf []byte, seq uint64) (string, []byte) { return whole.Message(int(seq-1), buf) }
	if err := c.publish(ctx, message, uint64(whole.Messages)); err != nil {
		return err
	}
	return awaitStatus(ctx, c.control, compactionIsIdle) // like PostgreSQL, which has finished its indexes
}

// Reader opens no connections in advance, so the measured time includes connecting.
func (c *choraleFirm) Reader(context.Context, serviceCrowd) (serviceReader, error) {
	node := drill.GRPC{Addresses: []string{c.node.API}}
	return func(ctx context.Context, s *drill.Service) error { return s.Follow(ctx, node) }, nil
}
