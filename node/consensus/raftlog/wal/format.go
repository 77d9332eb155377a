package wal

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/raftfsm/snapshotfile"

	"github.com/hashicorp/raft"
)

// This file has the format of the log's files. A file is a sequence of frames. Numbers are little-endian, and the
// sizes below are in bytes:
//
//	frame:   seal (8), records, a record of endType, zeros up to the next block
//	record:  checksum (4), type (1), index (8), term (8), time (8),
//	         length of extensions (4), length of data (4), extensions, data
//
// Seals tell damage from a write that a crash has interrupted. The seal of the next frame is written only after a
// frame is synced. So an invalid frame with a seal after it was once durable, and is damaged.

// A frame holds the records of one write. Frames begin at multiples of blockBytes, so a write never touches a disk
// sector that holds acknowledged data.
const blockBytes = 4096

const (
	magic       = "CHW1"
	sealBytes   = 8
	recordBytes = 37 // without extensions and data
)

// A record is either a Raft log entry or a control record. Control records have types that Raft doesn't use.
const (
	startType raft.LogType = 255 - iota // the first record of a file; Index is the end offset of the previous file
	endType                             // the last record of a frame; Index is the commit index
)

// file is a part of the log on disk.
type file struct {
	disk.File
	number uint64
	salt   uint64 // the first 8 bytes: the magic and a random number
	size   int64  // where the next frame begins
	last   int64  // where the last frame began when the file was loaded
	// continued is true if the log has a file after this one.
	continued bool
	obsolete  bool // DeleteRange is deleting the file, so CheckFiles must not restore it
}

func fileName(number uint64) string { return fmt.Sprintf("%08d.wal", number) }

func newSalt() uint64 {
	return binary.LittleEndian.Uint64(binary.LittleEndian.AppendUint32([]byte(magic), rand.Uint32()))
}

// checkMagic returns an error if a newer version has written the file.
func checkMagic(b []byte) error {
	if len(b) > 3 && string(b[:3]) == magic[:3] && b[3] > magic[3] {
		return snapshotfile.ErrNewer
	}
	return nil
}

// seal returns the marker that starts the frame at an offset. The marker is written only after everything
// before that offset is durable.
func (f *file) seal(at int64) uint64 { return f.salt + uint64(at) }

// sum returns the checksum of a record. It includes the file's salt and the offset, so a misplaced
// block fails the check.
func (f *file) sum(at int64, record []byte) uint32 {
	return message.SumMore(uint32(f.salt>>32)+uint32(at), record)
}

// markContinued appends a marker to show that another file follows, so that Open notices if the next file
// is missing. It writes nothing if the marker would reach the end of a block, because a partly written
// frame could then look complete.
func (f *file) markContinued() {
	if at, err := f.Size(); err == nil && at%blockBytes+sealBytes < blockBytes {
		_, _ = f.Write(binary.LittleEndian.AppendUint64(nil, ^f.seal(at))) // the log also works without the marker
	}
}

func nextBlock(at int64) int64 { return (at + blockBytes - 1) &^ (blockBytes - 1) }

func recordSize(l *raft.Log) int { return recordBytes + len(l.Extensions) + len(l.Data) }

// appendFrame encodes a frame for the given file offset and appends it to b.
func (f *file) appendFrame(b []byte, at int64, commit uint64, records []*raft.Log) []byte {
	size := sealBytes + recordBytes
	for _, l := range records {
		size += recordSize(l)
	}
	start, end := len(b), len(b)+int(nextBlock(int64(size)))
	b = slices.Grow(b, end-start)

	b = binary.LittleEndian.AppendUint64(b, f.seal(at))
	for _, l := range records {
		b = f.appendRecord(b, at+int64(len(b)-start), l)
	}
	b = f.appendRecord(b, at+int64(len(b)-start), &raft.Log{Type: endType, Index: commit})

	clear(b[len(b):end])
	return b[:end]
}

func (f *file) appendRecord(b []byte, at int64, l *raft.Log) []byte {
	start := len(b)
	b = append(b, 0, 0, 0, 0, byte(l.Type))
	b = binary.LittleEndian.AppendUint64(b, l.Index)
	b = binary.LittleEndian.AppendUint64(b, l.Term)

	var appended int64
	if !l.AppendedAt.IsZero() {
		appended = l.AppendedAt.UnixNano()
	}
	b = binary.LittleEndian.AppendUint64(b, uint64(appended))

	b = binary.LittleEndian.AppendUint32(b, uint32(len(l.Extensions)))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(l.Data)))
	b = append(append(b, l.Extensions...), l.Data...)

	binary.LittleEndian.PutUint32(b[start:], f.sum(at, b[start+4:]))
	return b
}

// record decodes the record at the start of b, which was read from the given file offset. It returns false if the
// record is incomplete or damaged. The result shares memory with b.
func (f *file) record(b []byte, at int64) (l raft.Log, ok bool) {
	if len(b) < recordBytes {
		return l, false
	}
	extensions := uint64(binary.LittleEndian.Uint32(b[29:]))
	data := uint64(binary.LittleEndian.Uint32(b[33:]))
	if extensions+data > uint64(len(b)-recordBytes) {
		return l, false
	}

	rest := b[recordBytes : recordBytes+extensions+data]
	if f.sum(at, b[4:recordBytes+len(rest)]) != binary.LittleEndian.Uint32(b) {
		return l, false
	}

	l = raft.Log{
		Type:       raft.LogType(b[4]),
		Index:      binary.LittleEndian.Uint64(b[5:]),
		Term:       binary.LittleEndian.Uint64(b[13:]),
		Extensions: rest[:extensions:extensions],
		Data:       rest[extensions:],
	}
	if appended := int64(binary.LittleEndian.Uint64(b[21:])); appended != 0 {
		l.AppendedAt = time.Unix(0, appended)
	}
	return l, true
}

// frame decodes the frame at the given offset of b, which holds the whole file. It returns nil if the frame is
// incomplete or damaged. Otherwise the last record is of type endType.
func (f *file) frame(b []byte, at int64) (records []raft.Log) {
	for at += sealBytes; at < int64(len(b)); {
		l, ok := f.record(b[at:], at)
		if !ok {
			return nil
		}

		at += int64(recordSize(&l))
		if records = append(records, l); l.Type == endType {
			if nextBlock(at) > int64(len(b)) {
				return nil // the write stopped partway through the padding
			}
			return records
		}
	}
	return nil
}

// sealed reports whether b has a seal after the given offset. Such a seal proves that the frame at
// that offset was durable.
func (f *file) sealed(b []byte, at int64) bool {
	for at += blockBytes; at+sealBytes <= int64(len(b)); at += blockBytes {
		if binary.LittleEndian.Uint64(b[at:]) == f.seal(at) {
			return true
		}
	}
	return false
}
