package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/fence"
)

// With --leave-in, a backup doesn't copy the files that are in the cluster's object store. It must then keep the
// cluster from deleting them. So it writes a pin: a record in the store that lists their keys. A run first widens the
// pin to the objects of both the old and the new backup, and narrows it when the new one is complete. So the pin
// covers a usable backup wherever the run is interrupted.

// OpenObjectStore opens the object store with the URL that a backup has recorded.
type OpenObjectStore func(url string) (objects.Store, error)

// copiedFiles returns the files of m that the backup keeps in its directory, as opposed to
// those in the object store.
func (d Description) copiedFiles(m segments.Manifest) segments.Manifest {
	if d.ObjectStore == "" {
		return m
	}
	return segments.Manifest{Files: slices.DeleteFunc(slices.Clone(m.Files), func(f segments.FileMeta) bool {
		_, stored := m.Bucket.Objects[f.Hash]
		return stored
	})}
}

// checkListed returns an error unless the store has all objects of a manifest. If some are missing, the text in
// adviceText is appended to the error.
func checkListed(ctx context.Context, store *cold.Client, m segments.Manifest, adviceText string) error {
	lost, err := cold.Lost(ctx, m, store.List)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w: check the URL, the credentials and the store, and try again", store, err)
	case len(lost) > 0:
		return fmt.Errorf("%s lacks %d of the %d objects that the backup needs, such as %s with messages %d to %d: %s",
			store, len(lost), len(m.Bucket.Objects), m.Bucket.Objects[lost[0].Hash].Key, lost[0].First, lost[0].Last, adviceText)
	}
	return nil
}

// checkObject reads a data file from the object store, and verifies it. It returns fs.ErrNotExist if the object is
// missing, and ErrDamaged if it is damaged.
func checkObject(ctx context.Context, store *cold.Client, key string, f segments.FileMeta, p *progress) error {
	switch err := store.Copy(ctx, key, f, p); {
	case errors.Is(err, objects.ErrNotFound):
		return fs.ErrNotExist
	case errors.Is(err, cold.ErrDamaged):
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	default:
		return err
	}
}

// pinPrefix begins the name of a backup's pin. The rest is random, because places on two machines can have one name.
const pinPrefix = "backup-"

// choosePin continues with the pin of the previous backup, if there is one. A full backup needs none, and only reports
// the old one, so that its caller can remove it.
func (x *takeRun) choosePin() {
	var old string
	if x.old != nil {
		old = x.old.Pin
	}
	if x.ObjectStore == nil {
		x.out.OldPin = old
	} else {
		x.pinName = cmp.Or(old, pinPrefix+strings.ToLower(rand.Text()))
	}
}

// pin returns the pin for the objects of a state. Its field Erasure is the newest batch of erasures whose messages the
// objects no longer have, so those erasures needn't wait for the pin.
func (x *takeRun) pin(saved *raftfsm.Saved) fence.Pin {
	p := fence.Pin{Name: x.pinName, PinnedBy: "the backup at " + x.Place, Time: time.Now().UTC(), Erasure: saved.Erased()}
	for _, o := range saved.Manifest.Bucket.Objects {
		p.Keys = append(p.Keys, o.Key)
	}
	return p
}

// widenPin pins the objects of a state. Those of the previous backup stay pinned until the new one is complete.
func (x *takeRun) widenPin(ctx context.Context, saved *raftfsm.Saved) error {
	if err := x.checkObjects(ctx, saved); err != nil {
		return err
	}
	return changePin(ctx, x.ObjectStore, x.pin(saved).Add)
}

// narrowPin releases the objects that only the previous backup needed.
//
// The backup of a fenced cluster, which may be a clone of another, releases nothing. If a machine was cloned together
// with its backup, both backups have the same pin, and the original's still needs the old objects.
func (x *takeRun) narrowPin(ctx context.Context, saved *raftfsm.Saved) error {
	if x.fenced {
		return nil
	}

	if err := changePin(ctx, x.ObjectStore, x.pin(saved).Replace); err != nil {
		return fmt.Errorf("the backup is complete, but still pins old objects, so the cluster can't delete them; "+
			"the next backup tries again: %w", err)
	}
	return nil
}

// dropNewPin removes the pin of a failed run, unless a backup has it. If that fails, chorale objects lists the pin.
// Replacing a pin by one without keys removes it.
func (x *takeRun) dropNewPin(ctx context.Context) {
	if x.old == nil || x.old.Pin == "" {
		_ = changePin(context.WithoutCancel(ctx), x.ObjectStore, fence.Pin{Name: x.pinName}.Replace)
	}
}

func (x *takeRun) checkObjects(ctx context.Context, saved *raftfsm.Saved) error {
	if x.ObjectStore == nil {
		return nil
	}
	return checkListed(ctx, x.store, saved.Manifest,
		"give --leave-in the URL of the cluster's object store, or omit the flag to copy all files")
}

// changePin calls a method of fence.Pin, unless store is nil. It doesn't wait through an outage, because a newer run
// may change the same pin meanwhile.
func changePin(ctx context.Context, store objects.Store, change func(context.Context, *cold.Client) error) error {
	if store == nil {
		return nil
	}
	client := cold.Uncached(store)
	defer client.Close()
	if err := change(ctx, client); err != nil {
		return fmt.Errorf("pin the objects in %s: %v: check that you may write to its directory %s", store, err, fence.Dir)
	}
	return nil
}
