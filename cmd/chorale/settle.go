package main

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"time"

	"chorale/cmd/internal/cli"
)

// This file says when output counts as delivered, so that its position may be saved or committed. A successful write
// isn't enough. A file can lose the bytes in a power failure. And a pipe takes 64 KiB even if the program at its other
// end, such as psql without a database, exits before it has read any.

const (
	// Nothing signals that a pipe is empty, so awaitReader looks after pauses that double up to lastPipePause.
	firstPipePause, lastPipePause = 20 * time.Microsecond, 20 * time.Millisecond
	// pipeGrace is how long the reader of a pipe has to finish after the command was asked to stop.
	pipeGrace = time.Second
)

var errReaderExited = errors.New("the program that reads the output has exited without reading all messages: " +
	"the position stays before them, so the next run prints them again")

// settle returns nil once all that was written to out is on the disk, or has left the pipe.
func settle(ctx context.Context, out io.Writer) error {
	f, ok := cli.File(out)
	if !ok {
		return nil
	}

	switch info, err := f.Stat(); {
	case err != nil:
		return err
	case info.Mode().IsRegular():
		return f.Sync()
	case info.Mode()&fs.ModeNamedPipe != 0:
		return awaitReader(ctx, f)
	}
	return nil
}

// awaitReader waits until a pipe is empty.
func awaitReader(ctx context.Context, pipe *os.File) error {
	var sinceStop time.Duration
	for pause := firstPipePause; sinceStop < pipeGrace; pause = min(2*pause, lastPipePause) {
		switch unread, closed, err := pipeState(pipe); {
		case err != nil || unread == 0:
			return err
		case closed:
			return errReaderExited
		}

		time.Sleep(pause)
		if ctx.Err() != nil {
			sinceStop += pause
		}
	}
	return ctx.Err()
}
