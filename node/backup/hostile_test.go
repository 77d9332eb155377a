package backup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"chorale/internal/disk"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/fence"
)

// TestPlantedFiles puts links, pipes and huge files in the place of each file that a backup reads or writes. No command
// may hang, read on, or change a file outside.
func TestPlantedFiles(t *testing.T) {
	c := newCluster(t, 1)
	c.publish(12)
	outside := t.TempDir()
	victim := filepath.Join(outside, "victim")
	if err := os.WriteFile(victim, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	data, state := dataDir+"/"+c.history.Manifest().Files[0].Name(), c.mustTake(disk.NewMem(1)).State.Name
	for kind, plant := range map[string]func(string) error{
		"link":      func(at string) error { return os.Symlink(victim, at) },
		"hard link": func(at string) error { return os.Link(victim, at) },
		"directory": func(at string) error { return os.Symlink(outside, at) },
		"zeros":     func(at string) error { return os.Symlink("/dev/zero", at) },
		"pipe":      func(at string) error { return syscall.Mkfifo(at, 0o600) },
		"huge":      func(at string) error { return errors.Join(os.WriteFile(at, nil, 0o600), os.Truncate(at, 1<<40)) },
	} {
		for name, needed := range map[string]bool{
			data: true, dataDir: true, state: true, descriptionFile: true,
			newStateFile: false, descriptionFile + disk.TempSuffix: false,
		} {
			dir := t.TempDir()
			fsys, at := disk.Confined(dir), filepath.Join(dir, name)
			c.mustTake(fsys)
			if err := errors.Join(os.RemoveAll(at), plant(at)); err != nil {
				t.Fatal(err)
			}
			if err := restore(fsys, &target{fs: disk.NewMem(1)}); (err != nil) != needed {
				t.Errorf("%s at %s: restore: %v", kind, name, err)
			}
			if _, err := c.take(fsys); err == nil {
				checkIntact(t, fsys)
			}
			entries, _ := os.ReadDir(outside)
			if b, _ := os.ReadFile(victim); string(b) != "precious" || len(entries) != 1 {
				t.Fatalf("%s at %s: outside are %v, and %.20q", kind, name, entries, b)
			}
		}
	}
}

// TestDivergedHistory checks that a cluster doesn't replace a backup that has messages which the cluster never had.
func TestDivergedHistory(t *testing.T) {
	original, fork, dir := newCluster(t, 1), newCluster(t, 1), disk.NewMem(1)
	fork.later = 1e9
	original.publish(1)
	fork.publish(2)
	original.mustTake(dir)
	if _, err := fork.take(dir); !strings.Contains(fmt.Sprint(err), "message with seq 1 differs") {
		t.Errorf("got %v from a cluster with other messages", err)
	}
}

// TestPinFollowsTheBackup checks that the pin has the objects of the last complete backup, also after a failed one.
func TestPinFollowsTheBackup(t *testing.T) {
	c := newCluster(t, 1)
	c.publish(30)
	take := Take{To: disk.NewMem(1), Source: c, ObjectStore: c.upload()}
	client := cold.Uncached(take.ObjectStore)
	defer client.Close()
	run := func(fails bool, want int) {
		t.Helper()
		c.spoilt = fails
		_, failed := take.Run(t.Context())
		if pins, err := fence.Pins(t.Context(), client); (failed != nil) != fails || err != nil || len(pins) != want {
			t.Errorf("got %v, and the pins %v, %v", failed, pins, err)
		}
	}
	run(true, 0)
	run(false, 1)
	run(false, 1)
	c.expire()
	c.publish(30)
	run(true, 1)
	run(false, 0)
}
