package raftlog

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"chorale/disk"

	"github.com/hashicorp/raft"
)

// retryPause is the pause before retrying a call that failed because the disk was full.
const retryPause = 200 * time.Millisecond

// Err returns the first failure, or nil.
func (s *Store) Err() error { return context.Cause(s.failed) }

// fail makes cause the failure of the store, unless there is one already. It returns the failure.
func (s *Store) fail(what string, cause error) error {
	s.setFailed(fmt.Errorf("%w: %s: %s: %w", errFailed, s.name, what, cause))
	return s.Err()
}

// Run returns the first failure, or nil when ctx ends. A call that takes longer than Deadline counts as a failure.
// Run must run as long as Raft does.
func (s *Store) Run(ctx context.Context) error {
	s.watched.Store(true)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.failed, cancel)()
	if s.keeper != nil {
		go s.keepFiles(ctx) // not awaited, because it can hang in the disk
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
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
		if err := s.keeper.check(); err != nil && !disk.IsShortage(err) {
			_ = s.fail("check the files", err) // Run returns it
		}
		_ = s.call("store the commit index", s.keeper.inner.StoreCommitIndex) // Run returns a failure
	}
}

// avoidPanic is called before returning an error that would make Raft panic. If Run reports the failure, it ends
// the calling goroutine instead. Raft's main loop then exits cleanly, and the node can log why it stops.
func (s *Store) avoidPanic() {
	if s.watched.Load() {
		runtime.Goexit()
	}
}

// call calls the inner store. An error makes the store fail for good, with two exceptions: something
// doesn't exist, or disk space or file descriptors are short. After these the caller may try again.
func (s *Store) call(what string, f func() error) error {
	if err := s.Err(); err != nil {
		return err
	}
	end := s.watchdog.Begin(what)
	err := f()
	end()
	if failure := s.Err(); failure != nil { // for example because this call took too long
		return failure
	}
	if err == nil || notFound(err) || disk.IsShortage(err) {
		return err
	}
	return s.fail(what, err)
}

// get is like call, for a function with a result.
func get[T any](s *Store, what string, f func() (T, error)) (out T, err error) {
	err = s.call(what, func() error {
		out, err = f()
		return err
	})
	return out, err
}

// set is like call, for a function whose error Raft can't handle. While Run runs, set waits until the disk has space.
func (s *Store) set(f func() error) error {
	for {
		err := s.call("set", f)
		if !disk.IsShortage(err) || !s.watched.Load() {
			return err
		}
		time.Sleep(retryPause)
	}
}

// notFound reports whether an entry or a key doesn't exist. Raft itself recognizes a missing key by this text.
func notFound(err error) bool {
	return errors.Is(err, raft.ErrLogNotFound) || err.Error() == "not found"
}
