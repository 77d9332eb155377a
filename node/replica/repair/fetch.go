package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/segments"
	"chorale/segments/files"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file downloads one data file, which Repairer.Repair has chosen. A file of the manifest has the same bytes
// everywhere, so each piece can come from another node or from the object store, and a download can resume after a
// restart. The hash is checked when the complete file is installed.

const (
	// pieceBytes is how much one request asks for. If a request exceeds pieceTimeout, the fetcher asks another node.
	pieceBytes   = 1 << 20
	pieceTimeout = 10 * time.Second
	// If a piece takes longer than slowPiece, the next node sends the next one, and the slow node becomes a suspect. If
	// this node's own link is slow, the nodes merely take turns.
	slowPiece = time.Second
	// After a node fails, the fetcher skips it for a pause that grows from minNodePause to maxNodePause. After the pause,
	// the fetcher still prefers other nodes until the failure is older than suspectTime.
	minNodePause, maxNodePause = 250 * time.Millisecond, 5 * time.Second
	suspectTime                = time.Minute
)

var (
	// errReplaced cancels the fetch of a file that the manifest no longer names.
	errReplaced = errors.New("the file is no longer needed")
	errNoPeer   = errors.New("no other node is known")
	errSlow     = fmt.Errorf("it did not send %d bytes within %v", pieceBytes, pieceTimeout)
)

// Peers reaches other nodes. It is safe for concurrent use.
type Peers interface {
	// Others returns the nodes that may have files.
	Others() []raft.ServerID
	// Fetch writes length bytes of another node's data file to w, starting at offset. The error wraps
	// segments.ErrNotHere if that node doesn't have the file, and segments.ErrCorrupt if its copy is too
	// short or unreadable.
	Fetch(ctx context.Context, from raft.ServerID, h segments.Hash, offset, length int64, w io.Writer) error
}

// storeID stands for the object store in a list of nodes. It is not a valid node ID.
const storeID = "(object store)"

// withObjects adds the object store to the nodes that may have files.
type withObjects struct {
	Peers
	history *segments.History
}

func (p withObjects) Others() []raft.ServerID { return append(p.Peers.Others(), storeID) }

func (p withObjects) Fetch(
	ctx context.Context, from raft.ServerID, h segments.Hash, offset, length int64, w io.Writer,
) error {
	if from != storeID {
		return p.Peers.Fetch(ctx, from, h, offset, length, w)
	}
	f, _, err := p.history.OpenFile(h)
	if err != nil {
		return err
	}
	defer f.Close()

	b := make([]byte, length)
	if n, err := f.ReadAt(b, offset); n < len(b) {
		return err
	}
	_, err = w.Write(b)
	return err
}

// fetcher copies files from other nodes. It is safe for concurrent use.
type fetcher struct {
	peers     Peers
	downloads *files.Downloads
	install   func(*files.Download) error
	// receiving, if not nil, is called after each piece that a node has sent, even if it could not be written.
	receiving func(m segments.FileMeta, leftBytes int64)
	limit     disk.Limiter
	log       hclog.Logger

	// mu guards the fields below.
	mu     sync.Mutex
	failed map[raft.ServerID]nodeFailure
	counts Counts
}

// nodeFailure describes the failures of a node since it last sent something.
type nodeFailure struct {
	times int // 0 if it was only slow
	last  time.Time
	err   error
}

// Counts holds the fetch statistics since the node started.
type Counts struct {
	Active   int   // fetches in progress
	Files    int64 // files that were fetched
	Received int64 // bytes
	Dropped  int64 // bytes that were discarded, including those from before a restart
}

func newFetcher(
	peers Peers, downloads *files.Downloads, install func(*files.Download) error, rate int64, log hclog.Logger,
) *fetcher {
	return &fetcher{
		peers: peers, downloads: downloads, install: install, limit: disk.NewLimiter(rate), log: log,
		failed: make(map[raft.ServerID]nodeFailure),
	}
}

func (f *fetcher) Counts() Counts {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.counts
}

func (f *fetcher) count(update func(c *Counts)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	update(&f.counts)
}

// discard deletes an unfinished download that is not in progress.
func (f *fetcher) discard(name string) error {
	bytes, err := f.downloads.Remove(name)
	f.count(func(c *Counts) { c.Dropped += bytes })
	return err
}

// fetch downloads the rest of a file and installs the file. If the download fails, fetch keeps the received bytes for
// the next call, unless ctx was canceled with errReplaced. badCopies is the number of damaged copies received so far.
// It rotates the list of nodes, so that the next copy comes from a different node.
func (f *fetcher) fetch(ctx context.Context, m segments.FileMeta, badCopies int) error {
	nodes, err := f.nodes(int(m.Hash[0])+badCopies, badCopies > 0)
	// A download that is already complete needs no node.
	if begun, _ := f.downloads.Begun(m); err != nil && begun < m.Bytes {
		return err
	}
	return f.fetchFrom(ctx, m, sources{nodes: nodes, mayMix: badCopies == 0}, f.limit)
}

// sources are the nodes to ask for a file, in order.
type sources struct {
	nodes []raft.ServerID
	// mayMix allows leaving a node that is only slow. After a damaged copy, that could spoil each further one.
	mayMix bool
}

// fetchFrom is like fetch, but asks only the given nodes.
func (f *fetcher) fetchFrom(ctx context.Context, m segments.FileMeta, from sources, limit disk.Limiter) error {
	d, err := f.downloads.Resume(m)
	if err != nil {
		return err
	}

	f.count(func(c *Counts) {
		c.Active++
		c.Dropped += d.Dropped
	})
	defer f.count(func(c *Counts) { c.Active-- })
	if d.Resumed > 0 {
		f.log.Info("resuming the fetch of a file", "file", m.Name(), "at", d.Resumed, "of", m.Bytes)
	}

	if err := f.download(ctx, d, from, limit); err != nil {
		if d.Offset() > 0 && !errors.Is(err, errReplaced) {
			return errors.Join(err, d.Keep())
		}
		f.count(func(c *Counts) { c.Dropped += d.Offset() })
		return errors.Join(err, d.Drop())
	}

	err = f.install(d)
	f.count(func(c *Counts) {
		if err == nil {
			c.Files++
		} else if errors.Is(err, segments.ErrBadCopy) {
			c.Dropped += m.Bytes
		}
	})
	return err
}

// nodes returns the nodes in the order in which to ask them for a file. startIndex rotates the list to
// spread the load. Nodes that were slow or failed recently come last, unless inTurn is set: after a damaged copy, such
// a node may have the only intact one. If no node is available, the error says why.
func (f *fetcher) nodes(startIndex int, inTurn bool) (nodes []raft.ServerID, err error) {
	others := f.peers.Others() // without the lock, because Others may lock too
	f.mu.Lock()
	defer f.mu.Unlock()

	var suspects []raft.ServerID
	err = errNoPeer
	for i := range others {
		id := others[(startIndex+i)%len(others)]
		n, failed := f.failed[id]
		switch since := time.Since(n.last); {
		case n.times > 0 && since < backoff(n.times, minNodePause, maxNodePause):
			err = n.err
		case failed && since <= suspectTime && !inTurn:
			suspects = append(suspects, id)
		default:
			nodes = append(nodes, id)
		}
	}

	if nodes = append(nodes, suspects...); len(nodes) > 0 {
		return nodes, nil
	}
	return nil, err
}

// download asks one node after the other until the file is complete.
func (f *fetcher) download(ctx context.Context, d *files.Download, from sources, limit disk.Limiter) error {
	nodes, err := from.nodes, errNoPeer
	for d.Offset() < d.Meta.Bytes {
		if len(nodes) == 0 {
			return err
		}

		p := &piece{f: f, d: d, left: min(pieceBytes, d.Meta.Bytes-d.Offset())}
		if err := limit.Wait(ctx, p.left); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		begin := time.Now()
		failed := p.fetch(ctx, nodes[0])
		wasSlow := time.Since(begin) > slowPiece
		if wasSent := failed == nil || p.diskErr != nil; wasSent && f.receiving != nil {
			f.receiving(d.Meta, d.Meta.Bytes-d.Offset())
		}
		if ctx.Err() != nil || p.diskErr != nil {
			return errors.Join(context.Cause(ctx), p.diskErr)
		}
		if failed != nil {
			err = fmt.Errorf("node %s: %w", nodes[0], failed)
			f.log.Debug("a node did not send a file", "file", d.Meta.Name(), "error", err)
			f.fail(nodes[0], err)
			nodes = nodes[1:]
			continue
		}

		f.succeed(nodes[0], wasSlow)
		if wasSlow && from.mayMix {
			nodes = append(nodes[1:], nodes[0])
		}
	}
	return nil
}

// succeed records that a node has sent a piece.
func (f *fetcher) succeed(id raft.ServerID, wasSlow bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.failed, id)
	if wasSlow {
		f.failed[id] = nodeFailure{last: time.Now()}
	}
}

// fail records the failure of a node, unless the node merely lacks an intact copy of one file.
func (f *fetcher) fail(id raft.ServerID, err error) {
	if errors.Is(err, segments.ErrNotHere) || errors.Is(err, segments.ErrCorrupt) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failed[id] = nodeFailure{f.failed[id].times + 1, time.Now(), err}
}

// piece is the part of a file that one request fetches. Its Write method appends to the download.
type piece struct {
	f       *fetcher
	d       *files.Download
	left    int64 // bytes that have not arrived
	diskErr error // error from writing to the local disk
}

func (p *piece) fetch(ctx context.Context, from raft.ServerID) error {
	ctx, cancel := context.WithTimeoutCause(ctx, pieceTimeout, errSlow)
	defer cancel()
	err := p.f.peers.Fetch(ctx, from, p.d.Meta.Hash, p.d.Offset(), p.left, p)
	switch {
	case err != nil && errors.Is(context.Cause(ctx), errSlow):
		return errSlow
	case err == nil && p.left > 0:
		return fmt.Errorf("%w: %w", segments.ErrCorrupt, io.ErrUnexpectedEOF)
	}
	return err
}

// Write implements io.Writer.
func (p *piece) Write(b []byte) (n int, err error) {
	if excess := int64(len(b)) - p.left; excess > 0 {
		return 0, fmt.Errorf("it sent %d bytes too many", excess)
	}
	p.left -= int64(len(b))
	p.f.count(func(c *Counts) { c.Received += int64(len(b)) })
	n, p.diskErr = p.d.Write(b)
	return n, p.diskErr
}

// backoff returns an exponential backoff for consecutive failures, in the range [least, most].
func backoff(failures int, least, most time.Duration) time.Duration {
	return min(least<<min(failures-1, 20), most)
}
