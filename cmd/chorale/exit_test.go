package main

import (
	"io"
	"strings"
	"syscall"
	"testing"
)

type failingOutput struct{ err error }

func (f failingOutput) Write([]byte) (int, error) { return 0, f.err }

// TestFailedOutput checks that no kind of error counts as success, even in commands that ignore it, such as help.
func TestFailedOutput(t *testing.T) {
	for _, err := range []error{syscall.EPIPE, syscall.ENOSPC} {
		for _, line := range []string{"version", "--help", "help backup"} {
			if code := run(strings.Fields(line), strings.NewReader(""), failingOutput{err}, io.Discard); code != exitFailure {
				t.Errorf("chorale %s exits with %d after %q", line, code, err)
			}
		}
	}
}
