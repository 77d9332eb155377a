// Package remains searches files for what an erasure must have removed. It knows none of Chorale's formats, so it also
// works for caches, unfinished files and logs.
//
// A test puts a unique text, a marker, into messages or topic names, erases them, and then searches for the marker.
// Data files are compressed with zstd, so a plain search wouldn't be enough.
package remains

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"chorale/internal/disk"

	"github.com/klauspost/compress/zstd"
)

// frameMagic begins each zstd frame.
var frameMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}

// Has reports whether b has a marker, as it is or in a zstd frame that begins anywhere in b.
func Has(b []byte, markers ...string) bool {
	contains := func(b []byte) bool {
		return slices.ContainsFunc(markers, func(m string) bool { return bytes.Contains(b, []byte(m)) })
	}
	if contains(b) {
		return true
	}

	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(1<<30))
	if err != nil {
		panic(err) // the options are valid
	}
	defer decoder.Close()

	var plain []byte
	for at := bytes.Index(b, frameMagic); at >= 0; at = bytes.Index(b, frameMagic) {
		plain, _ = decoder.DecodeAll(b[at:], plain[:0]) // it fails at the bytes after the frame
		if contains(plain) {
			return true
		}
		b = b[at+1:]
	}
	return false
}

// Tree is a directory tree.
type Tree interface {
	List(dir string) ([]fs.FileInfo, error)
	ReadFile(name string) ([]byte, error)
}

// Dir is the Tree below a directory of this machine.
type Dir string

// List implements Tree.
func (d Dir) List(dir string) ([]fs.FileInfo, error) { return disk.OS(string(d)).List(dir) }

// ReadFile implements Tree.
func (d Dir) ReadFile(name string) ([]byte, error) {
	return os.ReadFile(filepath.Join(string(d), name))
}

// Find returns the files below a directory whose name or contents have a marker. It skips what it can't read, such as
// files that are deleted meanwhile.
func Find(t Tree, dir string, markers ...string) (found []string) {
	entries, _ := t.List(dir)
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		if e.IsDir() {
			found = append(found, Find(t, name, markers...)...)
		} else if b, _ := t.ReadFile(name); Has(append(b, name...), markers...) {
			found = append(found, name)
		}
	}
	return found
}
