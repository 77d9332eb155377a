package main

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"cmp"
	"compress/gzip"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file builds the .tar.gz of a release, and has the helpers that other artifacts share with it. Two builds of a
// commit must have the same bytes. So files are sorted, get the commit's time (p.time), and take no owner or mode from
// the disk.

// A file is a file in memory. If its name ends with a slash, it is a directory.
type file struct {
	name string
	data []byte
	mode fs.FileMode // zero means 0o644
	uid  int
	gid  int
}

func (f file) perm() fs.FileMode { return cmp.Or(f.mode, 0o644) }

func byName(a, b file) int { return cmp.Compare(a.name, b.name) }

// writeTo writes a regular file below dir.
func (f file) writeTo(dir string) error {
	name := filepath.Join(dir, f.name)
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return os.WriteFile(name, f.data, f.perm())
}

// readTree returns the files below dir. Their names include dir.
func readTree(fsys fs.FS, dir string) ([]file, error) {
	var files []file
	err := fs.WalkDir(fsys, dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := fs.ReadFile(fsys, name)
		files = append(files, file{name: name, data: data})
		return err
	})
	return files, err
}

// archive returns the binary and its documents as a compressed tar file with one directory.
func archive(p *project, b *binary) (file, error) {
	files, err := p.contents(b)
	if err != nil {
		return file{}, err
	}
	data, err := tarFiles(p.fileName(b, "/"), files, p.time)
	return file{name: p.fileName(b, ".tar.gz"), data: compress(data)}, err
}

// tarFiles returns a tar file with the files sorted by name. It adds prefix to each name.
func tarFiles(prefix string, files []file, modified time.Time) ([]byte, error) {
	var buf bytes.Buffer
	w := tar.NewWriter(&buf)
	for _, f := range slices.SortedFunc(slices.Values(files), byName) {
		h := &tar.Header{
			Typeflag: tar.TypeReg, Name: prefix + f.name, Size: int64(len(f.data)),
			Mode: int64(f.perm()), Uid: f.uid, Gid: f.gid, ModTime: modified,
		}
		if strings.HasSuffix(f.name, "/") {
			h.Typeflag = tar.TypeDir
		}

		if err := w.WriteHeader(h); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.data); err != nil {
			return nil, err
		}
	}

	err := w.Close()
	return buf.Bytes(), err
}

// zipFiles returns a zip file with the files in the given order.
func zipFiles(files []file, modified time.Time) ([]byte, error) {
	var buf bytes.Buffer
	w := zip.NewWriter(&buf)
	for _, f := range files {
		h := &zip.FileHeader{Name: f.name, Method: zip.Deflate, Modified: modified}
		h.SetMode(f.perm())
		entry, err := w.CreateHeader(h)
		if err != nil {
			return nil, err
		}
		if _, err := entry.Write(f.data); err != nil {
			return nil, err
		}
	}

	err := w.Close()
	return buf.Bytes(), err
}

// compress returns data in the gzip format, without a name or a time.
func compress(data []byte) []byte {
	var buf bytes.Buffer
	w := gzip.NewWriter(&buf)
	_, _ = w.Write(data) // a buffer can't fail
	_ = w.Close()
	return buf.Bytes()
}
