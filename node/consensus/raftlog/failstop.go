package raftlog

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/node/watchdog"

	"github.com/hashicorp/raft"
)

// This file makes a Store fail-stop: after its first error or timeout, every call fails, and Run makes the node stop.
// Continuing would be unsafe, because after a failed sync it is unknown what the disk has.

// retryPause is the pause before retrying a call that failed because the disk was full.
const retryPause = 200 * time.Millisecond

// Err returns the first failure, or nil.
func (s *Store) Err() error { return context.Cause(s.failed) }

// fail marks the store as failed. It keeps and returns only the first failure.
func (s *Store) fail(what string, cause error) error {
	s.setFailed(fmt.Errorf("%w: %s: %s: %w", errFailed, s.name, what, cause))
	return s.Err()
}

// Run blocks until the store fails, and returns the failure. It returns nil if ctx ends first. A call to the inner
// store that takes longer than watchdog.Deadline counts as a failure. Run must be active for as long as Raft is
// running.
func (s *Store) Run(ctx context.Context) error {
	s.watched.Store(true)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.failed, cancel)()

	if s.fileGuard != nil {
		go s.keepFiles(ctx) // Run doesn't wait for this goroutine, because disk I/O can hang
	}

	if err := s.watchdog.Run(ctx); err != nil {
		return s.fail("watchdog", err)
	}
	if s.Err() == nil {
		s.watched.Store(false)
	}
	return s.Err()
}

// keepFiles checks the files and stores the commit index every second, until ctx ends.
func (s *Store) keepFiles(ctx context.Context) {
	for wait.Sleep(ctx, time.Second) {
		if err := s.fileGuard.check(); err != nil && !disk.IsShortage(err) {
			_ = s.fail("check the files", err) // Run reports the failure
		}
		_ = s.call("store the commit index", s.fileGuard.inner.StoreCommitIndex) // Run reports any failure
	}
}

// avoidPanic ends the calling goroutine, so that Raft's main loop exits cleanly and the node can log why it
// stops. Call it before returning an error that would make Raft panic. It takes effect only if Run is active,
// or has returned a failure.
func (s *Store) avoidPanic() {
	if s.watched.Load() {
		runtime.Goexit()
	}
}

// call runs f, an operation on the inner store, under the watchdog. An error marks the store as permanently failed. The
// exceptions are a missing entry or key, and a shortage of disk space or file descriptors. The caller
// may retry after these.
func (s *Store) call(what string, f func() error) error {
	if err := s.Err(); err != nil {
		return err
	}

	end := s.watchdog.Begin(what)
	err := f()
	end()
	return s.outcome(what, err)
}

// read is like call, for reading an entry. It can wait behind the reads of a crowd; see ShareDisk.
func (s *Store) read(index uint64, log *raft.Log) error {
	if err := s.Err(); err != nil {
		return err
	}

	pending := s.watchdog.BeginRead("reading", "an entry")
	err := s.inner.GetLog(index, log)
	pending.End()
	return s.outcome("read", err)
}

// ShareDisk says that the reads that w watches may use the same disk as the log and the snapshots. While those are
// queued, the store's own reads get more time.
func (s *Store) ShareDisk(w *watchdog.Watchdog) { s.watchdog.ShareDisk(w) }

// outcome takes the error of a call to the inner store, and returns the one for the caller.
func (s *Store) outcome(what string, err error) error {
	if failure := s.Err(); failure != nil { // for example because this call took too long
		return failure
	}
	if err == nil || notFound(err) || disk.IsShortage(err) {
		return err
	}
	return s.fail(what, err)
}

// get wraps s.call for a function that returns a value.
func get[T any](s *Store, what string, f func() (T, error)) (out T, err error) {
	err = s.call(what, func() error {
		out, err = f()
		return err
	})
	return out, err
}

// set wraps s.call for a write whose error Raft can't handle. While Run is active, it retries until the disk has space.
func (s *Store) set(f func() error) error {
	for {
		err := s.call("set", f)
		if !disk.IsShortage(err) || !s.watched.Load() {
			return err
		}
		time.Sleep(retryPause)
	}
}

// notFound reports whether err means that an entry or a key is missing. For keys it compares the
// error text, as Raft does.
func notFound(err error) bool {
	return errors.Is(err, raft.ErrLogNotFound) || err.Error() == "not found"
}

// Slow describes a call that waits for the disk, or returns ""; see Watchdog.Slow.
func (s *Store) Slow() string { return s.watchdog.Slow() }
