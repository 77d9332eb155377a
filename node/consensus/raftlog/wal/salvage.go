package wal

import (
	"encoding/binary"
	"errors"
	"io"
	"path"
	"syscall"

	"chorale/internal/disk"

	"github.com/hashicorp/raft"
)

// This file is for quorum recovery, if the survivor's log is damaged and no other copy is left.
//
// The log only appends: a later record replaces the entries at and after its index. So an intact entry can be obsolete
// because of a write that is lost. Each write begins with a seal, which is the file's random salt plus the offset. The
// checksums need that salt. A start record says where the previous file ends, and an end record has the commit index.

// Salvage opens a damaged log for reading. The result has the entries that certainly follow a snapshot with the given
// index, so damage before that index loses nothing. Salvage also returns the index of the last entry that it has seen.
func Salvage(fsys disk.FS, dir string, snapshot uint64) (_ *Log, seen uint64, err error) {
	s := salvage{snapshot: snapshot, Log: &Log{
		fsys: fsys, dir: dir, deleting: disk.NewIOLock(), writing: disk.NewIOLock(), failed: ErrDamaged,
	}}

	numbers, err := fileNumbers(fsys, dir)
	if err != nil {
		return nil, 0, err
	}
	for _, number := range numbers {
		if err := s.scan(number); err != nil {
			return nil, 0, errors.Join(err, s.closeFiles())
		}
	}
	return s.Log, s.seen, nil
}

// salvage builds a Log from the frames that are still intact. A frame has the records of one write, and begins at a
// block boundary. So the search can continue after a damaged part.
type salvage struct {
	*Log
	snapshot, seen uint64
	broken         bool // something is missing since the last entry that was taken
}

// scan tries each block of a file as the start of a frame.
func (s *salvage) scan(number uint64) (err error) {
	f := &file{number: number}
	f.File, err = s.fsys.Open(path.Join(s.dir, fileName(number)))
	if err != nil {
		return err
	}
	s.files = append(s.files, f)

	size, err := f.Size()
	if err != nil {
		return err
	}
	b := make([]byte, size)
	for at := int64(0); at < size; at += blockBytes {
		_, err := f.ReadAt(b[at:min(at+blockBytes, size)], at)
		if err != nil && err != io.EOF && !errors.Is(err, syscall.EIO) { // a bad sector counts as zeros
			return err
		}
	}

	for at := int64(0); at+sealBytes < size; at = max(at+blockBytes, f.size) {
		if f.size == 0 { // each seal gives the salt, and the first valid frame confirms it
			f.salt = binary.LittleEndian.Uint64(b[at:]) - uint64(at)
		}
		if records := f.frame(b, at); records != nil {
			s.take(f, at, records)
		}
	}
	return nil
}

// take adds the entries of the intact frame at the given offset, if the entries before them are known.
func (s *salvage) take(f *file, at int64, records []raft.Log) {
	s.broken = s.broken || at != f.size
	at += sealBytes
	for i := range records {
		r := &records[i]
		switch r.Type {
		case startType:
			s.broken = s.broken || s.checkPrevious(f, int64(r.Index), int64(r.Term)) != nil
		case endType:
			if !s.broken {
				s.StageCommitIndex(r.Index)
			}
		default:
			s.seen = r.Index
			s.broken = !s.follows(r)
			if !s.broken {
				s.put(r.Index, entry{file: f, at: at, size: recordSize(r)})
			}
		}
		at += int64(recordSize(r))
	}
	f.size = nextBlock(at)
}

// follows reports whether the entries before r are known. A missing frame may have replaced some of them, unless they
// were committed or come from the same leader as r.
func (s *salvage) follows(r *raft.Log) bool {
	switch {
	case r.Index <= s.snapshot+1:
		return true
	case r.Index > s.end():
		return false
	case !s.broken || r.Index-1 <= s.committed.Load():
		return true
	}

	var previous raft.Log
	return s.GetLog(r.Index-1, &previous) == nil && previous.Term == r.Term
}
