package backup

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"syscall"

	"chorale/internal/disk"
	"chorale/segments"
)

// This file removes what interrupted runs have left behind.
//
// The problem: an interrupted run leaves the files that it has copied, so that the next run can reuse them. But if
// retention or compaction replaces them in the meantime, they only take space. For example, a disk has room for 2.5
// backups. It holds a complete one, and 0.9 of an interrupted one. A week later all files are new, and only 0.6 is
// free. If only a successful run removed the leftovers, no run would ever succeed again.
//
// The rule: before a run checks the space, it removes the files that neither the last complete backup nor the new state
// needs. If it can't tell what that backup needs, because it is damaged, the run removes only temporary files. The
// others may be the last copies of their messages.

const (
	// unfinishedText is the content of unfinishedFile. Any other content is a description that an operator has renamed.
	unfinishedText = "This backup is incomplete. Run chorale backup again to continue it.\n"
	// listSuffix, added to the name of an encrypted state, gives the name of the list of its data files.
	listSuffix = ".files"
	// maxListedBytes is more than a line of that list has.
	maxListedBytes = 128
)

// nameSet has the names of states and data files, as they are in the backup's directories.
type nameSet map[string]bool

func (s nameSet) has(name string) bool { return s[name] }

// namesOf returns the names of the data files of a manifest.
func namesOf(m segments.Manifest, e *Encryption) nameSet {
	names := make(nameSet, len(m.Files))
	for _, f := range m.Files {
		names[e.fileName(f.Name())] = true
	}
	return names
}

// removeLeftovers removes the temporary files, and the files that are neither wanted nor part of the last complete
// backup. It doesn't touch newStateFile.
func (x *takeRun) removeLeftovers(wanted nameSet) error {
	// An earlier run may have failed to sync its description. After a crash, the one before that would be back.
	if err := x.To.SyncDir("."); err != nil {
		return err
	}

	return x.removeAllBut(wanted)
}

// removeAllBut removes the temporary files, and the states and data files that aren't wanted. Until the new backup is
// complete, it also keeps all that the last complete one may need. A checksum or a list goes with the file that it
// describes.
func (x *takeRun) removeAllBut(wanted nameSet) error {
	keep := func(name string) bool { return wanted[name] || (!x.complete && x.oldMayNeed(name)) }
	removed, dataErr := removeData(x.To, dataDir, keep)
	x.out.Removed += removed

	_, err := remove(x.To, ".", func(name string) bool {
		name, temporary := strings.CutSuffix(name, disk.TempSuffix)
		if state := strings.TrimSuffix(name, listSuffix); stateName.MatchString(state) {
			return temporary || !keep(state)
		}
		return temporary && (name == descriptionFile || name == unfinishedFile)
	})
	return errors.Join(dataErr, err)
}

// oldMayNeed reports whether a file is part of the last complete backup, or whether that is unknown.
func (x *takeRun) oldMayNeed(name string) bool {
	if x.old != nil && name == x.old.State.Name {
		return true
	}
	needed, err := x.neededByOld()
	return err != nil || needed[name]
}

// readNeededByOld returns the data files of the last complete backup. It returns an error if they are unknown.
func (x *takeRun) readNeededByOld() (nameSet, error) {
	switch {
	case x.old == nil:
		return nil, x.checkNeverComplete()
	case x.old.Encryption != nil:
		return readList(x.To, *x.old)
	}

	d, saved, err := complete(x.To, nil)
	if err != nil {
		return nil, err
	}
	return namesOf(d.copiedFiles(saved.Manifest), nil), nil
}

// checkNeverComplete returns an error if a directory without a description may once have had one.
func (x *takeRun) checkNeverComplete() error {
	marker, err := readAtMost(x.To, unfinishedFile, len(unfinishedText)+1)
	if err != nil {
		return err
	}
	entries, err := list(x.To, ".")
	if err != nil {
		return err
	}

	hasState := slices.ContainsFunc(entries, func(e fs.FileInfo) bool { return stateName.MatchString(e.Name()) })
	if hasState || string(marker) != unfinishedText {
		return fmt.Errorf("%w: %s is missing", ErrDamaged, descriptionFile)
	}
	return nil
}

// writeList stores the names of the data files of an encrypted backup. Later runs have no secret key, so they can't
// read them from the state.
func writeList(fsys disk.FS, d Description, names nameSet) error {
	return disk.WriteBytes(fsys, ".", d.State.Name+listSuffix, encodeList(d, names))
}

// encodeList returns the sorted names, one per line. A last line has the SHA-256 of the state's name and those lines.
func encodeList(d Description, names nameSet) []byte {
	var b []byte
	for _, name := range slices.Sorted(maps.Keys(names)) {
		b = append(b, name+"\n"...)
	}
	return fmt.Appendf(b, "%x\n", sha256.Sum256(append([]byte(d.State.Name+"\n"), b...)))
}

// readList returns the names that writeList has stored for a backup.
func readList(fsys disk.FS, d Description) (nameSet, error) {
	b, err := readAtMost(fsys, d.State.Name+listSuffix, (d.Files+1)*maxListedBytes)
	if err != nil {
		return nil, err
	}

	names := nameSet{}
	for name := range strings.FieldsSeq(string(b)) {
		if dataName.MatchString(name) {
			names[name] = true
		}
	}
	if len(names) != d.Files || !bytes.Equal(b, encodeList(d, names)) {
		return nil, fmt.Errorf("%w: %s doesn't list its files", ErrDamaged, d.State.Name+listSuffix)
	}
	return names, nil
}

func readAtMost(fsys disk.FS, name string, limit int) (b []byte, err error) {
	err = disk.ReadFile(fsys, name, func(r io.Reader) error {
		b, err = io.ReadAll(io.LimitReader(r, int64(limit)))
		return err
	})
	return b, err
}

// filledDestination reports whether a write has failed because the backup's disk is full. A backup in an object store
// has no Space, and its writes fill only a temporary directory.
func (x *takeRun) filledDestination(err error) bool {
	return x.Space != nil && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT))
}
