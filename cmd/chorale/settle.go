package main

import (
	"cmp"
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
// end, such as psql without a database, exits before it has read any. So does a Unix socket, which is what
// Node.js gives to a child process as its "pipe".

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
		return awaitReader(ctx, f, pipeState)
	case info.Mode()&fs.ModeSocket != 0:
		return awaitReader(ctx, f, socketState)
	}
	return nil
}

// awaitReader waits until a pipe or a socket is empty. The function state reports whether bytes wait in it, and whether
// the reader has closed it without reading them.
func awaitReader(ctx context.Context, f *os.File, state func(fd int) (waiting, lost bool, err error)) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var sinceStop time.Duration
	for pause := firstPipePause; sinceStop < pipeGrace; pause = min(2*pause, lastPipePause) {
		var waiting, lost bool
		closedErr := raw.Control(func(fd uintptr) { waiting, lost, err = state(int(fd)) })
		switch {
		case lost:
			return errReaderExited
		case !waiting || err != nil:
			return cmp.Or(closedErr, err)
		}

		time.Sleep(pause)
		if ctx.Err() != nil {
			sinceStop += pause
		}
	}
	return ctx.Err()
}

// stoppable is an output that fails if a write still blocks pipeGrace after the command was asked to stop. That write
// goes on in the background, so the caller must not use its buffer again. A bufio.Writer doesn't after an error.
type stoppable struct {
	ctx context.Context
	out io.Writer
}

func (s stoppable) Write(b []byte) (int, error) {
	var n int
	done := make(chan error, 1)
	go func() {
		var err error
		n, err = s.out.Write(b)
		done <- err
	}()

	select {
	case err := <-done:
		return n, err
	case <-s.ctx.Done():
	}
	select {
	case err := <-done:
		return n, err
	case <-time.After(pipeGrace):
		return 0, s.ctx.Err()
	}
}
