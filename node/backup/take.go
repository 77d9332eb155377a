package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"

	"filippo.io/age"
)

// This file implements chorale backup. A run reads the replicated state of one node, copies the data files of its
// manifest that the directory lacks, and then replaces the description (backup.json). That replacement is the commit
// point: nothing of the previous backup is removed before it. Files that stay in the cluster's object store are pinned
// there, so that the cluster doesn't delete them.

// The pin first widens to the objects of both backups, and narrows to the new one's after the commit point. A fenced
// cluster may be a clone whose backup shares the pin with the original's. So its pin never narrows.

// maxStates limits how many times one backup reads the replicated state. A backup reads the state again if files
// were deleted before it could copy them, if a node was restarting, or if the node's state is older than the
// existing backup.
const maxStates = 10

var (
	errBehind  = errors.New("the backup is newer than the node")
	errDamaged = errors.New(
		"the cluster sent a damaged file: run chorale verify --deep to repair it, and then chorale backup again")
)

// Source is the cluster to back up. admin.Admin implements it.
type Source interface {
	// ReadState writes the replicated state of a node to w, and describes the node.
	ReadState(ctx context.Context, w io.Writer) (*api.ReadStateResponse, error)
	// ReadFile writes a data file to w. It returns fs.ErrNotExist if no node has the file.
	ReadFile(ctx context.Context, hash [32]byte, w io.Writer) error
}

// Take makes a backup.
type Take struct {
	Source Source
	To     disk.FS // root of the backup
	Space  Space
	// ObjectStore, if not nil, is the cluster's object store. The backup then leaves out the files that are in the store.
	ObjectStore objects.Store
	Version     string // chorale's version, for the description
	// Place names the backup for people. It goes into the pin that keeps the files in the ObjectStore.
	Place string
	// Recipients, if there are any, are the keys from ParseRecipient that the backup is encrypted to. Nothing is then
	// written in clear text except the description. Files that the backup leaves in the ObjectStore stay as they are.
	Recipients []age.Recipient
	// Repair makes Run read the data files that the backup already has, and replace the damaged ones. Otherwise it only
	// looks at their sizes, so that a run costs what is new rather than the whole history.
	Repair bool
	// Pause is how long Run waits before it reads the state again. The first retry doesn't wait. 0 means one second.
	Pause time.Duration
	// Outage, if not nil, is the error that Source wraps while a node can't serve it, for example during a restart.
	// Run then continues with a newer state, unless it hasn't got any state yet.
	Outage error
	// Progress, if not nil, is called every few MiB with the number of bytes copied or kept so far.
	Progress func(done, total int64)
}

// Taken is the result of a backup.
type Taken struct {
	Description
	// Index is the last Raft entry that the state includes.
	Index uint64
	// Before is the last seq of the previous backup, or 0 if this is the first backup.
	Before uint64
	// Copied counts the data files that were copied from the cluster, and Bad counts the copies that replaced
	// a damaged or missing file. Kept counts the files that were reused from the previous backup. Removed counts
	// those that are no longer needed.
	Copied, Bad, Kept, Removed int
	CopiedBytes                int64
	// OldPin is the pin of the previous backup, if this is a full backup. The caller should remove it.
	OldPin string
	// States is how many times the replicated state was read.
	States int
}

// takeRun is a backup in progress.
type takeRun struct {
	Take
	old        *Description // of the previous backup, or nil
	store      *cold.Client // nil without an ObjectStore
	encryption *Encryption
	out        Taken
	pinName    string          // "" without an ObjectStore
	fenced     bool            // the cluster doesn't own its objects; see narrowPin
	complete   bool            // the new description is durable, so the old backup is no longer needed
	done       map[string]bool // data files that this run has kept or copied
	// neededByOld calls readNeededByOld at most once. A run that only adds files doesn't need it.
	neededByOld func() (nameSet, error)
}

// Run brings the backup in a directory up to date. If it fails, the last complete backup stays usable. The next run
// reuses the files that were already copied.
func (t Take) Run(ctx context.Context) (Taken, error) {
	t.Pause = cmp.Or(t.Pause, time.Second)
	x := &takeRun{Take: t, done: make(map[string]bool)}
	x.neededByOld = sync.OnceValues(x.readNeededByOld)
	if t.ObjectStore != nil {
		x.store = cold.ForJob(t.ObjectStore)
		defer x.store.Close()
	}
	if err := x.prepare(); err != nil {
		return Taken{}, err
	}

	saved, err := x.copy(ctx)
	if err != nil {
		// The state has names and messages, perhaps of another cluster, and no erasure would know of this copy.
		_ = x.To.Remove(newStateFile) // it may not exist
		x.dropNewPin(ctx)
		return Taken{}, err
	}

	taken, err := x.finish(saved)
	if err == nil {
		err = x.narrowPin(ctx, saved)
	}
	return taken, err
}

// prepare checks the directory. If there is no backup yet, it writes the marker file of an unfinished backup.
func (x *takeRun) prepare() (err error) {
	x.encryption, err = encryptionFor(x.Recipients)
	if err != nil {
		return err
	}
	x.old, _, err = find(x.To)
	if err != nil {
		return err
	}

	if x.encryption == nil {
		if err := x.checkClearText(); err != nil {
			return err
		}
	}
	if x.old != nil && x.old.ObjectStore == "" && x.ObjectStore != nil {
		return errors.New("the directory holds a full backup, and --leave-in would delete its copies of the stored files: " +
			"name another directory, or leave out --leave-in")
	}

	x.choosePin()
	if x.old != nil {
		x.out.Before = x.old.Seq
	} else if err := x.markUnfinished(); err != nil {
		return err
	}
	return x.To.MkdirAll(dataDir)
}

// markUnfinished writes the marker file, unless it exists: the disk may be full of leftovers, or the marker may be a
// renamed description.
func (x *takeRun) markUnfinished() error {
	if _, err := readAtMost(x.To, unfinishedFile, 1); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := x.To.MkdirAll("."); err != nil {
		return err
	}
	return disk.WriteBytes(x.To, ".", unfinishedFile, []byte(unfinishedText))
}

// checkClearText returns an error if the directory has an encrypted backup, even an unfinished one.
func (x *takeRun) checkClearText() error {
	const advice = "and this one would be in clear text: add --recipient, or name another directory"
	if x.old != nil && x.old.Encryption != nil {
		return fmt.Errorf("the directory holds a backup that is encrypted to %s, %s", x.old.Encryption, advice)
	} else if x.old != nil {
		return nil
	}

	entries, err := list(x.To, dataDir)
	for _, e := range entries {
		if dataName.MatchString(e.Name()) && strings.HasSuffix(e.Name(), ".age") {
			return fmt.Errorf("the directory holds an unfinished backup that is encrypted, %s", advice)
		}
	}
	return err
}

// copy copies the replicated state and its data files. If the cluster has deleted some of the files in the
// meantime, copy starts again with a newer state. This is cheap, because most files have been copied already.
func (x *takeRun) copy(ctx context.Context) (*raftfsm.Saved, error) {
	for {
		saved, err := x.readState(ctx)
		if err == nil {
			err = x.widenPin(ctx, saved)
		}
		if err == nil {
			err = x.copyFiles(ctx, x.out.copiedFiles(saved.Manifest))
		}
		if err == nil { // an erasure may have been deleting objects before the pin was there
			err = x.checkObjects(ctx, saved)
		}

		interrupted := x.Outage != nil && errors.Is(err, x.Outage) && x.out.Node != "" // a node has answered before
		again := errors.Is(err, errBehind) || errors.Is(err, fs.ErrNotExist) || interrupted
		if !again || x.out.States == maxStates {
			return saved, err
		}
	}
}

func (x *takeRun) copyFiles(ctx context.Context, m segments.Manifest) error {
	if err := x.removeLeftovers(namesOf(m, x.encryption)); err != nil {
		return err
	}
	sizes, err := x.listSizes()
	if err != nil {
		return err
	}
	if err := x.checkSpace(m, sizes); err != nil {
		return err
	}

	// Go on after a file that the cluster has deleted, so that the next attempt has little left to copy.
	var missing error
	for f, p := range eachFile(ctx, m, x.Progress) {
		// A file that was a leftover for the previous state can be needed again, if this state is from a node that lags.
		if _, here := sizes[x.encryption.fileName(f.Name())]; here && x.done[f.Name()] {
			continue
		}
		if !x.Repair && x.looksComplete(f, sizes) {
			x.out.Kept++
			x.done[f.Name()] = true
			continue
		}

		err := x.checkOrCopy(ctx, f, p)
		if errors.Is(err, fs.ErrNotExist) {
			missing = fmt.Errorf("messages %d to %d: %s: %w: run chorale backup again, and name all nodes with --addr",
				f.First, f.Last, f.Name(), err)
			continue
		} else if err != nil {
			return fmt.Errorf("messages %d to %d: %w", f.First, f.Last, err)
		}
		x.done[f.Name()] = true
	}
	return missing
}

// listSizes returns the sizes of the backup's data files and their checksums, by name.
func (x *takeRun) listSizes() (map[string]int64, error) {
	entries, err := list(x.To, dataDir)
	sizes := make(map[string]int64, len(entries))
	for _, e := range entries {
		sizes[e.Name()] = e.Size()
	}
	return sizes, err
}

// looksComplete reports whether the backup has a data file, without reading it. A file gets its name only when it is
// complete, so an interrupted run leaves none that looks complete and isn't.
func (x *takeRun) looksComplete(f segments.FileMeta, sizes map[string]int64) bool {
	name := x.encryption.fileName(f.Name())
	if x.encryption == nil {
		return sizes[name] == f.Bytes
	}

	size, err := encryptedSize(f.Bytes, x.Recipients)
	return err == nil && sizes[name] == size && sizes[name+sumSuffix] > 0
}

func (x *takeRun) checkSpace(m segments.Manifest, sizes map[string]int64) error {
	var want int64
	for _, f := range m.Files {
		if _, here := sizes[x.encryption.fileName(f.Name())]; !here {
			want += f.Bytes
		}
	}
	return x.Space.check(want)
}

// readState copies the state of a node to newStateFile, and stores its description in x.out.
func (x *takeRun) readState(ctx context.Context) (*raftfsm.Saved, error) {
	x.out.States++
	if x.out.States > 2 { // give lagging nodes time to catch up
		if !wait.Sleep(ctx, x.Pause) {
			return nil, ctx.Err()
		}
	}

	from, saved, file, err := x.receiveState(ctx)
	if x.filledDestination(err) { // only the state could tell which leftovers are useful, so all must go
		if err := x.removeLeftovers(nil); err != nil {
			return nil, err
		}
		from, saved, file, err = x.receiveState(ctx)
	}
	if err != nil {
		return nil, err
	}
	node := from.GetNodeId()
	if saved.Genesis == (raftfsm.Genesis{}) {
		return nil, fmt.Errorf("the cluster of node %s does not exist yet: there is nothing to back up", node)
	}

	file.Name = x.encryption.fileName(fmt.Sprintf("state-%020d-%s.snap", saved.LastSeq, file.SHA256[:16]))
	var store string
	if x.ObjectStore != nil {
		store = x.ObjectStore.String()
	}
	d := describe(saved, file, store)
	d.Node = node
	d.Version = x.Version
	d.Encryption = x.encryption
	d.Epoch = saved.Epochs().Of(d.Seq)
	x.fenced = from.GetFenced()
	if pinRemains := d.LeftOutFiles > 0 || x.fenced; pinRemains {
		d.Pin = x.pinName
	}
	x.out.Description = d
	x.out.Index = saved.Index

	// The new state must continue the history of the old backup, which may be the only copy of its messages.
	switch {
	case x.old != nil && x.old.Cluster != d.Cluster:
		return nil,
			fmt.Errorf("the directory holds a backup of cluster %s, but node %s belongs to cluster %s: "+
				"name another directory, or nodes of that cluster with --addr",
				x.old.Cluster, node, d.Cluster)
	case x.old != nil && x.old.Seq > d.Seq:
		return nil,
			fmt.Errorf("%w: it has messages up to %d, and node %s up to %d: if the node is behind, "+
				"try again or name another node with --addr; "+
				"if the cluster has lost messages, keep this backup and name another directory", errBehind, x.old.Seq, node, d.Seq)
	case x.old != nil && !saved.Epochs().Confirm(x.old.Epoch, x.old.Seq):
		return nil, fmt.Errorf("the message with seq %d differs between the backup and node %s, "+
			"so one of them comes from a copy or a disk snapshot of the cluster: keep this backup, and name another directory",
			x.old.Seq, node)
	}
	return saved, nil
}

// receiveState writes the state of a node to newStateFile, and decodes it.
func (x *takeRun) receiveState(
	ctx context.Context,
) (node *api.ReadStateResponse, saved *raftfsm.Saved, file StateFile, err error) {
	read := func(w io.Writer) (err error) {
		node, err = x.Source.ReadState(ctx, w)
		return err
	}
	var invalid error
	if x.encryption == nil {
		if err = disk.WriteSynced(x.To, newStateFile, read); err == nil {
			saved, file, invalid = readState(x.To, newStateFile, math.MaxInt64, nil)
		}
	} else { // the file can't be read back, so decode the state on its way
		from, to := io.Pipe()
		var decoding sync.WaitGroup
		decoding.Go(func() {
			saved, file, invalid = parseState(from, newStateFile)
			_, _ = io.Copy(io.Discard, from) // don't block the writer after a failure
		})
		err = disk.WriteSynced(x.To, newStateFile, func(w io.Writer) error {
			return encrypt(w, x.Recipients, func(w io.Writer) error { return read(io.MultiWriter(w, to)) })
		})
		to.Close()
		decoding.Wait()
	}

	if err == nil && invalid != nil {
		err = fmt.Errorf("the state of node %s: %w", node.GetNodeId(), invalid)
	}
	return node, saved, file, err
}

// checkOrCopy copies a data file from the cluster, unless the backup already has an intact copy.
func (x *takeRun) checkOrCopy(ctx context.Context, f segments.FileMeta, p *progress) error {
	err := x.checkFile(f, p)
	if err == nil {
		x.out.Kept++
		return nil
	}
	bad := errors.Is(err, ErrDamaged)
	if !bad && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	err = x.receiveFile(f, p, func(w io.Writer) error { return x.Source.ReadFile(ctx, f.Hash, w) })
	if errors.Is(err, errBadCopy) {
		return fmt.Errorf("%w: %w", errDamaged, err)
	} else if err != nil {
		return err
	}

	if bad || x.oldHad(f) {
		x.out.Bad++
	}
	x.out.Copied++
	x.out.CopiedBytes += f.Bytes
	return nil
}

// oldHad reports whether the previous backup is known to have had a data file.
func (x *takeRun) oldHad(f segments.FileMeta) bool {
	if x.old == nil || f.Last > x.old.Seq {
		return false
	}
	needed, err := x.neededByOld()
	return err == nil && needed.has(x.encryption.fileName(f.Name()))
}

func (x *takeRun) checkFile(f segments.FileMeta, p *progress) error {
	if x.encryption == nil {
		return check(x.To, dataDir, f, p)
	}
	return checkSum(x.To, x.encryption.fileName(f.Name()), f, p)
}

func (x *takeRun) receiveFile(f segments.FileMeta, p *progress, read func(io.Writer) error) error {
	if x.encryption == nil {
		return receive(x.To, dataDir, f, p, read)
	}
	return receiveEncrypted(x.To, x.encryption.fileName(f.Name()), x.Recipients, f, p, read)
}

// finish replaces the description, and then removes the files that only the previous backup needed.
func (x *takeRun) finish(saved *raftfsm.Saved) (Taken, error) {
	d := &x.out.Description
	needed := namesOf(d.copiedFiles(saved.Manifest), x.encryption)
	if x.encryption != nil {
		if err := writeList(x.To, *d, needed); err != nil {
			return Taken{}, err
		}
	}

	err := x.To.Rename(newStateFile, d.State.Name)
	if err == nil {
		err = x.To.SyncDir(".")
	}
	if err == nil {
		d.Taken = time.Now().UTC().Truncate(time.Second)
		err = disk.WriteBytes(x.To, ".", descriptionFile, d.encode())
	}
	if err != nil {
		return Taken{}, err
	}

	x.complete = true
	needed[d.State.Name] = true
	err = x.removeAllBut(needed)
	_, other := remove(x.To, ".", func(name string) bool { return name == unfinishedFile || name == newStateFile })
	if err = errors.Join(err, other); err != nil {
		return x.out, fmt.Errorf(
			"the backup is complete, but files that it no longer needs could not be removed; the next backup tries again: %w",
			err)
	}
	return x.out, nil
}
