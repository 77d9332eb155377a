package node

import (
	"errors"
	"net/url"
	"path/filepath"

	"chorale/internal/disk"
	"chorale/segments/objects"
	"chorale/segments/objects/fence"
	"chorale/segments/objects/s3"
)

// OpenObjectStore returns a value for Config.ObjectStore. The address is s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
// file:///DIRECTORY. The errors don't repeat it, because it may contain a secret by mistake.
//
// It doesn't access the store. A node runs while its store is missing, and reports that as a problem.
func OpenObjectStore(address string) (objects.Store, error) {
	u, err := url.Parse(address)
	switch {
	case err == nil && (u.Scheme == "s3" || u.Scheme == "gs"):
		return s3.Open(u)
	case err == nil && *u == (url.URL{Scheme: "file", Path: u.Path, RawPath: u.RawPath}) && filepath.IsAbs(u.Path):
		// The URL has nothing but a path. Others may write to that directory, so Confined follows no link out of it.
		// fence.Dir is the subdirectory with the pins. If a backup runs as root, its pin gets the owner of that directory.
		return objects.Dir{FS: disk.Confined(u.Path, fence.Dir), URL: address}, nil
	}
	return nil, errors.New("want s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or file:///DIRECTORY")
}
