package datadir

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"

	"chorale/membership"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
)

// identity.json says to which node and cluster a data directory belongs. It also has the incarnation, a random number
// that each new directory gets. With it, the cluster can tell a node that has lost its disk from one that still has
// its log and remembers its votes.

const replaceNode = "if other nodes have the data, run chorale reset on the directory, and restart the node. " +
	"Otherwise restore a backup"

// ReadIdentity returns the identity of a data directory. It takes no lock, so the directory may be in use.
func ReadIdentity(path string) (id membership.Identity, err error) {
	b, err := os.ReadFile(filepath.Join(path, identityFile))
	if err != nil {
		return id, err
	}
	if id, err = DecodeIdentity(b); err != nil {
		return membership.Identity{}, Refuse(Damaged, "%v", err)
	}
	return id, id.Features.Check(raftfsm.NewestFeatures())
}

// DecodeIdentity reads the result of EncodeIdentity. It returns an error if the bytes are damaged.
func DecodeIdentity(b []byte) (id membership.Identity, err error) {
	if err := json.Unmarshal(b, &id); err != nil {
		return id, fmt.Errorf("%s is damaged: %w; %s", identityFile, err, replaceNode)
	}
	if id.Node == "" {
		return id, fmt.Errorf("%s is damaged: it has no node_id; %s", identityFile, replaceNode)
	}
	if fields, _, _ := bytes.Cut(b, []byte(sumField)); !bytes.Equal(withSum(fields), b) {
		return id, fmt.Errorf("%s is damaged or was edited: its checksum is wrong; %s", identityFile, replaceNode)
	}
	return id, nil
}

// EncodeIdentity returns the contents of identity.json.
func EncodeIdentity(id membership.Identity) []byte {
	b, _ := json.MarshalIndent(id, "", "  ") // all fields can be encoded
	return withSum(bytes.TrimSuffix(b, []byte("\n}")))
}

const sumField = ",\n  \"sum\": "

// withSum completes a JSON object with a last field, which is the checksum of all text before it.
func withSum(fields []byte) []byte {
	return fmt.Appendf(nil, "%s%s\"%08x\"\n}\n",
		fields, sumField, crc32.Checksum(fields, crc32.MakeTable(crc32.Castagnoli)))
}

// load reads the identity, or creates one for the node if the directory has none of Chorale's data.
func (d *Dir) load(node string, ours []string) (err error) {
	d.identity, err = ReadIdentity(d.path)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	// A new identity must not adopt data of unknown origin.
	if slices.Contains(ours, restoreFile) {
		return Refuse(Unfinished, "a restore into it is unfinished: run chorale restore again, or chorale reset")
	}
	for _, name := range ours {
		if dir := path.Dir(name); dir != "." && name != snapshotsDir {
			return Refuse(Damaged, "it has data in %s but no %s: it is damaged, partly reset, or not a data directory; %s",
				dir, identityFile, replaceNode)
		}
	}

	return d.Change(func(id *membership.Identity) {
		id.Node = node
		id.Incarnation = members.Incarnation(Random())
	})
}

// Random returns a nonzero random number, for use as a members.Incarnation or a members.StartID.
func Random() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:]) | 1
}

// Identity returns the identity that was last loaded or saved.
func (d *Dir) Identity() membership.Identity {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.identity
}

// identityDeleted reports whether another program has deleted the identity file but left the rest of the directory. If
// so, the next call to Change restores the file. A running node calls Change several times per second.
func (d *Dir) identityDeleted() bool {
	if _, err := os.Stat(filepath.Join(d.path, identityFile)); !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	_, err := os.Stat(filepath.Join(d.path, snapshotsDir))
	return err == nil
}

// Change calls edit to modify the identity. It returns after the new identity is durable.
func (d *Dir) Change(edit func(*membership.Identity)) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	next := d.identity
	edit(&next)
	if reflect.DeepEqual(next, d.identity) && !d.identityDeleted() {
		return nil
	}

	if err := d.write(identityFile, EncodeIdentity(next)); err != nil {
		return err
	}
	d.identity = next
	return nil
}
