package offload

import (
	"context"
	"maps"
	"slices"
	"time"

	"chorale/internal/wait"
	"chorale/segments"
	"chorale/segments/manifest"
)

// The pause between two attempts to cache the indexes of one file doubles from minIndexPause to maxIndexPause. An
// attempt that succeeds counts too. So neither a damaged object, nor a disk that is full or damages the cache, makes
// the node download the same indexes in a loop.
const minIndexPause, maxIndexPause = ageEvery, time.Hour

// attempts says how often the node has tried to cache the indexes of a file, and when it may try again.
type attempts struct {
	count int
	next  time.Time
}

// choice is the result of cold.Client.ChooseIndexes. That decodes the footer of every cold file, so it isn't repeated
// without a reason.
type choice struct {
	files         []segments.FileMeta
	complete      bool  // all chosen files had an index file
	uncachedBytes int64 // rises if the cache deletes a damaged index file
}

// stillHolds reports whether a new choice would find nothing to do.
func (c choice) stillHolds(files []segments.FileMeta, uncachedBytes int64) bool {
	sameFile := func(a, b segments.FileMeta) bool { return a.Hash == b.Hash }
	return c.complete && c.uncachedBytes == uncachedBytes && slices.EqualFunc(c.files, files, sameFile)
}

// CacheIndexes runs until ctx ends. It copies the indexes of the newest cold files into the cache, so that a reader
// needs the object store only for its blocks; see segments/objects/cold/indexes.go.
//
// It begins with a file as soon as the file may be evicted. Evict must first download the whole object, so the indexes
// normally come from the local copy. A new or restarted node fetches them from the object store.
func (ol *Offloader) CacheIndexes(ctx context.Context) error {
	s := ol.o
	if s.Client == nil || !wait.For(ctx, s.CaughtUp) {
		return nil
	}

	tried := map[segments.Hash]attempts{}
	var last choice
	ol.repeat(ctx, "cache the indexes", func() (bool, error) {
		files := s.History.ColdOrEvictable()
		uncached := s.Client.Stats().UncachedIndexes
		if last.stillHolds(files, uncached) {
			return false, nil
		}

		bucket := s.History.Manifest().Bucket
		missing := s.Client.ChooseIndexes(files, bucket)
		ol.indexChoices.Add(1)
		last = choice{files: files, complete: len(missing) == 0, uncachedBytes: uncached}
		maps.DeleteFunc(tried, func(file segments.Hash, _ attempts) bool { return bucket.Objects[file].Key == "" })

		// The network first belongs to the files that the node needs to become ready.
		if !s.History.Readable() {
			return false, nil
		}

		for _, f := range missing {
			// An outage isn't the file's fault, and must not make its pause longer.
			a := tried[f.Hash]
			if time.Now().Before(a.next) || s.Client.Down() || ctx.Err() != nil {
				continue
			}

			// Readers do without the copy, and s.Client reports a store that fails. So this is no problem of its own.
			if err := ol.copyIndexes(ctx, f, bucket.Objects[f.Hash]); err != nil {
				s.Log.Debug("can't cache the indexes of a file", "file", f.Name(), "error", err)
			}
			a.count++
			a.next = time.Now().Add(backoff(a.count, minIndexPause, maxIndexPause))
			tried[f.Hash] = a
		}
		return false, nil
	})
	return nil
}

func (ol *Offloader) copyIndexes(ctx context.Context, f segments.FileMeta, o manifest.Object) error {
	source, _, err := ol.o.History.OpenFile(f.Hash)
	if err != nil {
		return err
	}
	defer source.Close()
	return ol.o.Client.CopyIndexes(ctx, f, o, source)
}
