package cold

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"chorale/segments/objects"
)

// This file reads and writes objects that the manifest has no checksums for, such as the records of package fence.
// Those say who may delete a cluster's objects, and which ones backups need. The store isn't trusted, so a write is
// read back. Each request has a timeout, which a "steps" writer renews while the transfer makes progress.

// ReadPart returns n > 0 bytes of any object, starting at off. It returns fewer if the object ends earlier. It bypasses
// the cache and verifies nothing.
func (c *Client) ReadPart(ctx context.Context, key string, off, n int64) ([]byte, error) {
	var absent atomic.Bool // which doesn't count as a failed request
	c.count(func(s *Stats) { s.Gets++ })
	b, err := call(ctx, c, timeoutFor(n), func(ctx context.Context) ([]byte, error) {
		body, err := c.store.Get(ctx, key, off, n)
		if errors.Is(err, objects.ErrNotFound) {
			absent.Store(true)
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		defer body.Close()
		return io.ReadAll(io.LimitReader(body, n))
	})

	if absent.Load() {
		err = objects.ErrNotFound
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	return b, nil
}

// Put writes an object of size > 0 bytes, and reads it back. It returns ErrDamaged if it gets other bytes.
func (c *Client) Put(ctx context.Context, key string, source io.ReaderAt, size int64) error {
	c.count(func(s *Stats) { s.Others++ })
	_, err := callInSteps(ctx, c, timeoutFor(min(size, stepBytes)), func(ctx context.Context, extend func()) (any, error) {
		sent, stored := sha256.New(), sha256.New()
		if _, err := io.Copy(io.MultiWriter(&steps{ctx: ctx, extend: extend}, sent),
			io.NewSectionReader(source, 0, size)); err != nil {
			return nil, err
		}

		body := &seekingSteps{io.NewSectionReader(source, 0, size), steps{ctx: ctx, extend: extend}}
		if err := c.store.Put(ctx, key, body, size); err != nil {
			return nil, err
		}

		extend()
		if err := c.getAll(ctx, key, size, io.MultiWriter(&steps{ctx: ctx, extend: extend}, stored)); err != nil {
			return nil, err
		}
		if !bytes.Equal(sent.Sum(nil), stored.Sum(nil)) {
			return nil, fmt.Errorf("%w: it differs from what was sent", ErrDamaged)
		}
		return nil, nil
	})
	if err != nil {
		return fmt.Errorf("upload %s: %w", key, err)
	}
	return nil
}

// seekingSteps counts the bytes that are read, which extends the timeout of an upload that makes progress. Unlike an
// io.TeeReader it can seek, so a Store can retry a failed request.
type seekingSteps struct {
	io.ReadSeeker
	steps steps
}

func (s *seekingSteps) Read(b []byte) (int, error) {
	n, err := s.ReadSeeker.Read(b)
	if _, ended := s.steps.Write(b[:n]); ended != nil {
		return 0, ended
	}
	return n, err
}
