package cold

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"time"

	"chorale/segments/manifest"
	"chorale/segments/objects"
)

// This file lists and deletes objects. It also reads and writes those that the manifest has no checksums for, such as
// the records of package fence. Those say who may delete a cluster's objects, and which ones backups need. The store
// isn't trusted, so a write is read back.

// listTimeout is for each page of a listing. A store takes longer for that than for a read.
const listTimeout = 20 * time.Second

// ReadPart returns n > 0 bytes of any object, starting at off. It returns fewer if the object ends earlier. It bypasses
// the cache and verifies nothing.
func (c *Client) ReadPart(ctx context.Context, key string, off, n int64) ([]byte, error) {
	r := request{what: "read " + key, caller: c.caller, timeout: c.readTimeout()}
	b, err := do(ctx, c, r, func(ctx context.Context, progress io.Writer) ([]byte, error) {
		c.count(func(s *Stats) { s.Gets++ })
		body, err := c.store.Get(ctx, key, off, n)
		if err != nil {
			return nil, err
		}
		defer body.Close()
		return io.ReadAll(io.TeeReader(io.LimitReader(body, n), progress))
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", r.what, err)
	}
	return b, nil
}

// Put writes an object of size > 0 bytes, and reads it back. It returns ErrDamaged if it gets other bytes.
func (c *Client) Put(ctx context.Context, key string, source io.ReaderAt, size int64) error {
	sum := sha256.New()
	if _, err := io.Copy(sum, io.NewSectionReader(source, 0, size)); err != nil {
		return fmt.Errorf("upload %s: %w", key, err)
	}

	f := manifest.FileMeta{Bytes: size, Hash: manifest.Hash(sum.Sum(nil))}
	r := request{caller: c.caller}
	if err := c.upload(ctx, r, key, f, source); err != nil {
		return err
	}
	return c.download(ctx, r, key, f, io.Discard)
}

// Delete deletes an object.
func (c *Client) Delete(ctx context.Context, key string) error {
	r := request{what: "delete " + key, caller: c.caller, timeout: c.readTimeout(), check: c.mayChange}
	_, err := do(ctx, c, r, func(ctx context.Context, _ io.Writer) (any, error) {
		c.count(func(s *Stats) { s.Others++ })
		return nil, c.store.Delete(ctx, key)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", r.what, err)
	}
	return nil
}

// List returns the size of each object in a directory and its subdirectories, by key. Each page is a request of its
// own. Otherwise a store that fails one request in 100 could never list a million objects.
func (c *Client) List(ctx context.Context, dir string) (map[string]int64, error) {
	return c.ListWithProgress(ctx, dir, func(int64) {})
}

// ListWithProgress is like List. After each page, it calls report with the number of objects so far.
func (c *Client) ListWithProgress(ctx context.Context, dir string, report func(int64)) (map[string]int64, error) {
	r := request{what: "list the objects", caller: c.caller, timeout: listTimeout}
	list := func(token string) (objects.Page, error) {
		return do(ctx, c, r, func(ctx context.Context, _ io.Writer) (objects.Page, error) {
			c.count(func(s *Stats) { s.Others++ })
			return c.store.List(ctx, dir, token)
		})
	}

	sizes, err := objects.JoinPages(list, report)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", r.what, err)
	}
	return sizes, nil
}
