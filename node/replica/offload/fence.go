package offload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"chorale/internal/wait"
	"chorale/segments"
	"chorale/segments/manifest"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/fence"
)

// This file keeps a cluster from deleting objects that others still need. It uses two kinds of records in the store.
//
// A clone of a cluster, for example from disk snapshots, has the same ID and manifest. Its retention would delete the
// original's objects. So the owner record lists the site of each member, which identifies where its data directory is,
// and differs for a copy. A node whose site isn't listed is fenced: it deletes and replaces nothing.
//
// A pin lists the objects that a backup or a restored cluster needs. Even the owner spares those.

const (
	// sitesEvery is how often the leader looks at the sites of the members. It makes requests only if they have changed.
	sitesEvery = time.Second
	// vouchTime is how long a new leader waits for a member at one of the owner's sites, before it reports ErrFenced.
	vouchTime = 3 * time.Second
)

var (
	// ErrFenced means that the object store doesn't list this node as an owner of the cluster's objects.
	ErrFenced = errors.New("the object store is fenced, because this cluster may be a copy of another one that needs " +
		"the same objects. If it is the only one, for example after all its machines have rebooted, " +
		"run chorale objects --take-over. Never do that in a copy whose original is still needed")
	// ErrNoPin is the error of Unpin for an unknown name.
	ErrNoPin = errors.New("there is no such pin: chorale objects lists the pins")

	errNoOwner = errors.New("no leader has used the object store yet: check that the leader has --object-store")
)

// noRecordError is an ErrFenced: the cluster has written an owner record, but this node's store has none. A copy of the
// cluster would find the original's record, so the usual cause is a wrong URL.
type noRecordError struct{}

func (noRecordError) Error() string {
	return "the object store has no intact record of this cluster, so this node neither uploads nor deletes objects. " +
		"Check that its --object-store is the right URL. Only if it is, run chorale objects --take-over"
}

func (noRecordError) Unwrap() error { return ErrFenced }

// CheckOwner returns ErrFenced unless this node may delete and replace objects. It asks the store each time.
func (ol *Offloader) CheckOwner(ctx context.Context) error {
	s := ol.o
	if s.Client == nil {
		return ErrNoObjectStore
	}
	owner, err := fence.ReadOwner(ctx, s.Client, s.Cluster())
	switch {
	case err != nil || owner.Has(s.Site):
		return err
	case owner == nil && !ol.hasOwned():
		return errNoOwner
	case owner == nil:
		return noRecordError{}
	}
	return ErrFenced
}

// HasOtherOwner reports whether the store lists other nodes as the owner. It gives the leader vouchTime to add this
// node. It returns false if the store fails or has lost its record. A backup gets the result, because the backup of a
// clone must not unpin objects.
func (ol *Offloader) HasOtherOwner(ctx context.Context) (other bool) {
	s := ol.o
	if s.Client == nil {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, vouchTime)
	defer cancel()
	wait.Until(ctx, sitesEvery, func() bool {
		if owner, err := fence.ReadOwner(ctx, s.Client, s.Cluster()); err == nil {
			other = owner != nil && !owner.Has(s.Site)
		}
		return !other
	})
	return other
}

// hasOwned reports whether this cluster has ever been the owner. Until then it uploads nothing, because the owner of
// its directory could be a copy.
func (ol *Offloader) hasOwned() bool {
	return ol.o.History.Manifest().Bucket.Owner == ol.o.Cluster()
}

// TakeOver makes this node the owner of the cluster's objects, and so fences all other copies of the cluster. The
// leader then adds the other members.
func (ol *Offloader) TakeOver(ctx context.Context) error {
	if err := ol.CheckOwner(ctx); !errors.Is(err, ErrFenced) {
		return err
	}
	s := ol.o
	return fence.WriteOwner(ctx, s.Client, s.Cluster(), fence.Owner{s.Node: s.Site})
}

// pins returns the pins that list objects of this cluster.
func (ol *Offloader) pins(ctx context.Context) ([]fence.Pin, error) {
	pins, err := fence.Pins(ctx, ol.o.Client)
	cluster := ol.o.Cluster()
	return slices.DeleteFunc(pins, func(p fence.Pin) bool {
		return !slices.ContainsFunc(p.Keys, func(key string) bool { return manifest.Owns(cluster, key) })
	}), err
}

// Unpin removes a pin that holds objects of this cluster. So a restored cluster can't unpin the backups of the former
// one. While a pin is damaged, Unpin removes any pin.
func (ol *Offloader) Unpin(ctx context.Context, name string) error {
	if err := ol.CheckOwner(ctx); err != nil {
		return err
	}
	switch pins, err := ol.pins(ctx); {
	case errors.Is(err, cold.ErrDamaged):
	case err != nil:
		return err
	case !slices.ContainsFunc(pins, func(p fence.Pin) bool { return p.Name == name }):
		return ErrNoPin
	}

	existed, err := fence.Unpin(ctx, ol.o.Client, name)
	if err == nil && !existed {
		return ErrNoPin
	}
	return err
}

// deleteObjects is the only way in which a node deletes objects. It fails unless the node is an owner, and the
// cluster needs none of the objects. It spares the objects that are pinned, and returns the pins that hold them.
func (ol *Offloader) deleteObjects(
	ctx context.Context, keys []string,
) (deleted []string, blocking []fence.Pin, err error) {
	if len(keys) == 0 {
		return nil, nil, nil
	}
	if err := ol.checkUnneeded(keys); err != nil {
		return nil, nil, err
	}
	if err := ol.CheckOwner(ctx); err != nil {
		return nil, nil, err
	}
	pins, err := ol.pins(ctx)
	if err != nil {
		return nil, nil, err
	}

	pinned, spared := fence.PinnedKeys(pins), map[string]bool{}
	for _, key := range keys {
		if pinned[key] {
			spared[key] = true
			continue
		}
		if err := ol.o.Client.Delete(ctx, key); err != nil {
			return deleted, nil, err
		}
		deleted = append(deleted, key)
	}

	return deleted, slices.DeleteFunc(pins, func(p fence.Pin) bool {
		return !slices.ContainsFunc(p.Keys, func(key string) bool { return spared[key] })
	}), nil
}

// checkUnneeded returns an error unless each key belongs to this cluster, and is an orphan or has been retired for long
// enough. A caller may have chosen the keys from an older manifest, because no edit makes such an object needed again.
func (ol *Offloader) checkUnneeded(keys []string) error {
	cluster, bucket := ol.o.Cluster(), ol.o.History.Manifest().Bucket
	needed := make(map[string]int64, len(keys)) // Orphans takes sizes, but doesn't use them
	for _, key := range keys {
		needed[key] = 0
	}

	for _, key := range bucket.Orphans(cluster, needed) {
		delete(needed, key)
	}
	for _, r := range bucket.Retired {
		if _, asked := needed[r.Key]; asked && manifest.Owns(cluster, r.Key) && ol.isDue(r) {
			delete(needed, r.Key)
		}
	}

	if len(needed) > 0 {
		return fmt.Errorf("no object was deleted, because %s may still be needed: report this bug if it persists",
			slices.Min(slices.Collect(maps.Keys(needed))))
	}
	return nil
}

// keepOwner runs on the leader until ctx ends. It keeps the sites of the members in the owner's record.
func (ol *Offloader) keepOwner(ctx context.Context, propose func(context.Context, any) error) {
	const task = "confirm that this cluster owns its objects"
	defer ol.noteProblem(task, nil)

	var sites map[string]string
	var next time.Time
	begun, failures := time.Now(), 0
	wait.Until(ctx, sitesEvery, func() bool {
		current := ol.o.Sites()
		if maps.Equal(current, sites) && time.Now().Before(next) {
			return false
		}

		err := ol.updateOwner(ctx, current, propose)
		if ctx.Err() != nil || (errors.Is(err, ErrFenced) && time.Since(begun) < vouchTime) {
			return false
		}

		ol.report(task, err)
		pause := ol.o.ListEvery
		if err != nil {
			failures++
			pause = backoff(failures, minObjectPause, ageEvery)
		}
		sites, next = current, time.Now().Add(pause)
		return false
	})
}

// updateOwner writes the sites of the members to the owner record, unless this cluster is fenced. It can be repeated
// after any failure, also by another leader.
func (ol *Offloader) updateOwner(
	ctx context.Context, sites map[string]string, propose func(context.Context, any) error,
) error {
	s := ol.o
	old, err := fence.ReadOwner(ctx, s.Client, s.Cluster())
	if err != nil {
		return err
	}

	// One member at a recorded site proves that this is the original cluster. Without one, Next returns nil.
	next := old.Next(sites)
	if old == nil && !ol.hasOwned() {
		next = fence.Owner{s.Node: s.Site}.Next(sites)
	}
	switch {
	case next == nil && !ol.hasOwned():
		return fmt.Errorf("it uploads nothing: %w", ErrFenced)
	case next == nil && old == nil:
		return noRecordError{}
	case next == nil:
		return fmt.Errorf("it deletes none of them: %w", ErrFenced)
	case !maps.Equal(next, old):
		err = fence.WriteOwner(ctx, s.Client, s.Cluster(), next)
	}
	if err != nil || ol.hasOwned() {
		return err
	}

	// Note the first ownership in the manifest. From then on, a missing record fences instead of inviting a new owner.
	_, uptime := s.Clock()
	edit := segments.ObjectEdit{Version: ol.o.History.Manifest().Bucket.Version, Uptime: uptime, Owner: s.Cluster()}
	if propose(ctx, edit) != nil {
		return errTryAgain
	}
	return nil
}

// keepPin runs on the leader. It pins the objects of a former cluster, and returns when all of them are copied. It
// replaces the pin only after progress, so a cluster that is stuck doesn't delay the former cluster's erasures forever.
// The former cluster is the one from whose backup this one was restored. Add only widens the pin, and Replace can
// narrow it.
func (ol *Offloader) keepPin(ctx context.Context) {
	ctx, done := context.WithCancel(ctx)
	defer done()
	s := ol.o
	var pinned int
	var written time.Time
	ol.repeat(ctx, "update this cluster's pin", func() (bool, error) {
		pin := fence.Borrowed(s.Cluster(), ol.o.History.Manifest().Bucket)
		left := len(pin.Keys)
		if (left == 0 && !ol.hasOwned()) || (left > 0 && (left == pinned || time.Since(written) < s.ListEvery)) {
			return false, nil
		}

		err := ol.CheckOwner(ctx)
		switch {
		case left > 0 && (pinned == 0 || err != nil): // a copy must not release what its original needs
			err = pin.Add(ctx, s.Client)
		case err == nil:
			err = pin.Replace(ctx, s.Client)
		default:
			return false, errTryAgain // keepOwner reports why
		}
		if err != nil {
			return false, err
		}

		pinned, written = left, time.Now()
		if left == 0 {
			done()
		}
		return false, nil
	})
}
