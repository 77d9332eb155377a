package service

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"chorale/api"
	"chorale/node/monitor"
	"chorale/node/replica"
	"chorale/node/replica/repair"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// This file gives other nodes, backups and operators access to what this node stores. FetchFile and ReadFile stream a
// data file, which is named by its hash. VerifyFiles checks the files. ReadState streams a snapshot of the state.

// FetchFile sends fileChunkBytes at a time. It reads fileReadBytes at a time, because each read can be a
// request to the object store.
const fileChunkBytes, fileReadBytes = 256 << 10, 4 << 20

// stateStall is how long ReadState waits for a stalled client. Other clients may wait for their turn, so the wait
// must be shorter than their timeout of one minute.
const stateStall = 30 * time.Second

func (s *Caller) fetchFile(_ context.Context, q *api.FetchFileRequest, send func(*api.FetchFileResponse) error) error {
	if len(q.Hash) != len(segments.Hash{}) {
		return fmt.Errorf("%w: hash of %d bytes: want %d", replica.ErrInvalid, len(q.Hash), len(segments.Hash{}))
	}

	file, meta, err := s.replica.Catalog().OpenFile(segments.Hash(q.Hash))
	if errors.Is(err, segments.ErrNotHere) {
		return newError(NotFound, "NOT_FOUND", err.Error(), nil)
	}
	if err != nil {
		return err
	}
	defer file.Close()

	if q.Offset > uint64(meta.Bytes) {
		return fmt.Errorf("%w: offset %d of a file of %d bytes", replica.ErrInvalid, q.Offset, meta.Bytes)
	}
	end := uint64(meta.Bytes)
	if q.Length > 0 && q.Length < end-q.Offset {
		end = q.Offset + q.Length
	}

	chunk := make([]byte, min(fileChunkBytes, max(end-q.Offset, 1)))
	r := bufio.NewReaderSize(io.NewSectionReader(file, int64(q.Offset), int64(end-q.Offset)),
		int(min(fileReadBytes, end-q.Offset)))
	for offset := q.Offset; ; {
		n, err := r.Read(chunk)
		offset += uint64(n)
		s.usage.Add(monitor.ExaminedBytes, int64(n))
		if n > 0 || offset == 0 {
			if err := send(&api.FetchFileResponse{Data: chunk[:n], Size: uint64(meta.Bytes)}); err != nil {
				return err
			}
		}

		switch {
		case errors.Is(err, io.EOF), offset == end:
			return nil
		case errors.Is(err, segments.ErrNotHere):
			return err
		case err != nil:
			return fmt.Errorf("%w: read at %d: %w", segments.ErrCorrupt, offset, err)
		}
	}
}

func (s *core) verifyFiles(ctx context.Context, q *api.VerifyFilesRequest) (*api.VerifyFilesResponse, error) {
	depth := repair.OnlySizes
	if q.Deep {
		depth = repair.AllFiles
	}
	checks, more, err := s.replica.Repairer().Checks(ctx, q.AfterSeq, q.AfterHash, depth)
	if err != nil {
		return nil, err
	}

	out := &api.VerifyFilesResponse{
		NodeId: string(s.replica.ID()), ClusterId: s.cluster(), OldestSeq: s.replica.Status().History.Oldest, More: more,
	}
	if files := s.replica.Catalog().Files(); len(files) > 0 {
		out.EndSeq = files[len(files)-1].Last
	}

	for _, c := range checks {
		f := &api.FileCheck{
			Hash: c.Hash[:], Name: c.Name(), FirstSeq: c.First, LastSeq: c.Last, Bytes: uint64(c.Bytes),
		}
		switch {
		case c.Bad != nil:
			f.State = api.FileCheck_BAD
			f.Why = c.Bad.Error()
		case c.Cold:
			f.State = api.FileCheck_COLD
			f.Verified = c.Verified
		case !c.Here && c.Stored:
			f.State = api.FileCheck_MISSING
			f.Why = "missing; the node reads it from the object store"
		case !c.Here && c.Readable:
			f.State = api.FileCheck_MISSING
			f.Why = "missing; the node still has the files that it replaces"
		case !c.Here:
			f.State = api.FileCheck_MISSING
		}
		out.Files = append(out.Files, f)
	}
	return out, nil
}

// readState handles ReadState. Only one call runs at a time, because each call holds a copy-on-write snapshot of
// the state, which can take a lot of memory.
func (s *core) readState(
	ctx context.Context, _ *api.ReadStateRequest, send func(*api.ReadStateResponse) error,
) error {
	if err := s.ready(); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	if err := s.reading.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.reading.Release(1)

	state, err := s.replica.Snapshot(ctx)
	if err != nil {
		return s.unavailable(err.Error())
	}
	defer state.Release()

	// Fenced says that another cluster owns the objects in the object store. A backup must then unpin none.
	first := &api.ReadStateResponse{
		NodeId: string(s.replica.ID()), ClusterId: s.cluster(), Fenced: s.replica.Offloader().HasOtherOwner(ctx),
	}
	if err := send(first); err != nil {
		return err
	}
	return state.Persist(&stateSink{send: send})
}

// stateSink is a raft.SnapshotSink that writes to a stream.
type stateSink struct {
	raft.DiscardSnapshotSink
	send func(*api.ReadStateResponse) error
}

func (s *stateSink) Write(b []byte) (int, error) {
	// s.send has no timeout, so it runs in a goroutine. The adapter unblocks it when the call ends.
	sent := make(chan error, 1)
	data := bytes.Clone(b) // the goroutine can outlive this call, and with it b
	go func() { sent <- s.send(&api.ReadStateResponse{Data: data}) }()

	select {
	case err := <-sent:
		if err != nil {
			return 0, err
		}
		return len(b), nil
	case <-time.After(stateStall):
		return 0, fmt.Errorf("%w: the client stopped reading for %v", replica.ErrUnavailable, stateStall)
	}
}
