package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"chorale/objects"
	"chorale/objects/cold"
	"chorale/segments"
	"chorale/segments/files"
)

// OpenStore opens the object store with the URL that a backup has recorded.
type OpenStore func(url string) (objects.Store, error)

// own returns the files of a manifest that are in the directory of the backup.
func (d Description) own(m segments.Manifest) segments.Manifest {
	if d.ObjectStore == "" {
		return m
	}
	return segments.Manifest{Files: slices.DeleteFunc(slices.Clone(m.Files), func(f segments.FileMeta) bool {
		_, stored := m.Store.Objects[f.Hash]
		return stored
	})}
}

// checkListed returns an error unless the store has all objects of a manifest.
func checkListed(ctx context.Context, store objects.Store, m segments.Manifest) error {
	lost, err := cold.Lost(ctx, m, store.List)
	switch {
	case err != nil:
		return fmt.Errorf("list the objects in %s: %w", store, err)
	case len(lost) > 0:
		return fmt.Errorf("%s lacks %d of the %d objects that the backup needs, such as %s with messages %d to %d",
			store, len(lost), len(m.Store.Objects), m.Store.Objects[lost[0].Hash].Key, lost[0].First, lost[0].Last)
	}
	return nil
}

// checkObject is like check, but reads the file from the object store.
func checkObject(ctx context.Context, store objects.Store, key string, f segments.FileMeta) error {
	body, err := store.Get(ctx, key, 0, f.Bytes)
	if errors.Is(err, objects.ErrNotFound) {
		return fs.ErrNotExist
	} else if err != nil {
		return err
	}
	defer body.Close()
	sum := files.NewDigest()
	if _, err := io.Copy(sum, body); err != nil {
		return err
	}
	if err := sum.Check(f); err != nil {
		return fmt.Errorf("%w: object %s: %w", ErrDamaged, key, err)
	}
	return nil
}
