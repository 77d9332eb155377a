package offload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"chorale/node/status/failure"
	"chorale/segments"
	"chorale/segments/manifest"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/fence"

	"golang.org/x/sync/errgroup"
)

// This file is the leader's work on the object store. Each round deletes and uploads some objects, and then commits
// one edit of the manifest that records both. An object is retired when its file leaves the manifest. It is deleted
// after a delay, unless a backup or a restored cluster has pinned it.
//
// A clone of a cluster has the same ID, so a record in the store says which of them owns the objects (keepOwner). A
// cluster uploads nothing until it has been the owner once (hasOwned). A restored cluster borrows the objects of its
// predecessor, and pins them (keepPin) until it has uploaded its own copies.

const (
	// One manifest edit records up to maxUploads new objects and maxDeletions deleted ones.
	maxUploads, maxDeletions = 16, 256
	// The uploads of one edit end with the file that reaches batchBytes. Until the edit is committed, no node can delete
	// its copies of these files, and a new leader would upload them again.
	batchBytes = 2 << 30
	// skipTime is how long a file stays at the end of the queue after its upload has failed.
	skipTime = time.Minute
)

// errTryAgain is the result of a step that has failed through no fault of the store.
var errTryAgain = errors.New("try again")

// Upload runs on the leader until ctx ends. It copies settled files to the object store and records them in the
// manifest. It also deletes retired objects when their delay has passed, and keeps the records of package fence.
//
// The function settled returns the files that compaction has finished with. For propose, see leader.Proposer.
func (ol *Offloader) Upload(
	ctx context.Context, settled func(segments.Manifest) []segments.FileMeta, propose func(context.Context, any) error,
) {
	if ol.o.Client == nil {
		return
	}

	var records sync.WaitGroup // they must not wait for long uploads
	defer records.Wait()
	records.Go(func() { ol.keepOwner(ctx, propose) })
	records.Go(func() { ol.keepPin(ctx) })

	failed := map[segments.Hash]time.Time{} // when the upload of a file last failed
	pinned := map[string]oldestPin{}        // by key; it saves reading the pins in each round
	defer ol.noteProblem(expiryTask, nil)
	ol.repeat(ctx, "update the object store", func() (bool, error) {
		if !ol.hasOwned() {
			return false, nil
		}
		maps.DeleteFunc(pinned, func(_ string, h oldestPin) bool { return time.Since(h.seen) > ol.o.ListEvery })
		maps.DeleteFunc(failed, func(_ segments.Hash, t time.Time) bool { return time.Since(t) > skipTime })

		m := ol.o.History.Manifest()
		deleted, deleteErr := ol.deleteRetired(ctx, m.Bucket, pinned) // first, because the store may be full
		ol.report(expiryTask, forgottenPin(m.Bucket, pinned))
		added, uploadErr := ol.uploadAll(ctx, m.Bucket, ol.toUpload(m, settled(m), failed), failed)
		err := cmp.Or(uploadErr, deleteErr)

		// The delay of a retired object begins with the next edit, so that needs an edit even if nothing else does.
		newlyRetired := func(r manifest.Retired) bool { return r.Since == 0 }
		if len(added)+len(deleted) == 0 && !slices.ContainsFunc(m.Bucket.Retired, newlyRetired) {
			return false, err
		}
		_, uptime := ol.o.Clock()
		refused := propose(ctx, segments.ObjectEdit{Version: m.Bucket.Version, Uptime: uptime, Add: added, Deleted: deleted})
		// An erasure can change the list during the uploads, and the leader can be handing over.
		if err == nil && (errors.Is(refused, manifest.ErrOutdated) || errors.Is(refused, failure.ErrUnavailable) ||
			errors.Is(refused, failure.ErrUnknown)) {
			return false, errTryAgain
		}
		return refused == nil, cmp.Or(err, refused)
	})
}

// toUpload returns the next files to upload. These files either have no object yet, or their object
// belongs to another cluster.
func (ol *Offloader) toUpload(
	m segments.Manifest, settled []segments.FileMeta, failed map[segments.Hash]time.Time,
) []segments.FileMeta {
	cluster := ol.o.Cluster()
	due := map[segments.Hash]bool{}
	for _, f := range settled {
		due[f.Hash] = true
	}

	var fresh, borrowed, again []segments.FileMeta
	for _, f := range ol.o.History.Files() {
		switch o, stored := m.Bucket.Objects[f.Hash]; {
		case manifest.Owns(cluster, o.Key), !stored && !(due[f.Hash] && f.Here):
		case !failed[f.Hash].IsZero():
			again = append(again, f.FileMeta)
		case stored:
			borrowed = append(borrowed, f.FileMeta)
		default:
			fresh = append(fresh, f.FileMeta)
		}
	}
	return firstBatch(slices.Concat(fresh, borrowed, again))
}

// firstBatch returns as many of the first files as one edit records.
func firstBatch(files []segments.FileMeta) []segments.FileMeta {
	n := 0
	for bytes := int64(0); n < min(len(files), maxUploads) && bytes < batchBytes; n++ {
		bytes += files[n].Bytes
	}
	return files[:n]
}

// uploadAll uploads files, and returns the uploads that succeeded. It starts no further upload after a failure.
func (ol *Offloader) uploadAll(
	ctx context.Context, s manifest.Bucket, files []segments.FileMeta, failed map[segments.Hash]time.Time,
) (added []manifest.Upload, err error) {
	if len(files) == 0 {
		return nil, nil
	}

	suffix := ""
	switch err := ol.CheckOwner(ctx); {
	case err == noRecordError{}: // the other nodes wouldn't find the objects; keepOwner reports it
		return nil, errTryAgain
	case errors.Is(err, ErrFenced): // a copy and its original must not write the same key
		suffix = "-" + ol.o.Site
	case err != nil:
		return nil, err
	}

	var mu sync.Mutex // guards added and failed
	g, failing := errgroup.WithContext(ctx)
	g.SetLimit(maxTransfers)
	for _, f := range files {
		g.Go(func() error {
			if failing.Err() != nil {
				return nil
			}
			o, err := ol.upload(ctx, f, s.Key(ol.o.Cluster(), f)+suffix)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[f.Hash] = time.Now()
			} else {
				added = append(added, manifest.NewUpload(f, o))
			}
			return ol.unlessReplaced(f, err)
		})
	}

	err = g.Wait()
	slices.SortFunc(added, func(a, b manifest.Upload) int { return cmp.Compare(a.Key, b.Key) })
	return added, err
}

// unlessReplaced returns errTryAgain instead of the error of a transfer if its file has left the manifest meanwhile. A
// merge, an erasure or retention can do that at any time.
func (ol *Offloader) unlessReplaced(f segments.FileMeta, err error) error {
	if err != nil && ol.o.History.Manifest().Index(f) < 0 {
		return errTryAgain
	}
	return err
}

// upload writes a file to the store and verifies the object. If the local file is damaged, it gets repaired.
func (ol *Offloader) upload(ctx context.Context, f segments.FileMeta, key string) (manifest.Object, error) {
	ol.uploading.Store(&f, nil) // before OpenFile, so that PurgeObjects sees each upload that gets its file
	defer ol.uploading.Delete(&f)

	file, _, err := ol.o.History.OpenFile(f.Hash)
	if err != nil {
		return manifest.Object{}, err
	}
	defer file.Close()

	source := io.ReaderAt(file)
	if _, borrowed := ol.o.History.Manifest().Bucket.Objects[f.Hash]; borrowed {
		source = cold.Remote{ReaderAt: file}
	}

	// An upload can wait for the store for minutes, and must not keep a replaced file on the disk for that long. But it
	// must not abandon a running request. An erasure waits for the upload to end, and then lists the store. It would
	// miss an object that appears later.
	listed := func() bool { return ol.o.History.Manifest().Index(f) >= 0 }
	o, err := ol.o.Client.UploadWhile(ctx, listed, key, f, source)
	if errors.Is(err, cold.ErrBadSource) {
		_ = ol.o.VerifyFile(ctx, f) // gets the file replaced; err already reports the damage
	}
	return o, err
}

// isDue reports whether an object has been retired for as long as readers and backups may need it.
func (ol *Offloader) isDue(r manifest.Retired) bool {
	_, uptime := ol.o.Clock()
	return r.Since != 0 && uptime-r.Since >= int64(ol.o.DeleteAfter)
}

// deleteRetired deletes the retired objects whose delay has passed, and returns their keys. If a retired object belongs
// to another cluster, deleteRetired returns its key without deleting it, so that the manifest forgets it.
// It skips the keys in pinned, and adds those that it finds pinned.
func (ol *Offloader) deleteRetired(
	ctx context.Context, s manifest.Bucket, pinned map[string]oldestPin,
) ([]string, error) {
	var foreign, due []string
	for _, r := range s.Retired {
		switch {
		case len(foreign)+len(due) == maxDeletions:
		case !manifest.Owns(ol.o.Cluster(), r.Key):
			foreign = append(foreign, r.Key)
		case ol.isDue(r) && pinned[r.Key].seen.IsZero():
			due = append(due, r.Key)
		}
	}

	deleted, blocking, err := ol.deleteObjects(ctx, due)
	now := time.Now()
	// The oldest pin comes last, and so overwrites the others.
	slices.SortFunc(blocking, func(a, b fence.Pin) int { return b.Time.Compare(a.Time) })
	for _, p := range blocking {
		for _, key := range p.Keys {
			pinned[key] = oldestPin{pin: p.Name, renewed: p.Time, seen: now}
		}
	}
	if errors.Is(err, ErrFenced) {
		err = nil // keepOwner reports it
	}
	return append(foreign, deleted...), err
}

// oldestPin describes the oldest pin of an object.
type oldestPin struct {
	pin           string
	renewed, seen time.Time
}

const (
	expiryTask = "delete old objects"
	// forgottenAfter is the age from which nobody may need a pin any more. It is enough for monthly backups.
	forgottenAfter = 35 * 24 * time.Hour
)

// forgottenPin returns an error if an old pin keeps a retired object. A restore drill leaves such a pin, and so does a
// backup that was killed or destroyed. Expired messages would stay in the store forever.
func forgottenPin(s manifest.Bucket, pinned map[string]oldestPin) error {
	for _, r := range s.Retired {
		if h, ok := pinned[r.Key]; ok && time.Since(h.renewed) > forgottenAfter {
			return fmt.Errorf("a pin from %s keeps them: chorale objects shows which backup or restored cluster has that pin. "+
				"Take that backup again, or run chorale objects --unpin %s if the backup or cluster no longer exists",
				h.renewed.Format(time.DateOnly), h.pin)
		}
	}
	return nil
}
