package raftlog

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"sync"

	"chorale/internal/disk"

	"github.com/hashicorp/go-hclog"
)

// fileGuard restores Raft's files if another program deletes them. The node has the files open, so it can still read
// them. Stopping the node instead would lose the data, possibly everywhere: a cleanup script usually runs
// on all nodes at once.
//
// The Store calls check every second. disk.Undelete copies a deleted file back from its open descriptor. The log and
// the stable store are always open, but Raft closes its snapshots. So the guard itself keeps the newest one open.
type fileGuard struct {
	files  disk.FS
	dir    disk.File
	inner  diskLog
	logger hclog.Logger

	mu       sync.Mutex  // guards the following fields
	snapshot []disk.File // the open files of the newest snapshot
	unopened []string    // snapshot files to open later, because no file descriptor was free
	waits    bool        // the last check ran out of disk space or file descriptors
}

// keep opens the files of a snapshot so that they can be restored. It closes the files of the previous snapshot.
func (g *fileGuard) keep(id string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closeSnapshot()
	dir := path.Join(snapshotsDir, id)
	g.unopened = []string{path.Join(dir, stateFile), path.Join(dir, metaFile)}
	g.openSnapshot()
}

func (g *fileGuard) openSnapshot() {
	g.unopened = slices.DeleteFunc(g.unopened, func(name string) bool {
		f, err := g.files.Open(name)
		if err == nil {
			g.snapshot = append(g.snapshot, f)
		}
		return !disk.IsShortage(err) // retry only after a shortage; Raft itself reports a damaged snapshot
	})
}

func (g *fileGuard) closeSnapshot() {
	for _, f := range g.snapshot {
		_ = f.Close() // it was only read
	}
	g.snapshot = nil
}

// check restores deleted files. It returns an error if the node wouldn't find all of its data after a restart.
func (g *fileGuard) check() error {
	g.mu.Lock()
	defer g.mu.Unlock()

	// If the path now leads to a different directory, don't write there: it may hold another node's data.
	if err := disk.CheckName(g.dir); err != nil {
		return fmt.Errorf("the directory was deleted, moved or hidden by a mount: %w", err)
	}

	g.openSnapshot()
	restored := 0
	undelete := func(f disk.File) (bool, error) {
		done, err := disk.Undelete(f)
		if done {
			restored++
		}
		if errors.Is(err, fs.ErrNotExist) {
			return false, nil // the other program has deleted the copy, too; the next check tries again
		}
		return done, err
	}

	err := errors.Join(g.inner.reopen(undelete), g.inner.CheckFiles(undelete))
	for _, f := range g.snapshot {
		_, failed := undelete(f)
		err = errors.Join(err, failed)
	}

	if restored > 0 {
		g.logger.Warn(
			"restored deleted files in the raft directory: never delete files there, use chorale retention set to free space",
			"files", restored)
	}

	waited := g.waits
	g.waits = disk.IsShortage(err)
	if g.waits && !waited {
		g.logger.Error(
			"files in the raft directory were deleted: free disk space, and don't stop the node until it has restored them",
			"error", err)
	}
	return err
}

func (g *fileGuard) close() error {
	err := g.check()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closeSnapshot()
	return errors.Join(err, g.dir.Close())
}
