package repair

import (
	"errors"
	"slices"

	"chorale/segments"
	"chorale/segments/files"
)

// This file deletes obsolete downloads. After an erasure has rewritten the data files, the old bytes can remain in an
// unfinished download, so erasure.Purger calls PurgeDownloads until it succeeds.

// ErrStrayDownload means that there is still a download of a file that has left the manifest.
var ErrStrayDownload = errors.New("the download of a replaced file hasn't ended")

// PurgeDownloads durably deletes the unfinished downloads of files that have left the manifest. It returns
// ErrStrayDownload if one of them is in progress.
func (rp *Repairer) PurgeDownloads() error {
	for name := range rp.fetcher.downloads.Names() {
		if slices.ContainsFunc(rp.o.History.Manifest().Files, func(f segments.FileMeta) bool { return f.Name() == name }) {
			continue
		}
		if err := rp.fetcher.discard(name); err != nil {
			return err
		}
		if rp.fetcher.downloads.Names()[name] {
			return ErrStrayDownload
		}
	}
	return rp.o.Root.SyncDir(files.DownloadsDir)
}

// Shed deletes the files and the unfinished downloads that are obsolete in a listing of the leader's manifest. It is
// for a node whose disk is too full to store the log entries that would delete them. For lastIndex, see
// segments.History.Shed.
func (rp *Repairer) Shed(l segments.Listing, lastIndex uint64) error {
	errs := []error{rp.o.History.Shed(l, lastIndex)}
	for name := range rp.fetcher.downloads.Names() {
		if l.IsAhead(lastIndex) && l.Obsolete(name) {
			errs = append(errs, rp.fetcher.discard(name))
		}
	}
	return errors.Join(errs...)
}
