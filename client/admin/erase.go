package admin

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/client"
)

// Admin.Erase hides topics at once, but their bytes stay until the files are rewritten. That is costly, so the leader
// collects erasures into batches that share a rewrite. These calls show how far the batches are, or start one early.

// Erasures returns the last 100 batches of erasures and the waiting one, the newest first.
func (a *Admin) Erasures(ctx context.Context) ([]*api.ErasureBatch, error) {
	list, err := a.stub.ListErasures(ctx, &api.ListErasuresRequest{})
	return list.GetBatches(), err
}

// Erasure returns the newest batch of an erasure: one that had to wait for a group can be in several. The number is
// that of the erasure, from Erase, and not that of a batch. The error is ErrRefused for an unknown number.
//
// An erasure waits for the groups that handle deletions, because they need its filter to remove their own copies.
func (a *Admin) Erasure(ctx context.Context, number uint64) (*api.ErasureBatch, error) {
	list, err := a.stub.ListErasures(ctx, &api.ListErasuresRequest{Number: number})
	if err != nil {
		return nil, err
	}
	if number == 0 || len(list.Batches) != 1 {
		return nil, fmt.Errorf("%w: there is no erasure %d", client.ErrRefused, number)
	}
	return list.Batches[0], nil
}

// BeginErasures makes the waiting erasures begin without regard to Settings.EraseInterval. It is for operators.
func (a *Admin) BeginErasures(ctx context.Context) error {
	_, err := a.stub.BeginErasures(ctx, &api.BeginErasuresRequest{})
	return err
}
