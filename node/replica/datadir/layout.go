package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"

	"chorale/internal/disk"
	"chorale/node/replica"
	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/segments/objects/cold"
)

// This file knows which names in a data directory are Chorale's. Code that deletes or moves files lists them here, so
// that it never touches those of another program.

// Files and directories in a data directory. Package node/replica/repair adds scrub.json, which records the scrub's
// progress. Package node/replica/erasure adds erased.json.
const (
	identityFile = "identity.json"
	peersFile    = "peers.json"     // last known gossip addresses of other nodes
	revokedFile  = "revoked.json"   // a copy of the revoked certificates, for the time before the log is replayed
	restoreFile  = "restoring.json" // exists during a restore
	refusalFile  = "refusal.json"   // why the node must not run
	oldDir       = "old-data"       // what a reset or a recovery has set aside
	lockFile     = "lock"
	ballastFile  = "ballast" // holds space for the next start
	raftDir      = "raft"
	snapshotsDir = raftDir + "/snapshots" // Raft chooses this name
)

var (
	topNames = regexp.MustCompile(
		`^((identity|peers|revoked|scrub|erased|restoring|refusal)\.json(\.tmp)?|` +
			`lock|ballast|raft|segments|downloads|cache)$`)
	raftNames     = regexp.MustCompile(`^([0-9]{8}\.wal(\.tmp)?|stable\.db(\.tmp)?|end|snapshots)$`)
	snapshotNames = regexp.MustCompile(`^([0-9]+-[0-9]+-[0-9]+(\.tmp)?|permTest)$`)
)

// directories lists the data directory and its subdirectories. Each entry has a function that recognizes Chorale's
// files. All other files are foreign, such as lost+found, .nfs0001 or NAME.bak. A node ignores them.
var directories = []struct {
	path string
	ours func(name string) bool
}{
	{".", topNames.MatchString},
	{raftDir, raftNames.MatchString},
	{snapshotsDir, snapshotNames.MatchString},
	{replica.Dir, format.IsOurs},
	{files.DownloadsDir, func(name string) bool { _, ok := files.DownloadOf(name); return ok }},
	{cold.CacheDir, cold.IsCacheFile},
}

// list returns the entries of all directories as relative paths. It separates Chorale's entries from foreign ones.
func list(dir string) (ours, foreign []string, err error) {
	for _, d := range directories {
		entries, err := os.ReadDir(filepath.Join(dir, d.path))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, nil, err
		}
		for _, e := range entries {
			if name := path.Join(d.path, e.Name()); d.ours(e.Name()) {
				ours = append(ours, name)
			} else if e.Name() != oldDir {
				foreign = append(foreign, name)
			}
		}
	}
	return ours, foreign, nil
}

// listData is like list, but returns only Chorale's files and snapshots, without the lock and the ballast.
func listData(dir string) ([]string, error) {
	ours, _, err := list(dir)
	return slices.DeleteFunc(ours, func(name string) bool {
		return name == lockFile || name == ballastFile || isDirectory(name)
	}), err
}

func isDirectory(name string) bool {
	for _, d := range directories {
		if d.path == name {
			return true
		}
	}
	return false
}

// Space returns the space of the fullest disk that a data directory uses. Subdirectories can be on separate volumes.
func Space(dir string, of func(dir string) (disk.Space, error)) (least disk.Space, err error) {
	for i, sub := range []string{raftDir, snapshotsDir, replica.Dir} {
		s, err := of(filepath.Join(dir, sub))
		if err != nil {
			return s, err
		}
		if i == 0 || s.Free < least.Free {
			least = s
		}
	}
	return least, nil
}

// checkLinks returns an error if a directory is a dangling symbolic link. The target's disk may not be mounted yet.
func checkLinks(dir string) error {
	for _, d := range directories {
		name := filepath.Join(dir, d.path)
		target, err := os.Readlink(name)
		if err != nil {
			continue // not a link
		}
		if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("data directory: %s is a link to %s, which doesn't exist: is its disk mounted?", name, target)
		}
	}
	return nil
}
