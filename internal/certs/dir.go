package certs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// CAName is the name of the CA's own files in a Dir.
const CAName = "ca"

const gossipName = "gossip"

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,62}$`)

// Dir is a directory with ca.crt, ca.key and gossip.key, and with NAME.crt and NAME.key for each node and client.
type Dir string

// Files returns the paths that the node or client with this name uses.
func (d Dir) Files(name string) Files {
	at := func(file string) string { return filepath.Join(string(d), file) }
	return Files{
		CA: at(CAName + ".crt"), Cert: at(name + ".crt"), Key: at(name + ".key"), GossipKeys: at(gossipName + ".key"),
	}
}

// CreateCA creates the directory, a CA and a gossip key. If one of the files exists, it returns
// fs.ErrExist and writes nothing.
func (d Dir) CreateCA(validFor time.Duration) (*CA, error) {
	f := d.Files(CAName)
	if err := cmp.Or(os.MkdirAll(string(d), 0o755), absent(f.Cert, f.Key, f.GossipKeys)); err != nil {
		return nil, err
	}
	ca, err := NewCA(validFor)
	if err != nil {
		return nil, err
	}
	return ca, cmp.Or(ca.write(f), writeFile(f.GossipKeys, []byte(NewGossipKey()+"\n"), 0o600))
}

// CA loads the CA of the directory.
func (d Dir) CA() (*CA, error) {
	f := d.Files(CAName)
	cert, certErr := read("certificate", f.Cert)
	key, keyErr := read("key", f.Key)
	ca, err := parseCA([]byte(cert), []byte(key))
	if err := cmp.Or(certErr, keyErr, err); err != nil {
		return nil, fmt.Errorf("load the CA in %s: %w", d, err)
	}
	return ca, nil
}

// CheckName returns an error if a Dir can't hold a certificate with this name.
func CheckName(name string) error {
	if !validName.MatchString(name) {
		return fmt.Errorf("invalid name %q: want 1 to 63 letters, digits and ._@-, the first a letter or digit", name)
	}
	if strings.EqualFold(name, CAName) || strings.EqualFold(name, gossipName) {
		return fmt.Errorf("the name %q is reserved: choose another one", name)
	}
	return nil
}

// Save writes NAME.crt and NAME.key. If one of them exists and overwrite is false, it returns
// fs.ErrExist and writes nothing.
func (d Dir) Save(name string, p Pair, overwrite bool) error {
	if err := CheckName(name); err != nil {
		return err
	}
	f := d.Files(name)
	if err := absent(f.Cert, f.Key); err != nil && !overwrite {
		return err
	}
	return p.write(f)
}

func absent(paths ...string) error {
	for _, path := range paths {
		if _, err := os.Lstat(path); err == nil {
			return fmt.Errorf("%s: %w", path, fs.ErrExist)
		}
	}
	return nil
}

func (p Pair) write(f Files) error {
	if err := writeFile(f.Key, p.Key, 0o600); err != nil {
		return err
	}
	return writeFile(f.Cert, p.Cert, 0o644)
}

// writeFile replaces a file atomically, because a running node may read it at any time.
func writeFile(path string, data []byte, mode fs.FileMode) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".new-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(data)
	if err := errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}
