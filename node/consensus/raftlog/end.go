package raftlog

import (
	"encoding/binary"
	"os"
	"path/filepath"

	"chorale/internal/message"
	"chorale/node/consensus/raftlog/wal"
)

// endFile is the name of the file that says how far the log was durable. A log that has lost its end looks like a
// shorter log. Without this file, the node would vote although it has forgotten entries that it acknowledged.
//
// The file is written after each sync of the log, but is never synced itself. So after a power cut it can be outdated
// or damaged, but it is never ahead of the log.
const endFile = "end"

// endBytes is the size of endFile: the number of the newest log file, its size, and a checksum of both.
const endBytes = 20

// readEnd returns the position in endFile, or the zero value if the file is missing or damaged.
// The log refuses to open if it ends before that position.
func readEnd(dir string) wal.End {
	b, _ := os.ReadFile(filepath.Join(dir, endFile))
	if len(b) < endBytes || binary.LittleEndian.Uint32(b[16:]) != message.Sum(b[:16]) {
		return wal.End{}
	}
	return wal.End{File: binary.LittleEndian.Uint64(b), Size: int64(binary.LittleEndian.Uint64(b[8:]))}
}

// noteEnd writes endFile. It ignores errors, because an outdated file is still correct.
func noteEnd(f *os.File, now wal.End) {
	b := binary.LittleEndian.AppendUint64(make([]byte, 0, endBytes), now.File)
	b = binary.LittleEndian.AppendUint64(b, uint64(now.Size))
	_, _ = f.WriteAt(binary.LittleEndian.AppendUint32(b, message.Sum(b)), 0)
}
