package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"

	"chorale/internal/disk"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/manifest"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/fence"

	"filippo.io/age"
)

// Restore creates a new cluster from a backup. It fills the data directory of one node, which the others then join.
// The cluster gets a new ID, because clients of the old one may have read past the end of the backup.
type Restore struct {
	From disk.FS // root of the backup
	// Identities must have the secret key of a recipient if the backup is encrypted, and be empty otherwise.
	Identities []age.Identity
	// Open opens the data directory of the first node. The directory must be empty, or hold an unfinished restore of
	// the same cluster. The argument is the cluster ID from the backup.
	Open  func(cluster string) (Target, error)
	Space Space
	// OpenObjectStore is called if the backup depends on files in an object store. These files aren't copied: the new
	// cluster reads them from the store.
	OpenObjectStore OpenObjectStore
	// Progress, if not nil, is called every few MiB with the number of bytes copied or checked so far.
	Progress func(done, total int64)
}

// Target is the data directory of the first node of a new cluster.
type Target interface {
	// Files returns the data directory. Dir returns the name of the subdirectory that holds the data files.
	Files() disk.FS
	Dir() string
	// Bootstrap writes the state and returns the ID of the new cluster. It is called after all data files have been
	// copied. Once it succeeds, a node can start with the directory.
	Bootstrap(s *raftfsm.Saved) (raftfsm.ClusterID, error)
	Close() error
}

// Run restores the backup. If it fails, call Run again to continue. No node can start with the data directory until
// the restore is complete.
func (r Restore) Run(ctx context.Context) (d Description, cluster raftfsm.ClusterID, err error) {
	// complete reads the description and the replicated state of a finished backup, and checks that they match.
	d, saved, err := complete(r.From, r.Identities)
	if err == nil {
		err = r.checkObjects(ctx, d, saved)
	}
	if err != nil {
		return d, cluster, err
	}

	to, err := r.Open(d.Cluster)
	if err != nil {
		return d, cluster, err
	}
	defer func() { err = errors.Join(err, to.Close()) }()

	if err := r.copyFiles(ctx, to, d.copiedFiles(saved.Manifest), d.Encryption); err != nil {
		return d, cluster, err
	}
	cluster, err = to.Bootstrap(saved)
	if err == nil && d.LeftOutFiles > 0 {
		err = r.pinObjects(ctx, d, saved, cluster)
	}
	return d, cluster, err
}

// pinObjects keeps the old cluster from deleting the objects until the new one has copied them. So far, the backup's
// pin has done that.
func (r Restore) pinObjects(ctx context.Context, d Description, saved *raftfsm.Saved, cluster raftfsm.ClusterID) error {
	store, err := r.OpenObjectStore(d.ObjectStore)
	if err == nil {
		err = changePin(ctx, store, fence.Borrowed(fmt.Sprintf("%x", cluster), saved.Manifest.Bucket).Replace)
	}
	if err != nil {
		return fmt.Errorf("the cluster was created, but its objects couldn't be pinned, "+
			"so start it before the backup is taken again: %w", err)
	}
	return nil
}

// checkObjects returns an error if the backup needs objects that the store doesn't have. A full backup needs none, so
// checkObjects clears its manifest's list of objects. The old cluster may have deleted those objects long ago.
func (r Restore) checkObjects(ctx context.Context, d Description, saved *raftfsm.Saved) error {
	if d.LeftOutFiles == 0 {
		saved.Manifest.Bucket = manifest.Bucket{}
		return nil
	}
	store, err := r.OpenObjectStore(d.ObjectStore)
	if err != nil {
		return err
	}
	client := cold.Uncached(store)
	defer client.Close()

	if err := checkListed(ctx, client, saved.Manifest,
		"if the objects have moved, name the new place with --object-store; otherwise use a newer backup"); err != nil {
		return fmt.Errorf("no cluster was created: %w", err)
	}
	return nil
}

// copyFiles copies the data files that the target lacks.
func (r Restore) copyFiles(ctx context.Context, to Target, m segments.Manifest, e *Encryption) error {
	// An interrupted restore may have copied some files already.
	intact := make(map[string]bool)
	var want int64 // bytes to copy
	for f, p := range eachFile(ctx, m, nil) {
		if check(to.Files(), to.Dir(), f, p) == nil {
			intact[f.Name()] = true
		} else {
			want += f.Bytes
		}
	}

	if err := errors.Join(ctx.Err(), r.Space.check(want), to.Files().MkdirAll(to.Dir())); err != nil {
		return err
	}
	if _, err := removeData(to.Files(), to.Dir(), namesOf(m, nil).has); err != nil { // left over from an earlier restore
		return err
	}

	for f, p := range eachFile(ctx, m, r.Progress) {
		if intact[f.Name()] {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		err := readFile(r.From, path.Join(dataDir, e.fileName(f.Name())), r.Identities, func(from io.Reader) error {
			return receive(to.Files(), to.Dir(), f, p, copyFrom(from))
		})
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errUndecryptable) || errors.Is(err, errBadCopy) {
			return fmt.Errorf("%w, and no cluster was created: messages %d to %d: %w: "+
				"chorale backup verify lists all bad files; "+
				"copy them from another generation and restore again, or restore that generation",
				ErrDamaged, f.First, f.Last, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}
