package main

import (
	"bufio"
	"cmp"
	"io"
	"sync"
	"time"

	"chorale/client"

	"github.com/spf13/cobra"
)

// runBackward runs subscribe --backward, which prints the matching messages newest first.
func (s *subscribeCmd) runBackward(cmd *cobra.Command, c *client.Client, filters []string) error {
	errs := cmd.ErrOrStderr()
	options := client.BackwardOptions{
		Filters: filters, From: s.from.Start, Until: s.until.Moment, AllowStale: s.Stale, Compress: s.compress,
		Where: s.where.condition, WhereErrors: s.where.onError(),
		OnReplaced: printExpired(errs), OnStale: func() { printStale(errs, false, true) },
		OnDeleted: printDeleted(errs), StopAtDeleted: s.stopAtDeleted,
		OnWarning: func(text string) { warnIfMissed(cmd, text) },
	}
	// Without this callback, a gap ends the read with an error. Replaced messages never do.
	if s.allowGaps {
		options.OnExpired = printExpired(errs)
	}

	out := newPromptWriter(cmd.OutOrStdout())
	write := messagePrinter(s.output.Value)
	printed := uint64(0)
	for d, err := range c.Backward(cmd.Context(), options) {
		if err == nil {
			err = out.write(func(w *bufio.Writer) error { return write(w, d) })
		}
		if printed++; err != nil || printed == s.limit {
			return cmp.Or(out.flush(), adviseGaps(blameWhere(err)))
		}
	}

	if printed == 0 {
		hintFilters(cmd.Context(), c, errs, filters)
	}
	return out.flush()
}

// promptWriter is a buffered writer that flushes soon after each write. So the user sees a message even if the node
// takes long to find the next one.
type promptWriter struct {
	mu    sync.Mutex // guards both fields, because the timer flushes on another goroutine
	w     *bufio.Writer
	timer *time.Timer // nil while no flush is due
}

const flushDelay = 50 * time.Millisecond

func newPromptWriter(w io.Writer) *promptWriter {
	return &promptWriter{w: bufio.NewWriterSize(w, 256<<10)}
}

func (p *promptWriter) write(print func(*bufio.Writer) error) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.timer == nil {
		p.timer = time.AfterFunc(flushDelay, func() { _ = p.flush() }) // the next call returns the error again
	}
	return print(p.w)
}

func (p *promptWriter) flush() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.timer != nil {
		p.timer.Stop()
		p.timer = nil
	}
	return p.w.Flush()
}
