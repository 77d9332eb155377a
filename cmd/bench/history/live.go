package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"chorale/client"
	"chorale/cmd/bench/live"
)

// whileLive calls measure while new messages arrive for topics that aren't in the history. A node on which nobody
// publishes can serve recoveries much faster than one in real use.
func (n *node) whileLive(ctx context.Context, measure func() error) error {
	p, err := n.client.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	answered := func(_ client.Ack, err error) {
		if err != nil {
			fail(err)
		}
	}
	publish := func(topic string, payload []byte) error {
		return p.PublishFunc(ctx, client.Message{Topic: topic, Payload: payload}, answered)
	}
	return errors.Join(live.During("bench-live", publish, measure), p.Close(ctx), context.Cause(ctx))
}

// onCopy calls measure while the node runs on a temporary copy of its directory. It leaves the node stopped.
//
// Each message of the history follows from its seq. If live messages took some seqs in the real directory, the history
// could neither grow nor be checked again.
func (n *node) onCopy(ctx context.Context, measure func() error) error {
	n.stop()
	original, scratch := n.Dir, n.Dir+"-live"
	defer os.RemoveAll(scratch)
	if err := copyData(ctx, original, scratch); err != nil {
		return err
	}

	n.Dir = scratch
	defer func() {
		n.stop()
		n.Dir = original
	}()
	if err := n.restart(ctx); err != nil {
		return err
	}
	return measure()
}

// copyData replaces the directory to with a copy of from. Data files never change, so they become hard links.
func copyData(ctx context.Context, from, to string) error {
	entries, err := os.ReadDir(from)
	if err := errors.Join(err, os.RemoveAll(to), os.Mkdir(to, 0o700)); err != nil {
		return err
	}

	for _, e := range entries {
		flags := "-a"
		if e.Name() == "segments" {
			flags = "-al"
		}
		out, err := exec.CommandContext(ctx, "cp", flags, filepath.Join(from, e.Name()), to).CombinedOutput()
		if err != nil {
			return fmt.Errorf("copy the data directory: %w: %s", err, out)
		}
	}

	// Otherwise, the kernel would write the copy during a measurement.
	return exec.CommandContext(ctx, "sync", "--file-system", to).Run()
}
