package certs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file manages the directory that the command chorale certs writes. Nodes and clients have separate CAs, because a
// node's certificate has all rights: the CA that signs for clients must not be able to issue one.

// These are the names of the files of the two CAs in a Dir.
const (
	CAName       = "ca"
	ClientCAName = "client-ca"
)

const gossipName = "gossip"

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,62}$`)

// Dir is a directory with gossip.key, and with NAME.crt and NAME.key for the two CAs and for each node and client.
type Dir string

// Files returns the paths that the node or client with this name uses.
func (d Dir) Files(name string) Files {
	at := func(file string) string { return filepath.Join(string(d), file) }
	return Files{
		CA: at(CAName + ".crt"), ClientCA: at(ClientCAName + ".crt"),
		Cert: at(name + ".crt"), Key: at(name + ".key"), GossipKeys: at(gossipName + ".key"),
	}
}

// CreateCA creates the directory, both CAs and a gossip key, and returns the nodes' CA. If one of the files exists, it
// returns fs.ErrExist and writes nothing.
func (d Dir) CreateCA(validFor time.Duration) (*CA, error) {
	f, g := d.Files(CAName), d.Files(ClientCAName)
	if err := cmp.Or(os.MkdirAll(string(d), 0o755), absent(f.Cert, f.Key, g.Cert, g.Key, f.GossipKeys)); err != nil {
		return nil, err
	}

	nodes, nodesErr := NewCA(validFor)
	clients, clientsErr := newCA("Chorale client CA", validFor)
	if err := cmp.Or(nodesErr, clientsErr); err != nil {
		return nil, err
	}

	return nodes, cmp.Or(nodes.write(f), clients.write(g), writeFile(f.GossipKeys, []byte(NewGossipKey()+"\n"), 0o600))
}

// CA loads the nodes' CA.
func (d Dir) CA() (*CA, error) { return d.load(CAName) }

// ClientCA loads the clients' CA.
func (d Dir) ClientCA() (*CA, error) { return d.load(ClientCAName) }

func (d Dir) load(name string) (*CA, error) {
	f := d.Files(name)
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
	if slices.Contains([]string{CAName, ClientCAName, gossipName}, strings.ToLower(name)) {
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
