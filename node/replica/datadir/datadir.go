// Package datadir manages the data directory of a node, including its lock and identity. It also restores backups, and
// recovers a node whose cluster has permanently lost its majority.
package datadir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"sync"
	"time"

	"chorale/internal/access"
	"chorale/internal/disk"
	"chorale/membership"
	"chorale/node/consensus/raftlog"
	"chorale/node/replica"

	"github.com/gofrs/flock"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	// lockWait gives a process that was just killed time to release the lock.
	lockWait  = time.Second
	lockRetry = 20 * time.Millisecond
)

// Dir is a locked data directory. It is safe for concurrent use.
type Dir struct {
	// Files gives access to the files of the directory. Set it before the Dir is shared.
	Files disk.FS

	path    string
	lock    *flock.Flock
	foreign []string
	// handOver, if not nil, changes the owner or the mode of a file, so that the node's user can use it. It is set if
	// a command runs as another user.
	handOver func(name string) error

	mu       sync.Mutex
	identity membership.Identity // as it is on disk; guarded by mu
}

// Open locks the data directory and loads its identity. If the directory is new, Open creates an identity for the given
// node. The caller must check that an existing directory doesn't belong to another node.
func Open(path, node string) (*Dir, error) { return open(path, node, lock) }

func open(path, node string, lock func(string) (*Dir, error)) (*Dir, error) {
	if err := checkLinks(path); err != nil {
		return nil, err
	}
	d, err := lock(path)
	if err != nil {
		return nil, err
	}

	ours, foreign, err := list(path)
	if err == nil {
		d.foreign = foreign
		err = d.load(node, ours)
	}
	if err == nil {
		err = d.removeUnfinished(ours)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("data directory %s: %w", path, err), d.Close())
	}
	return d, nil
}

// lock locks the directory, and creates it if necessary.
func lock(path string) (*Dir, error) {
	d := &Dir{Files: disk.OS(path), path: path, lock: flock.New(filepath.Join(path, lockFile))}
	if err := d.Files.MkdirAll("."); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}

	wait, cancel := context.WithTimeout(context.Background(), lockWait)
	defer cancel()
	_, err := d.lock.TryLockContext(wait, lockRetry)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("data directory %s is in use by another process: stop it first", path)
	}
	if err != nil {
		return nil, fmt.Errorf("lock the data directory: %w", err)
	}
	return d, nil
}

// Close unlocks the directory.
func (d *Dir) Close() error { return errors.Join(d.handOverAll(), d.lock.Unlock()) }

// Foreign lists the files in the directory that don't belong to Chorale.
func (d *Dir) Foreign() []string { return d.foreign }

// removeUnfinished removes the temporary files and unfinished snapshots that a killed process has left. Raft would keep
// such snapshots forever. Unfinished data files can take the space that the node needs to start. Other subdirectories
// are cleaned up by the packages that own them.
func (d *Dir) removeUnfinished(ours []string) error {
	for _, name := range ours {
		dir := path.Dir(name)
		cleanedHere := dir == "." || dir == snapshotsDir || dir == replica.Dir
		if path.Ext(name) != disk.TempSuffix || !cleanedHere {
			continue
		}
		if err := os.RemoveAll(filepath.Join(d.path, name)); err != nil {
			return err
		}
	}
	return nil
}

// OpenLog opens the Raft log and the snapshots. keep is the number of snapshots that Raft retains.
func (d *Dir) OpenLog(keep int, log hclog.Logger) (*raftlog.Store, raft.SnapshotStore, error) {
	if err := d.Files.MkdirAll(raftDir); err != nil {
		return nil, nil, fmt.Errorf("data directory: %w", err)
	}
	return raftlog.OpenDir(filepath.Join(d.path, raftDir), keep, log)
}

// Peers returns the gossip addresses that an earlier process saved with SavePeers.
func Peers(dir string) (addresses []string, err error) { return readOptional[[]string](dir, peersFile) }

// Revocations returns the list that SaveRevocations has saved, or nil.
func Revocations(dir string) (*access.Revocations, error) {
	return readOptional[*access.Revocations](dir, revokedFile)
}

// SaveRevocations saves the revoked certificates for the next start.
func (d *Dir) SaveRevocations(r *access.Revocations) error { return d.writeJSON(revokedFile, r) }

// readOptional decodes a JSON file. It returns the zero value if the file doesn't exist, and after an error.
func readOptional[T any](dir, name string) (none T, err error) {
	var v T
	b, err := os.ReadFile(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return none, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &v)
	}
	if err != nil {
		return none, fmt.Errorf("read %s: %w", name, err)
	}
	return v, nil
}

// SavePeers saves the gossip addresses of other nodes for the next start.
func (d *Dir) SavePeers(addresses []string) error { return d.writeJSON(peersFile, addresses) }

func (d *Dir) writeJSON(name string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return d.write(name, append(b, '\n'))
}

func (d *Dir) write(name string, b []byte) error {
	if err := disk.WriteBytes(d.Files, ".", name, b); err != nil {
		return fmt.Errorf("data directory %s: %w", d.path, err)
	}
	return nil
}
