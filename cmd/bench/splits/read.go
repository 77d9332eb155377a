package main

import (
	"context"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"chorale/cmd/bench/laps"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/segments"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
)

// This file measures what one reader pays under a split. All files are in a simulated object store, which is a local
// directory with a delay for each request.

// These are the defaults of a node.
const (
	cacheBytes = 1 << 30
	batchBytes = 256 << 10
)

// After a reader has taken this long, its requests are no longer delayed. So its bytes and requests can still be
// counted.
const patience = 20 * time.Second

// cost is what one reader has needed.
type cost struct {
	Filter    string  `json:"filter"`
	Delivered int64   `json:"delivered_bytes"`
	Read      int64   `json:"read_bytes"`    // by the reader, from files
	Fetched   int64   `json:"fetched_bytes"` // from the object store; a request may span unwanted bytes
	Requests  int64   `json:"requests"`
	Files     int64   `json:"files"`
	Seconds   float64 `json:"seconds"`
	Late      bool    `json:"late,omitempty"` // Seconds is only a lower bound; see patience
}

func (c *cost) add(x cost) {
	c.Delivered += x.Delivered
	c.Read += x.Read
	c.Fetched += x.Fetched
	c.Requests += x.Requests
	c.Files += x.Files
	c.Seconds += x.Seconds
	c.Late = c.Late || x.Late
}

// bucket presents a directory of data files as an object store. It delays and counts reads.
type bucket struct {
	objects.Store
	latency time.Duration
	until   time.Time // later requests aren't delayed

	mu              sync.Mutex
	requests, bytes int64
	keys            map[string]bool
}

// Get implements objects.Store.
func (b *bucket) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	b.mu.Lock()
	b.requests++
	b.bytes += n
	b.keys[key] = true
	b.mu.Unlock()

	if time.Now().Before(b.until) && !wait.Sleep(ctx, b.latency) {
		return nil, ctx.Err()
	}
	// A key is CLUSTER/FILE.VERSION.
	return b.Store.Get(ctx, strings.TrimSuffix(path.Base(key), path.Ext(key)), off, n)
}

// uploaded returns the manifest that says that each file in dir is in the object store.
func uploaded(m segments.Manifest, dir string) (segments.Manifest, error) {
	var edit segments.ObjectEdit
	for _, meta := range m.Files {
		f, err := os.Open(filepath.Join(dir, meta.Name()))
		if err != nil {
			return m, err
		}
		o := manifest.Object{Key: m.Bucket.Key(strings.Repeat("0", 32), meta), Footer: make([]byte, format.FooterBytes)}
		_, err = f.ReadAt(o.Footer, meta.Bytes-format.FooterBytes)
		f.Close()
		if err != nil {
			return m, err
		}
		edit.Add = append(edit.Add, manifest.Upload{File: meta, Object: o})
	}
	return m.ApplyObjectEdit(edit)
}

// read reads a part as a node would that has just started, and has no local files.
func (b *bench) read(ctx context.Context, m segments.Manifest, dir string, p laps.Part) (cost, error) {
	c := cost{Filter: p.String()}
	store := &bucket{Store: objects.Dir{FS: disk.OS(dir), URL: dir}, latency: b.latency, keys: map[string]bool{}}
	local := disk.OS(filepath.Join(b.dir, "reader"))
	remote, err := cold.New(store, local, cacheBytes, 1<<30)
	if err != nil {
		return c, err
	}
	defer remote.Close()

	h, err := b.builder.Open(local, m, remote)
	if err != nil {
		return c, err
	}
	// The node keeps no file locally, so all reads go to the object store.
	h.RaiseLocalFrom(m.End() + 1)

	filters, err := topic.ParseFilters(p.Filters...)
	if err != nil {
		return c, err
	}
	selection := topic.NewSelection(b.builder.Topics, filters)
	check := b.published.First(p)

	begin := time.Now()
	store.until = begin.Add(patience)
	r := h.NewReader(selection, 0)
	defer r.Close()
	if err := b.drain(ctx, r, check); err != nil {
		return c, err
	}

	c.Seconds = time.Since(begin).Seconds()
	c.Delivered = int64(check.Bytes)
	c.Read = r.BytesRead()
	c.Late = time.Now().After(store.until)

	store.mu.Lock()
	defer store.mu.Unlock()
	c.Fetched = store.bytes
	c.Requests = store.requests
	c.Files = int64(len(store.keys))
	return c, nil
}

func (b *bench) drain(ctx context.Context, r *segments.Reader, check *laps.Check) (err error) {
	var records []byte
	for at := (message.Progress{}); at.Scanned < b.length; {
		if r.Waiting() {
			if err := r.Wait(ctx); err != nil {
				return err
			}
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		if records, at, err = r.Read(records[:0], batchBytes); err != nil {
			return err
		}
		for m := range message.Records(records) {
			if err := check.Next(m.Seq(), b.builder.Topics.Name(m.Topic()), m.Payload()); err != nil {
				return err
			}
		}
	}
	return check.End()
}
