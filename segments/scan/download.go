package scan

import (
	"slices"

	"chorale/segments/files"
	"chorale/segments/format"
)

// This file keeps a scan of cold files from waiting for the object store while its reader is inside Load. There it
// would hold a window's memory, which readers of local files need, and its client would get no keep-alives.
//
// So each window takes two steps. First another goroutine reads the indexes, and copies the window's compressed blocks
// into memory. Then Load reserves the window and decodes them, as it does for local files.
//
// Requesting the blocks into the cache on the disk isn't enough, because other readers can push them out before Load
// needs them. The copies in memory must be limited too, so they have a Budget of their own, Scanner.Downloads. If the
// store hangs, that one runs out, which delays only other readers of cold files.

// smallDownload is the size up to which a download doesn't count against Scanner.Downloads.
const smallDownload = 64 << 10

// download has the blocks of the next window that are in the object store.
type download struct {
	end         uint32 // last seq of the window, relative to the range
	stored      map[key][]byte
	reservation *reservation // nil for a small download
}

// NeedsDownload reports whether the caller must call Download before the next Load.
func (c *Scan) NeedsDownload() bool {
	return c.remote && c.loading == nil && (c.download == nil || c.start() > c.download.end)
}

// Download prepares the next window in the background. The caller must not use the scan until it has taken it back.
func (c *Scan) Download() *Early {
	r := Range{First: c.first, Last: c.last, Files: c.Files()}
	return c.inBackground(c.q, r, c.end, func(q *Query, discarded <-chan struct{}) (*Scan, error) {
		c.q = q
		return c, c.downloadWindow(discarded)
	})
}

// OpenRemote is Open followed by Download, both in the background.
func (s *Scanner) OpenRemote(q *Query, r Range, pos uint64) *Early {
	return s.inBackground(q, r, pos, func(q *Query, discarded <-chan struct{}) (*Scan, error) {
		c, err := s.Open(q, r, pos, AheadBytes)
		if err != nil {
			return nil, err
		}
		return c, c.downloadWindow(discarded)
	})
}

// downloadWindow chooses the next window, and sets c.download.
func (c *Scan) downloadWindow(discarded <-chan struct{}) error {
	c.dropWindow()
	c.dropDownload()
	c.download = &download{}

	blocks, err := c.reserveDownload(discarded)
	if err != nil {
		return err
	}

	c.request(blocks)
	blocks = slices.Clone(blocks)
	sortBlocks(blocks, inFileOrder)
	if err := c.keepAhead(); err != nil {
		return err
	}

	c.download.stored = make(map[key][]byte, len(blocks))
	for len(blocks) > 0 {
		n := 1
		for n < len(blocks) && blocks[n].part == blocks[0].part {
			n++
		}
		if err := c.download.read(blocks[0].part.file, blocks[:n]); err != nil {
			return err
		}
		blocks = blocks[n:]
	}
	return nil
}

// reserveDownload chooses the next window, waits for the memory of its download, and returns its blocks.
func (c *Scan) reserveDownload(discarded <-chan struct{}) (_ []extent, err error) {
	for d := c.download; ; {
		d.end, err = c.chooseWindow()
		if err != nil {
			return nil, err
		}
		blocks := c.blocks[:c.estimate(d.end).blocks]

		var bytes int64
		for _, e := range blocks {
			bytes += int64(e.Stored)
		}
		if d.reservation == nil && (bytes > smallDownload || len(c.blocks) > idleBlocks) {
			d.reservation = c.Downloads.request(c.q.Tenant, bytes+int64(len(c.blocks))*extentBytes)
		}
		if d.reservation == nil || isClosed(d.reservation.granted) {
			return blocks, nil
		}

		c.closeHandles()
		if len(c.blocks) > idleBlocks {
			c.rewind() // a waiting scan has no budget for so long a list
		}
		select {
		case <-d.reservation.granted:
		case <-discarded:
			return nil, errDiscarded
		}
	}
}

// read adds blocks of one file, in file order, unless that file is local. A range can have files of both kinds.
func (d *download) read(f *files.File, blocks []extent) error {
	if f.Remote == nil {
		return nil
	}

	parts := make([]format.Part, len(blocks))
	size := 0
	for i, e := range blocks {
		parts[i] = e.Part()
		size += int(e.Stored)
	}
	buf := make([]byte, size)
	if err := f.Remote.ReadParts(parts, buf); err != nil {
		return err
	}

	for _, e := range blocks {
		d.stored[key{f, e.Off}], buf = buf[:e.Stored:e.Stored], buf[e.Stored:]
	}
	return nil
}

// dropDownload gives the memory of the download back, or withdraws the request for that memory.
func (c *Scan) dropDownload() {
	if c.download != nil && c.download.reservation != nil {
		c.Downloads.release(c.download.reservation)
	}
	c.download = nil
}

// blocksDownloads reports whether the scan has a download while other scans are waiting for the memory of theirs.
func (c *Scan) blocksDownloads() bool {
	if c.download == nil || c.download.reservation == nil {
		return false
	}
	_, waiting := c.Downloads.Stats()
	return waiting > 0
}
