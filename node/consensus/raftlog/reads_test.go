package raftlog

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
	"chorale/node/watchdog"

	"github.com/hashicorp/raft"
)

// In these fakes, each call runs the function, which stands for the disk.
type (
	fakeFile struct {
		access func()
	}
	fakeLog struct {
		*memory
		access func()
	}
	fakeSnapshots struct {
		raft.SnapshotStore
		access func()
	}
)

func (f fakeFile) ReadAt([]byte, int64) (int, error)        { f.access(); return 0, io.EOF }
func (f fakeLog) GetLog(uint64, *raft.Log) error            { f.access(); return nil }
func (f fakeSnapshots) List() ([]*raft.SnapshotMeta, error) { f.access(); return nil, nil }

func (f fakeSnapshots) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return nil, io.NopCloser(io.NewSectionReader(fakeFile{access: f.access}, 0, 1)), nil
}

// TestHangingRead lets a read of the log or of a snapshot hang.
func TestHangingRead(t *testing.T) {
	for what, call := range map[string]func(s *Store, hang func()){
		"reading an entry": func(s *Store, _ func()) { _ = s.GetLog(1, new(raft.Log)) },
		"the snapshots":    func(s *Store, hang func()) { _, _ = s.Snapshots(fakeSnapshots{access: hang}).List() },
		"snapshot 1-2-3": func(s *Store, hang func()) {
			_, state, _ := s.Snapshots(fakeSnapshots{access: hang}).Open("1-2-3")
			_ = discard(state)
		},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), watchdog.Deadline*13/10)
				defer cancel()
				hang := func() { <-t.Context().Done() }
				s := wrap(t, fakeLog{newLog(), hang})

				go call(s, hang)
				if err := s.Run(ctx); err == nil || !strings.Contains(err.Error(), what+" has taken 11s") {
					t.Errorf("Run returned %v", err)
				}
				if slow := s.Slow(); !strings.Contains(slow, what) {
					t.Errorf("Slow returned %q", slow)
				}
			})
		})
	}
}

// TestSharedDisk lets a read of the log take 15 s. That is no fault if it waits behind reads of data files.
func TestSharedDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := wrap(t, fakeLog{newLog(), func() { time.Sleep(15 * time.Second) }})
		files := watchdog.New()
		s.ShareDisk(files)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		go func() { _ = files.Run(ctx) }()
		time.Sleep(time.Second / 2) // so that the two watchdogs take turns; at the same instant, their order is random

		go func() { _ = s.GetLog(1, new(raft.Log)) }()
		go func() {
			defer files.BeginRead("reading", "a.seg").End()
			time.Sleep(5 * time.Second)
		}()
		must.OK(t, s.Run(ctx))
	})
}
