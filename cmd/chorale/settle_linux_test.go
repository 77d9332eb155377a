package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"chorale/internal/must"
	"chorale/node/choraletest"
)

// TestFailingReaderLosesNothing closes a pipe after reading only a part of what the command has written to it.
func TestFailingReaderLosesNothing(t *testing.T) {
	t.Run("pipe", func(t *testing.T) { testFailingReader(t, os.Pipe) })
	t.Run("socket", func(t *testing.T) { testFailingReader(t, socketPair) })
}

func socketPair() (r, w *os.File, err error) {
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	return os.NewFile(uintptr(fds[0]), "reader"), os.NewFile(uintptr(fds[1]), "writer"), err
}

func testFailingReader(t *testing.T, open func() (r, w *os.File, err error)) {
	c := choraletest.Start(t)
	const lines = "one\ntwo\nthree\n"
	runAt(t, c, strings.NewReader(lines), "publish", "logs/web")

	for _, args := range [][]string{
		{"groups", "consume", "ship", "logs/**", "--until-tip"},
		{"groups", "consume", "limited", "logs/**", "--limit", "3"},
		{"subscribe", "logs/**", "--resume", filepath.Join(t.TempDir(), "position"), "--until-tip"},
		{"subscribe", "logs/**", "--resume", filepath.Join(t.TempDir(), "position"), "--limit", "3"},
	} {
		pipe := func(readBytes int) (got string, code int, errs string) {
			r, w, err := open()
			must.OK(t, err)
			var stderr bytes.Buffer
			exited := make(chan int)
			go func() {
				code := run(append(args, "-o", "raw", "--addr", c.Addresses()[0]), nil, w, &stderr)
				w.Close()
				exited <- code
			}()

			text := must.Get(io.ReadAll(io.LimitReader(r, int64(readBytes))))
			r.Close()
			code = <-exited
			return string(text), code, stderr.String()
		}

		if _, code, errs := pipe(1); code == exitOK {
			t.Errorf("%s has succeeded without a reader: %s", args, errs)
		}
		if got, code, errs := pipe(len(lines)); got != lines || code != exitOK {
			t.Errorf("%s again: got %q and exit code %d: %s", args, got, code, errs)
		}
		if args[len(args)-1] == "--until-tip" {
			if got, code, errs := pipe(1); got != "" || code != exitOK {
				t.Errorf("%s at the end: got %q and exit code %d: %s", args, got, code, errs)
			}
		}
	}
}

func TestStopEndsABlockedWrite(t *testing.T) {
	r, w := io.Pipe()
	defer r.Close()
	ctx, stop := context.WithCancel(t.Context())
	stop()
	if _, err := (stoppable{ctx, w}).Write([]byte("unread")); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
