package cold

import (
	"context"
	"fmt"
	"io"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// This file keeps the complete indexes of cold files in the cache.
//
// A reader of one topic needs three requests for a cold file: a page of the topic index, a page of the block index, and
// then its blocks. The clients of a crowd share few pages, so the indexes cause two thirds of its requests. But the
// indexes are only a few percent of a file, and lie together at its end. The cache copies that end into an index file.
//
// Index files aren't slabs, because one reader of everything would push them out, and the node would have to fetch them
// again. Instead, the newest cold files get them, as long as they fit into half of the cache. For example, if the
// indexes are 3 %, a cache of 1 GiB has those of the newest 17 GiB. The slabs get all the space that index files don't
// use, and have the pages that readers need from older files.

const (
	// Index files take at most 1/indexShare of the cache.
	indexShare = 2
	// They also leave readAheadBytes to the slabs. Readers and merges request 32 MiB ahead, and those bytes must still be
	// in the cache when they are needed. Only tests have a cache that is smaller than this.
	readAheadBytes = 64 << 20
	// maxIndexBytes limits one index file, because it is verified in memory.
	maxIndexBytes = 64 << 20
)

// indexRoom returns how many bytes of a cache the index files may take.
func indexRoom(cacheBytes int64) int64 {
	if cacheBytes < readAheadBytes {
		return cacheBytes / indexShare
	}
	return min(cacheBytes/indexShare, cacheBytes-readAheadBytes)
}

// span is a range of bytes in a data file. The zero value is empty.
type span struct{ off, bytes int64 }

func (s span) has(off int64) bool { return s.off <= off && off < s.off+s.bytes }

// indexSpan returns where a file has its indexes and their directory.
func indexSpan(f *format.File) span {
	off := f.Footer.Sections[0].Off
	return span{off, f.Size - format.FooterBytes - off}
}

func indexPath(file manifest.Hash) string { return fmt.Sprintf("%s/%x.index", CacheDir, file[:]) }

// IndexBytes returns the size of the indexes of the given files.
func IndexBytes(of []manifest.FileMeta, b manifest.Bucket) (bytes int64) {
	for _, meta := range of {
		if f, err := b.Objects[meta.Hash].Open(meta); err == nil {
			bytes += indexSpan(f).bytes
		}
	}
	return bytes
}

// ChooseIndexes decides which of the cold files get an index file, and deletes all other index files. It returns the
// chosen files that have none yet, which the caller should pass to CopyIndexes.
func (c *Client) ChooseIndexes(newestFirst []manifest.FileMeta, b manifest.Bucket) (missing []manifest.FileMeta) {
	room := indexRoom(c.cache.limit)
	tooLarge := min(room, maxIndexBytes) + 1

	// After the first file that doesn't fit, room stays negative. If a smaller and older file could take the rest, its
	// indexes would be deleted and fetched again whenever that rest changes.
	chosen := map[manifest.Hash]bool{}
	var wanted int64
	for _, meta := range newestFirst {
		f, err := b.Objects[meta.Hash].Open(meta)
		if err != nil { // the file has just left the manifest
			continue
		}
		bytes := indexSpan(f).bytes
		wanted += bytes
		if bytes < tooLarge {
			room -= bytes
			chosen[meta.Hash] = room >= 0
		}
	}

	c.cache.writing.Lock()
	defer c.cache.writing.Unlock()
	c.cache.keepIndexes(func(file manifest.Hash) bool { return chosen[file] })

	c.cache.mu.Lock()
	defer c.cache.mu.Unlock()
	c.cache.wantedIndexBytes = wanted
	for _, meta := range newestFirst {
		if _, cached := c.cache.indexes[meta.Hash]; chosen[meta.Hash] && !cached {
			missing = append(missing, meta)
		}
	}
	return missing
}

// CopyIndexes verifies the indexes of a file that ChooseIndexes has returned, and writes its index file. source is the
// local copy of the file, or its object. Readers don't wait for the copy: until it is done, they request their pages.
func (c *Client) CopyIndexes(ctx context.Context, meta manifest.FileMeta, o manifest.Object, source io.ReaderAt) error {
	f, err := o.Open(meta)
	if err != nil {
		return err
	}

	// One request at a time, no larger than a reader's, leaves nearly all of the store's capacity to the readers.
	at := indexSpan(f)
	b := make([]byte, at.bytes)
	for done := int64(0); done < at.bytes; done += maxRun {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		piece := b[done:min(done+maxRun, at.bytes)]
		if n, err := source.ReadAt(piece, at.off+done); n < len(piece) {
			return err
		}
	}

	for _, section := range f.Footer.Sections {
		if got := message.Sum(b[section.Off-at.off:][:section.Bytes]); got != section.Sum {
			return partError{section, got}
		}
	}
	return c.cache.putIndex(meta.Hash, at, b)
}

// putIndex writes an index file, unless the cache doesn't accept it.
func (c *cache) putIndex(file manifest.Hash, at span, b []byte) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	if _, cached := c.indexes[file]; cached || !c.accepts(file) || !c.makeRoom(at.bytes) {
		return nil
	}

	if err := writeUnsynced(c.fs, indexPath(file), b); err != nil {
		_ = c.fs.Remove(indexPath(file)) // if this fails, an erasure or the next start deletes the file
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.indexes[file] = at
	c.indexBytes += at.bytes
	c.bytes += at.bytes
	return nil
}

func writeUnsynced(fsys disk.FS, name string, b []byte) error {
	if err := fsys.MkdirAll(CacheDir); err != nil {
		return err
	}
	f, err := fsys.Create(name)
	if err != nil {
		return err
	}
	defer f.Close() // if this loses bytes, their checksums show it

	_, err = f.Write(b)
	return err
}

// getIndex reads a part at an offset of an index file into dst. If that fails, it returns false, and deletes a file
// that is lost or damaged. It opens the file each time, because there can be more index files than file descriptors.
func (c *cache) getIndex(file manifest.Hash, off int64, sum uint32, dst []byte) bool {
	f, err := c.fs.Open(indexPath(file))
	if disk.IsShortage(err) { // a crowd can use up the file descriptors, just when it needs the indexes most
		return false
	}
	if err == nil {
		n, _ := f.ReadAt(dst, off)
		_ = f.Close()
		if n == len(dst) && message.Sum(dst) == sum {
			return true
		}
	}

	c.writing.Lock()
	defer c.writing.Unlock()
	c.keepIndexes(func(other manifest.Hash) bool { return other != file })
	return false
}

// keepIndexes deletes the index files for which keep returns false. The caller holds c.writing.
func (c *cache) keepIndexes(keep func(manifest.Hash) bool) {
	for file, at := range c.indexes {
		if keep(file) {
			continue
		}

		c.mu.Lock()
		delete(c.indexes, file)
		c.indexBytes -= at.bytes
		c.bytes -= at.bytes
		c.mu.Unlock()
		_ = c.fs.Remove(indexPath(file)) // if this fails, an erasure or the next start deletes the file
	}
}

func (c *cache) uncachedIndexBytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wantedIndexBytes - c.indexBytes
}
