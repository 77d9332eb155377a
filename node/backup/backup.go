// Package backup copies a cluster into a directory or an object store, verifies such a backup, and creates
// a new cluster from it.
//
// A backup has three parts. The description (backup.json) has the hash of the state. The state is a Raft snapshot, and
// its manifest has the hash of each data file. This file defines that format, and reads and verifies it.
package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"chorale/internal/disk"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/files"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/fence"

	"filippo.io/age"
)

// format is the format version that this package writes to backup.json.
const format = 1

// File names in a backup directory.
const (
	descriptionFile = "backup.json"
	unfinishedFile  = "unfinished"
	newStateFile    = "state.new"
	dataDir         = "segments"
	// LockFile is locked by the program that is using the directory. For an object store, see Remote.Lock.
	LockFile = "lock"
)

var (
	stateName = regexp.MustCompile(`^state-[0-9]{20}-[0-9a-f]{16}\.snap(` + encryptedSuffix + `)?$`)
	dataName  = regexp.MustCompile(`^[0-9]{20}-[0-9]{20}-[0-9a-f]{16}\.(seg|store)(` + encryptedSuffix + `)?$`)

	encryptionID = regexp.MustCompile(`^[0-9a-f]{16}$`)
)

var (
	// ErrDamaged means that a file of the backup was changed or lost after it was written.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrNewer means that a newer version of chorale made the backup.
	ErrNewer = errors.New("a newer version of chorale made this backup: use that version")
	// ErrNone means that there is no complete backup.
	ErrNone = errors.New("no backup")
	// ErrNotEmpty means that a directory has files but no backup.
	ErrNotEmpty = errors.New("the directory is not empty and holds no backup: choose an empty or new directory")
)

// Description is the content of backup.json.
type Description struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster_id"` // 32 hexadecimal digits
	// Seq and Time are the seq and the timestamp of the newest message. Time is zero if there are no messages.
	Seq  uint64    `json:"seq"`
	Time time.Time `json:"time"`
	// Epoch is the epoch of that message; see raftfsm.Epoch.
	Epoch uint64 `json:"epoch,omitempty"`
	// OldestSeq is the seq at which the files begin. Their first messages may have expired.
	OldestSeq uint64 `json:"oldest_seq"`
	Topics    uint32 `json:"topics"`
	Producers int    `json:"producers"`
	// Files and Bytes are the number and total size of the data files. They don't include the state file.
	Files int       `json:"files"`
	Bytes int64     `json:"bytes"`
	State StateFile `json:"state"`
	// ObjectStore is the URL of the cluster's object store, if the backup leaves out the files that were in that store.
	// LeftOutFiles and LeftOutBytes count these files, which Files and Bytes don't include.
	ObjectStore  string `json:"object_store,omitempty"`
	LeftOutFiles int    `json:"stored_files,omitempty"`
	LeftOutBytes int64  `json:"stored_bytes,omitempty"`
	// Pin is the name of the pin that keeps these files in the store.
	Pin string `json:"pin,omitempty"`
	// Encryption is nil if the backup isn't encrypted. The description itself never is.
	Encryption *Encryption `json:"encryption,omitempty"`
	// When the backup was finished, from which node, and by which version of chorale.
	Taken   time.Time `json:"taken_at"`
	Node    string    `json:"taken_from"`
	Version string    `json:"taken_by"`
	// Sum is the SHA-256 of backup.json, computed with this field empty.
	Sum string `json:"sum"`
}

// StateFile names the file with the replicated state. Its size and hash are those before encryption.
type StateFile struct {
	Name   string `json:"name"`
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256"`
}

// describe returns the fields of a description that follow from the state. store is the URL of the object store in
// which the backup leaves files, or "".
func describe(s *raftfsm.Saved, file StateFile, store string) Description {
	d := Description{
		Format: format, Cluster: hex.EncodeToString(s.Genesis.Cluster[:]), Seq: s.LastSeq, OldestSeq: s.Manifest.Oldest(),
		Topics: s.Topics, Producers: s.Producers, State: file, ObjectStore: store,
	}
	if s.Manifest.Jumps.Count(0, s.LastSeq) > 0 {
		d.Time = time.Unix(0, s.LastTime).UTC()
	}

	for _, f := range s.Manifest.Files {
		if _, stored := s.Manifest.Bucket.Objects[f.Hash]; stored && store != "" {
			d.LeftOutFiles++
			d.LeftOutBytes += f.Bytes
		} else {
			d.Files++
			d.Bytes += f.Bytes
		}
	}
	return d
}

// encode returns the content of backup.json, including the checksum.
func (d Description) encode() []byte {
	marshal := func() []byte {
		b, err := json.MarshalIndent(d, "", "  ")
		if err != nil {
			panic(fmt.Sprintf("backup: %v", err)) // all fields have a JSON form
		}
		return append(b, '\n')
	}

	d.Sum = ""
	sum := sha256.Sum256(marshal())
	d.Sum = hex.EncodeToString(sum[:])
	return marshal()
}

// decode is the inverse of encode. The error is ErrDamaged or ErrNewer.
func decode(b []byte) (*Description, error) {
	d := new(Description)
	err := json.Unmarshal(b, d)
	switch {
	case d.Format > format: // checked first, because a newer format may fail to parse
		return nil, fmt.Errorf("%w: %s has format %d, but this version reads formats up to %d",
			ErrNewer, descriptionFile, d.Format, format)
	case err != nil:
		return nil, fmt.Errorf("%w: %s: %w", ErrDamaged, descriptionFile, err)
	case d.Format != format || !bytes.Equal(d.encode(), b):
		return nil, fmt.Errorf("%w: the checksum of %s does not match", ErrDamaged, descriptionFile)
	case !stateName.MatchString(d.State.Name): // the checksum has no key, so it proves nothing about the author
		return nil, fmt.Errorf("%w: %s: %.80q isn't the name of a state file", ErrDamaged, descriptionFile, d.State.Name)
	case d.Pin != "" && !(fence.IsPinName(d.Pin) && strings.HasPrefix(d.Pin, pinPrefix)):
		return nil, fmt.Errorf("%w: %s: %.80q isn't the name of a pin", ErrDamaged, descriptionFile, d.Pin)
	case d.Encryption != nil && !encryptionID.MatchString(d.Encryption.ID):
		return nil, fmt.Errorf("%w: %s: %.80q isn't the ID of recipients", ErrDamaged, descriptionFile, d.Encryption.ID)
	}
	return d, nil
}

// readDescription reads backup.json. It returns nil if the file doesn't exist.
func readDescription(fsys disk.FS) (*Description, error) {
	f, err := fsys.Open(descriptionFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.NewSectionReader(f, 0, 64<<10)) // the file is a few hundred bytes long
	if err != nil {
		return nil, err
	}
	return decode(b)
}

// readState reads up to limit bytes of the file with a replicated state; see parseState.
func readState(
	fsys disk.FS, name string, limit int64, identities []age.Identity,
) (saved *raftfsm.Saved, file StateFile, err error) {
	err = readFile(fsys, name, identities, func(r io.Reader) (err error) {
		saved, file, err = parseState(io.LimitReader(r, limit), name)
		return err
	})
	if errors.Is(err, errUndecryptable) {
		err = fmt.Errorf("%w: %s: %w", ErrDamaged, name, err)
	}
	return saved, file, err
}

// parseState decodes a replicated state and hashes it.
func parseState(r io.Reader, name string) (*raftfsm.Saved, StateFile, error) {
	hash, size := sha256.New(), new(byteCount)
	r = io.TeeReader(r, io.MultiWriter(hash, size))
	saved, err := raftfsm.ReadSaved(r)
	if err == nil {
		_, err = io.Copy(io.Discard, r)
	}

	var failed *objectStoreFailure
	switch {
	case errors.As(err, &failed): // ReadSaved has taken the store's failure for a truncated state
		err = failed
	case errors.Is(err, raftfsm.ErrNewer):
		err = fmt.Errorf("%w: %s: %w", ErrNewer, name, err)
	case errors.Is(err, raftfsm.ErrCorrupt):
		err = fmt.Errorf("%w: %s: %w", ErrDamaged, name, err)
	}
	return saved, StateFile{Name: name, Bytes: int64(*size), SHA256: hex.EncodeToString(hash.Sum(nil))}, err
}

// byteCount is a writer that only counts.
type byteCount int64

func (c *byteCount) Write(b []byte) (int, error) {
	*c += byteCount(len(b))
	return len(b), nil
}

// list returns the entries of a directory. A missing directory counts as empty.
func list(fsys disk.FS, dir string) ([]fs.FileInfo, error) {
	entries, err := fsys.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

// find returns the description of the backup in a directory. If the directory is empty, d is nil. If its first backup
// is unfinished, d is nil and begun is true. find returns ErrNotEmpty if the directory has other files and no backup.
func find(fsys disk.FS) (d *Description, begun bool, err error) {
	d, err = readDescription(fsys)
	if errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%w: if the cluster still runs, rename the file to %q and run chorale backup --repair, "+
			"which reuses every intact data file", err, unfinishedFile)
	}
	if d != nil || err != nil {
		return d, false, err
	}

	entries, err := list(fsys, ".")
	if err != nil {
		return nil, false, err
	}
	var names []string
	for _, e := range entries {
		if e.Name() != LockFile && !disk.Incidental(e.Name()) {
			names = append(names, e.Name())
		}
	}
	begun = slices.Contains(names, unfinishedFile) || slices.Contains(names, unfinishedFile+disk.TempSuffix)
	if !begun && len(names) > 0 {
		return nil, false, fmt.Errorf("%w (it has %s)", ErrNotEmpty, strings.Join(names[:min(len(names), 3)], ", "))
	}
	return nil, begun, nil
}

// Fit returns an error if the directory can't be used for a backup.
func Fit(fsys disk.FS) error {
	_, _, err := find(fsys)
	return err
}

// Exists returns ErrNone if the directory has files but no backup. A nil result doesn't prove that there is a usable
// backup: the directory may be empty, or the backup may be unfinished or damaged. Verify detects those cases.
func Exists(fsys disk.FS) error {
	_, _, err := find(fsys)
	if !errors.Is(err, ErrNotEmpty) {
		return nil
	}

	what := "the directory holds other files"
	if f, err := fsys.Open("identity.json"); err == nil {
		what = "this is the data directory of a node"
		f.Close()
	}
	return fmt.Errorf("%w found: %s: name the directory that chorale backup wrote to", ErrNone, what)
}

// complete reads the description and the state of a finished backup, and checks that they match.
func complete(fsys disk.FS, identities []age.Identity) (Description, *raftfsm.Saved, error) {
	if err := Exists(fsys); err != nil {
		return Description{}, nil, err
	}
	d, begun, err := find(fsys)
	switch {
	case err != nil:
		return Description{}, nil, err
	case begun:
		return Description{}, nil, fmt.Errorf(
			"%w has finished here: the first one was interrupted; run chorale backup again to continue it", ErrNone)
	case d == nil:
		return Description{}, nil, fmt.Errorf("%w found: the directory is empty or does not exist", ErrNone)
	}

	if err := d.Encryption.checkIdentities(identities); err != nil {
		return *d, nil, err
	}
	saved, file, err := readState(fsys, d.State.Name, d.State.Bytes+1, identities)
	if errors.Is(err, fs.ErrNotExist) {
		return *d, nil, fmt.Errorf("%w: %s is missing", ErrDamaged, d.State.Name)
	} else if err != nil {
		return *d, nil, err
	}

	// Describe the state again and compare. The fields that describe doesn't set are taken over.
	own := describe(saved, file, d.ObjectStore)
	own.Encryption = d.Encryption
	own.Taken = d.Taken
	own.Node = d.Node
	own.Epoch = d.Epoch
	own.Pin = d.Pin
	own.Version = d.Version
	if !bytes.Equal(own.encode(), d.encode()) {
		return *d, nil, fmt.Errorf("%w: %s is not the state that %s describes", ErrDamaged, d.State.Name, descriptionFile)
	}
	return *d, saved, nil
}

// BadFile is a data file of a backup that is missing or damaged.
type BadFile struct {
	segments.FileMeta
	Why error // fs.ErrNotExist or ErrDamaged
}

// Verify reads a whole backup, and returns the description and the data files that are missing or damaged. The error is
// ErrDamaged only if the description or the state is damaged. It can also be ErrNone, ErrNewer, ErrKey, ctx.Err() or a
// disk error. If the backup depends on files in an object store, Verify opens the store and reads them too. An
// encrypted backup needs the identity of a recipient.
func Verify(
	ctx context.Context, fsys disk.FS, open OpenObjectStore, report func(done, total int64), identities ...age.Identity,
) (Description, []BadFile, error) {
	d, saved, err := complete(fsys, identities)
	if err != nil {
		return d, nil, err
	}

	var client *cold.Client
	if d.LeftOutFiles > 0 {
		store, err := open(d.ObjectStore)
		if err != nil {
			return d, nil, err
		}
		client = cold.ForJob(store)
		defer client.Close()
	}

	var bad []BadFile
	for f, p := range eachFile(ctx, saved.Manifest, report) {
		if o, stored := saved.Manifest.Bucket.Objects[f.Hash]; stored && client != nil {
			err = checkObject(ctx, client, o.Key, f, p)
		} else if d.Encryption != nil {
			err = checkEncrypted(fsys, d.Encryption.fileName(f.Name()), identities, f, p)
		} else {
			err = check(fsys, dataDir, f, p)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, ErrDamaged):
			bad = append(bad, BadFile{f, err})
		case err != nil:
			return d, bad, fmt.Errorf("read %s: %w", f.Name(), err)
		}
	}
	return d, bad, nil
}

// check verifies a data file. It returns fs.ErrNotExist if the file is missing, and ErrDamaged if it is damaged.
func check(fsys disk.FS, dir string, f segments.FileMeta, p *progress) error {
	opened, err := files.Verify(fsys, path.Join(dir, f.Name()), f, p.add)
	badContent := err != nil && opened && !errors.As(err, new(*objectStoreFailure))
	if badContent || errors.Is(err, disk.ErrIrregular) {
		return fmt.Errorf("%w: %s: %w", ErrDamaged, f.Name(), err)
	}
	return err
}

// errBadCopy means that the hash of a copied file doesn't match the manifest.
var errBadCopy = errors.New("the copy differs from the original")

// receive copies a data file into dir and checks it against f. The callback supplies the contents of the file.
func receive(fsys disk.FS, dir string, f segments.FileMeta, p *progress, read func(io.Writer) error) error {
	return disk.WriteFile(fsys, dir, f.Name(), func(w io.Writer) error { return copyChecked(w, f, p, read) })
}

// copyChecked writes a data file to w. It returns errBadCopy if the callback has supplied other bytes than those of f.
func copyChecked(w io.Writer, f segments.FileMeta, p *progress, read func(io.Writer) error) error {
	p.restart()
	sum := files.NewDigest()
	if err := read(io.MultiWriter(&limit{f.Bytes}, p, w, sum)); err != nil {
		return err
	}
	if err := sum.Check(f); err != nil {
		return fmt.Errorf("%w: %w", errBadCopy, err)
	}
	return nil
}

// limit is a writer that only counts. It fails when it gets more bytes than are left.
type limit struct{ left int64 }

func (l *limit) Write(b []byte) (int, error) {
	l.left -= int64(len(b))
	if l.left < 0 {
		return 0, fmt.Errorf("%w: it is too long", errBadCopy)
	}
	return len(b), nil
}

// copyFrom returns a callback for copyChecked.
func copyFrom(r io.Reader) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := io.Copy(w, r)
		return err
	}
}

// removeData removes the data files in dir that the callback doesn't keep, their checksums, and temporary files.
// An encrypted file has its checksum in a second file, which the result doesn't count.
func removeData(fsys disk.FS, dir string, keep func(name string) bool) (removed int, err error) {
	sums := 0
	removed, err = remove(fsys, dir, func(name string) bool {
		name, temporary := strings.CutSuffix(name, disk.TempSuffix)
		data, isSum := strings.CutSuffix(name, sumSuffix)
		useless := dataName.MatchString(data) && (temporary || !keep(data))
		if useless && isSum {
			sums++
		}
		return useless
	})
	return max(removed-sums, 0), err
}

func remove(fsys disk.FS, dir string, useless func(name string) bool) (removed int, err error) {
	entries, err := list(fsys, dir)
	if err != nil {
		return 0, err
	}

	for _, e := range entries {
		if e.IsDir() || !useless(e.Name()) {
			continue
		}
		if err := fsys.Remove(path.Join(dir, e.Name())); err != nil {
			return removed, err
		}
		removed++
	}
	return removed, fsys.SyncDir(dir)
}

// Space returns the free bytes on the destination disk. If a Space is nil, free space is not checked.
type Space func() (int64, error)

func (s Space) check(want int64) error {
	if s == nil {
		return nil
	}
	free, err := s()
	if err == nil && free < want {
		err = fmt.Errorf("not enough space: %d bytes are needed and %d are free. Nothing was written: free some space, "+
			"or use a directory on another disk", want, free)
	}
	return err
}
