package repair

import (
	"context"
	"errors"
	"slices"

	"chorale/segments"
	"chorale/segments/files"
	"chorale/segments/objects/cold"
)

// ErrStrayDownload means that there is still a download of a file that has left the manifest.
var ErrStrayDownload = errors.New("the download of a replaced file hasn't ended")

// PurgeDownloads durably deletes the unfinished downloads of files that have left the manifest. It returns
// ErrStrayDownload if one of them is in progress.
func (k *Keeper) PurgeDownloads() error {
	for name := range k.fetcher.downloads.Names() {
		if slices.ContainsFunc(k.o.History.Manifest().Files, func(f segments.FileMeta) bool { return f.Name() == name }) {
			continue
		}
		if err := k.fetcher.discard(name); err != nil {
			return err
		}
		if k.fetcher.downloads.Names()[name] {
			return ErrStrayDownload
		}
	}
	return k.o.Root.SyncDir(files.DownloadsDir)
}

// PurgeCache durably deletes the cache of the object store, also if an earlier start of the node has left it.
func (k *Keeper) PurgeCache() error {
	if k.o.Objects.Client == nil {
		return cold.DeleteCache(k.o.Root)
	}
	return k.o.Objects.Client.ClearCache(func(file segments.Hash) bool {
		_, listed := k.o.History.Manifest().Bucket.Objects[file]
		return listed
	})
}

// PurgeObjects deletes the orphans of the object store, if this node has one.
func (k *Keeper) PurgeObjects(ctx context.Context) error {
	s := k.o.Objects
	if s.Client == nil {
		return nil
	}
	sizes, err := s.Client.List(ctx, s.Cluster())
	if err != nil {
		return err
	}
	for _, key := range k.o.History.Manifest().Bucket.Orphans(s.Cluster(), sizes) {
		if err := s.Client.Delete(ctx, key); err != nil {
			return err
		}
	}
	return nil
}
