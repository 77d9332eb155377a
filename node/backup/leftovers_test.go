package backup

import (
	"context"
	"errors"
	"io"
	"path"
	"strings"
	"syscall"
	"testing"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/must"

	"filippo.io/age"
)

var errInterrupted = errors.New("interrupted")

// destination is a directory to which a cluster is backed up, in clear text or encrypted.
type destination struct {
	*cluster
	to         *disk.Mem
	recipients []age.Recipient
	identities []age.Identity
}

// forEachEncryption runs a test with a backup in clear text, and with an encrypted one.
func forEachEncryption(t *testing.T, test func(*testing.T, *destination)) {
	key := newKey(t)
	t.Run("clear", func(t *testing.T) { test(t, &destination{cluster: newCluster(t, 1), to: disk.NewMem(1)}) })
	t.Run("encrypted", func(t *testing.T) {
		test(t, &destination{newCluster(t, 1), disk.NewMem(1), []age.Recipient{key.Recipient()}, []age.Identity{key}})
	})
}

// interrupted is a cluster that sends only some files.
type interrupted struct {
	*cluster
	filesLeft int
}

func (s *interrupted) ReadFile(ctx context.Context, h [32]byte, w io.Writer) error {
	if s.filesLeft == 0 {
		return errInterrupted
	}
	s.filesLeft--
	return s.cluster.ReadFile(ctx, h, w)
}

// replaceFiles lets all data files of the cluster expire, and adds new ones.
func (d *destination) replaceFiles() {
	old := len(d.history.Manifest().Files)
	d.publish(40)
	for range old {
		d.expire()
	}
}

// interrupt runs a backup that fails after two data files.
func (d *destination) interrupt() {
	d.t.Helper()
	_, err := Take{To: d.to, Source: &interrupted{d.cluster, 2}, Recipients: d.recipients}.Run(d.t.Context())
	must.Fail(d.t, err, errInterrupted)
}

// filesAtSpaceCheck runs a backup that finds no free space, and returns the files that the directory then had.
func (d *destination) filesAtSpaceCheck() (files map[string][]byte) {
	d.t.Helper()
	space := func() (int64, error) {
		files = contents(d.t, d.to)
		return 0, nil
	}

	_, err := Take{To: d.to, Source: d.cluster, Recipients: d.recipients, Space: space}.Run(d.t.Context())
	if err == nil || !strings.Contains(err.Error(), "not enough space") {
		d.t.Fatalf("got %v, want a lack of space", err)
	}
	delete(files, newStateFile)
	return files
}

func (d *destination) checkFiles(got, want map[string][]byte) {
	d.t.Helper()
	for name := range got {
		if _, ok := want[name]; !ok {
			d.t.Errorf("%s is still there", name)
		}
	}
	for name := range want {
		if string(got[name]) != string(want[name]) {
			d.t.Errorf("%s was removed or changed", name)
		}
	}
}

func (d *destination) checkIntact() {
	d.t.Helper()
	_, bad, err := Verify(d.t.Context(), d.to, nil, nil, d.identities...)
	if err != nil || len(bad) > 0 {
		d.t.Fatal(err, bad)
	}
}

func TestLeftoversOfTheFirstBackup(t *testing.T) {
	forEachEncryption(t, func(t *testing.T, d *destination) {
		d.replaceFiles()
		d.interrupt()
		d.replaceFiles()
		d.checkFiles(d.filesAtSpaceCheck(), map[string][]byte{unfinishedFile: []byte(unfinishedText)})
	})
}

func TestLeftoversOfALaterBackup(t *testing.T) {
	forEachEncryption(t, func(t *testing.T, d *destination) {
		d.replaceFiles()
		d.mustTakeFor(d.to, d.recipients...)
		must.OK(t, d.to.PutFile(path.Join(dataDir, "notes.txt"), []byte("not ours")))
		want := contents(t, d.to)

		d.replaceFiles()
		d.interrupt()

		// A killed run also leaves temporary files, and perhaps a state without a description. The merged file has the seqs
		// of the complete backup, but isn't part of it.
		for _, name := range []string{
			path.Join(dataDir, d.history.Manifest().Files[2].Name()+disk.TempSuffix),
			path.Join(dataDir, "00000000000000000001-00000000000000000020-0123456789abcdef.store"),
			"state-00000000000000000080-0123456789abcdef.snap",
			descriptionFile + disk.TempSuffix,
		} {
			must.OK(t, d.to.PutFile(name, []byte("leftover")))
		}

		d.replaceFiles()
		d.checkFiles(d.filesAtSpaceCheck(), want)
		d.checkIntact()
	})
}

func TestUsefulLeftoversAreReused(t *testing.T) {
	forEachEncryption(t, func(t *testing.T, d *destination) {
		for range 2 { // a first backup, and a later one
			d.replaceFiles()
			d.interrupt()
			d.expire() // one of the two copied files
			must.Equal(t, d.mustTakeFor(d.to, d.recipients...).Kept, 1)
			d.checkIntact()
		}
	})
}

func TestLeftoversForOtherRecipients(t *testing.T) {
	forEachEncryption(t, func(t *testing.T, d *destination) {
		d.replaceFiles()
		d.mustTakeFor(d.to, d.recipients...)
		want := contents(t, d.to)

		d.recipients = []age.Recipient{newKey(t).Recipient()}
		d.interrupt()
		d.recipients = []age.Recipient{newKey(t).Recipient()}
		d.checkFiles(d.filesAtSpaceCheck(), want)
	})
}

// TestDamagedBackupKeepsItsFiles damages what says which files the last complete backup needs.
func TestDamagedBackupKeepsItsFiles(t *testing.T) {
	damages := map[string]func(to *disk.Mem, state, list string) error{
		"list is missing": func(to *disk.Mem, _, list string) error { return to.Remove(list) },
		"list is cut off": func(to *disk.Mem, _, list string) error { return to.Truncate(list, 100) },
		"list is changed": func(to *disk.Mem, _, list string) error { return to.FlipBit(list, 80*8) },
		"description is missing": func(to *disk.Mem, _, _ string) error {
			return errors.Join(to.Remove(descriptionFile), to.PutFile(unfinishedFile, []byte(unfinishedText)))
		},
		"description is renamed, and the state is missing": func(to *disk.Mem, state, _ string) error {
			return errors.Join(to.Rename(descriptionFile, unfinishedFile), to.Remove(state))
		},
	}

	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			forEachEncryption(t, func(t *testing.T, d *destination) {
				d.replaceFiles()
				state := d.mustTakeFor(d.to, d.recipients...).State.Name
				list := state // in clear text, the manifest is the list
				if d.recipients != nil {
					list += listSuffix
				}
				must.OK(t, damage(d.to, state, list))
				want := contents(t, d.to)

				d.replaceFiles()
				d.checkFiles(d.filesAtSpaceCheck(), want)
				d.checkFiles(d.filesAtSpaceCheck(), want) // the first run must not have removed the signs of the damage

				d.mustTakeFor(d.to, d.recipients...)
				d.checkIntact()
			})
		})
	}
}

// crowded is a disk that has no room for a new state while it has more than some data files.
type crowded struct {
	disk.FS
	dataFiles int
}

func (c crowded) Create(name string) (disk.File, error) {
	if entries, _ := list(c.FS, dataDir); name == newStateFile && len(entries) > c.dataFiles {
		return nil, syscall.ENOSPC
	}
	return c.FS.Create(name)
}

func TestLeftoversLeaveNoRoomForTheState(t *testing.T) {
	forEachEncryption(t, func(t *testing.T, d *destination) {
		d.replaceFiles()
		d.mustTakeFor(d.to, d.recipients...)
		want := contents(t, d.to)
		needed := len(namesIn(t, d.to, dataDir))
		d.replaceFiles()
		d.interrupt()

		take := Take{Source: d.cluster, Recipients: d.recipients, Space: func() (int64, error) { return 1 << 30, nil }}
		take.To = crowded{d.to, needed - 1}
		_, err := take.Run(t.Context())
		must.Fail(t, err, syscall.ENOSPC)
		d.checkFiles(contents(t, d.to), want)

		d.interrupt()
		take.To = crowded{d.to, needed}
		must.Get(take.Run(t.Context()))
		d.checkIntact()
	})
}

// TestRemovedLeftoverIsNeededAgain lets one run read three states. The second makes a copied file useless, and the
// third comes from a node that is behind, and still has that file.
func TestRemovedLeftoverIsNeededAgain(t *testing.T) {
	ahead, behind, to := newCluster(t, 1), newCluster(t, 1), disk.NewMem(1)
	ahead.publish(40)
	behind.publish(40)
	ahead.expire()

	source := &alternating{nodes: []*cluster{behind, ahead, behind}}
	must.Get(Take{To: to, Source: source, Outage: errInterrupted, Pause: 1}.Run(t.Context()))
	checkIntact(t, to)
}

// TestLeftoversInAnObjectStore checks that a run which was taken over removes none of the newer run's files.
func TestLeftoversInAnObjectStore(t *testing.T) {
	d, store := &destination{cluster: newCluster(t, 1)}, newBucket()
	interrupt := func() map[string][]byte {
		_, err := Take{To: locked(t, store), Source: &interrupted{d.cluster, 2}}.Run(t.Context())
		must.Fail(t, err, errInterrupted)
		return contents(t, reading(t, store))
	}

	d.replaceFiles()
	first := interrupt()
	d.replaceFiles()
	second := interrupt()
	must.Equal(t, len(second), len(first))

	var newer map[string][]byte
	d.afterState = func() {
		d.afterState = nil
		d.replaceFiles()
		newer = interrupt()
	}
	_, err := d.take(locked(t, store))
	must.Fail(t, err, ErrTakenOver)
	d.checkFiles(contents(t, reading(t, store)), newer)
}

// alternating reads each state from the next node. All nodes but the last fail before they send the newest data file.
type alternating struct {
	*cluster
	nodes []*cluster
}

func (s *alternating) ReadState(ctx context.Context, w io.Writer) (*api.ReadStateResponse, error) {
	s.cluster, s.nodes = s.nodes[0], s.nodes[1:]
	return s.cluster.ReadState(ctx, w)
}

func (s *alternating) ReadFile(ctx context.Context, h [32]byte, w io.Writer) error {
	files := s.history.Manifest().Files
	if len(s.nodes) > 0 && h == files[len(files)-1].Hash {
		return errInterrupted
	}
	return s.cluster.ReadFile(ctx, h, w)
}
