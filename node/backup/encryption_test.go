package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/segments/objects"

	"filippo.io/age"
)

func newKey(t *testing.T) *age.X25519Identity {
	//lint:ignore SA1019 Users have such keys.
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func (c *cluster) takeFor(to disk.FS, recipients ...age.Recipient) (Taken, error) {
	return Take{To: to, Source: c, Recipients: recipients, Pause: 1}.Run(context.Background())
}

func (c *cluster) mustTakeFor(to disk.FS, recipients ...age.Recipient) Taken {
	c.t.Helper()
	took, err := c.takeFor(to, recipients...)
	if err != nil {
		c.t.Fatal(err)
	}
	return took
}

func restoreWith(from disk.FS, to *target, keys ...age.Identity) error {
	r := Restore{From: from, Identities: keys, Open: func(string) (Target, error) { return to, nil }}
	_, _, err := r.Run(context.Background())
	return err
}

// checkIntactWith checks that a key verifies and restores a backup, and returns its seq.
func checkIntactWith(t *testing.T, fsys disk.FS, key age.Identity) uint64 {
	t.Helper()
	d, bad, err := Verify(t.Context(), fsys, nil, nil, key)
	if err != nil || len(bad) > 0 {
		t.Fatal(err, bad)
	}
	to := &target{fs: disk.NewMem(2)}
	if err := restoreWith(fsys, to, key); err != nil || to.bootstrapped.LastSeq != d.Seq ||
		len(namesIn(t, to.fs, dataDir)) != d.Files {
		t.Fatalf("restore: %v", err)
	}
	return d.Seq
}

// contents returns the files of a backup by their paths.
func contents(t *testing.T, fsys disk.FS) map[string][]byte {
	out := map[string][]byte{}
	for _, dir := range []string{".", dataDir} {
		for _, name := range namesIn(t, fsys, dir) {
			if name = path.Join(dir, path.Base(name)); name == dataDir {
				continue
			}
			err := disk.ReadFile(fsys, name, func(r io.Reader) (err error) {
				out[name], err = io.ReadAll(r)
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	return out
}

func encryptedData(files map[string][]byte) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool {
		return path.Dir(name) != dataDir || path.Ext(name) != ".age"
	})
}

func TestEncryptedIncremental(t *testing.T) {
	store, dir := newBucket(), disk.NewMem(3)
	for name, open := range map[string]func() disk.FS{
		"directory":    func() disk.FS { return dir },
		"object store": func() disk.FS { return locked(t, store) },
	} {
		c, key, spare := newCluster(t, 1), newKey(t), newKey(t)
		c.publish(35)
		first := c.mustTakeFor(open(), key.Recipient(), spare.Recipient())
		c.expire()
		c.publish(30)
		second := c.mustTakeFor(open(), spare.Recipient(), key.Recipient())
		if second.Kept != first.Files-1 || second.Removed != 1 || second.Copied == 0 {
			t.Errorf("%s: after a backup of %d files: %+v", name, first.Files, second)
		}
		if checkIntactWith(t, open(), key) != 65 || checkIntactWith(t, open(), spare) != 65 {
			t.Errorf("%s: messages are missing", name)
		}
		files := contents(t, open())
		delete(files, LockFile)
		if len(files) != 2*second.Files+3 {
			t.Errorf("%s: %d data files, but %v", name, second.Files, slices.Sorted(maps.Keys(files)))
		}
		for file, b := range files {
			clearText := file == descriptionFile || path.Ext(file) == sumSuffix || path.Ext(file) == listSuffix
			if !clearText && !bytes.HasPrefix(b, []byte("age-encryption.org/")) {
				t.Errorf("%s: %s isn't encrypted", name, file)
			}
		}
	}
}

func TestChangeOfRecipients(t *testing.T) {
	c, m, old := newCluster(t, 1), disk.NewMem(3), newKey(t)
	next, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	c.publish(30)
	c.mustTake(m)
	if _, _, err := Verify(t.Context(), m, nil, nil, old); !errors.Is(err, ErrKey) {
		t.Errorf("a key for a backup in clear text: %v", err)
	}
	c.mustTakeFor(m, old.Recipient())
	if _, err := c.take(m); err == nil || !strings.Contains(err.Error(), "clear text") {
		t.Errorf("without recipients: %v", err)
	}
	if _, err := c.takeFor(m, old.Recipient(), next.Recipient()); err == nil {
		t.Error("a classic key has weakened a post-quantum one")
	}
	took := c.mustTakeFor(m, next.Recipient())
	if files := contents(t, m); took.Kept != 0 || len(files) != 2*took.Files+3 || checkIntactWith(t, m, next) != 30 {
		t.Errorf("%+v: %v", took, slices.Sorted(maps.Keys(files)))
	}
	for _, keys := range [][]age.Identity{nil, {old}} {
		to := &target{fs: disk.NewMem(2)}
		if err := restoreWith(m, to, keys...); !errors.Is(err, ErrKey) || errors.Is(err, ErrDamaged) {
			t.Errorf("with %d keys: %v", len(keys), err)
		}
	}
}

// TestEncryptedDamage checks that each kind of damage is reported as such, and that a backup repairs it without a key.
func TestEncryptedDamage(t *testing.T) {
	c, m, key := newCluster(t, 1), disk.NewMem(3), newKey(t)
	c.publish(35)
	flip := func(at func(size int) int) func(b, _ []byte) []byte {
		return func(b, _ []byte) []byte { b[at(len(b))] ^= 1; return b }
	}
	for kind, spoil := range map[string]func(b, other []byte) []byte{
		"version":    flip(func(int) int { return 3 }),
		"header":     flip(func(int) int { return 40 }),
		"content":    flip(func(size int) int { return size - 20 }),
		"truncated":  func(b, _ []byte) []byte { return b[:len(b)-1] },
		"empty":      func(_, _ []byte) []byte { return nil },
		"longer":     func(b, _ []byte) []byte { return append(b, 0) },
		"swapped":    func(_, other []byte) []byte { return other },
		"other key":  func(b, _ []byte) []byte { return encryptedTo(t, newKey(t), b) },
		"forged":     func(b, _ []byte) []byte { return encryptedTo(t, key, b) },
		"clear text": func(_, _ []byte) []byte { return []byte("hello") },
	} {
		for _, state := range []bool{false, true} {
			name := c.mustTakeFor(m, key.Recipient()).State.Name
			files := contents(t, m)
			data := encryptedData(files)
			if !state {
				name = data[0]
			}
			if err := disk.WriteBytes(m, ".", name, spoil(files[name], files[data[1]])); err != nil {
				t.Fatal(err)
			}
			_, bad, err := Verify(t.Context(), m, nil, nil, key)
			if !state && err == nil && len(bad) == 1 {
				err = bad[0].Why
			}
			to := &target{fs: disk.NewMem(2)}
			if failure := restoreWith(m, to, key); !errors.Is(err, ErrDamaged) || !errors.Is(failure, ErrDamaged) ||
				to.bootstrapped != nil {
				t.Errorf("%s, %s: verify: %v; restore: %v", kind, name, err, failure)
			}
			if took := c.mustRepair(m, key.Recipient()); !state && (took.Bad != 1 || took.Copied != 1) {
				t.Errorf("%s: the next backup: %+v", kind, took)
			}
			checkIntactWith(t, m, key)
		}
	}
	if err := m.Remove(encryptedData(contents(t, m))[0]); err != nil {
		t.Fatal(err)
	}
	if _, bad, _ := Verify(t.Context(), m, nil, nil, key); len(bad) != 1 || !errors.Is(bad[0].Why, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", bad)
	}
	if took := c.mustRepair(m, key.Recipient()); took.Bad != 1 {
		t.Errorf("the backup after a missing file: %+v", took)
	}
}

func encryptedTo(t *testing.T, key *age.X25519Identity, content []byte) []byte {
	var b bytes.Buffer
	if err := encrypt(&b, []age.Recipient{key.Recipient()}, copyFrom(bytes.NewReader(content))); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// TestEncryptedInterrupted crashes a backup that changes the recipients. One of the two keys must still work.
func TestEncryptedInterrupted(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	old, next := newKey(t), newKey(t)
	for calls, failed := 0, errors.New("not begun"); failed != nil; calls++ {
		c, m := newCluster(t, 1), disk.NewMem(uint64(calls))
		c.publish(10)
		c.mustTakeFor(m, old.Recipient())
		c.publish(10)
		if err := m.Fault(fmt.Sprintf("on any * after %d crash", calls)); err != nil {
			t.Fatal(err)
		}
		_, failed = c.takeFor(m.Mount(), next.Recipient())
		m.ClearFaults()
		m.Crash()
		if _, _, err := Verify(t.Context(), m.Mount(), nil, nil, next); errors.Is(err, ErrKey) && failed != nil {
			checkIntactWith(t, m.Mount(), old)
		} else {
			checkIntactWith(t, m.Mount(), next)
		}
		took := c.mustTakeFor(m.Mount(), next.Recipient())
		if files := contents(t, m.Mount()); checkIntactWith(t, m.Mount(), next) != 20 || len(files) != 2*took.Files+3 {
			t.Fatalf("after %d calls: %v", calls, slices.Sorted(maps.Keys(files)))
		}
	}
}

func TestEncryptedLeavesIn(t *testing.T) {
	c, m, key := newCluster(t, 1), disk.NewMem(3), newKey(t)
	c.publish(30)
	store := c.upload()
	took, err := Take{To: m, Source: c, ObjectStore: store, Recipients: []age.Recipient{key.Recipient()}}.Run(t.Context())
	if err != nil || took.LeftOutFiles != 1 {
		t.Fatal(took, err)
	}
	open := func(string) (objects.Store, error) { return store, nil }
	if _, bad, err := Verify(t.Context(), m, open, nil, key); err != nil || len(bad) > 0 {
		t.Error(bad, err)
	}
}

// TestUnfinishedStaysEncrypted continues a backup that has no description. That is a first backup that has failed, or
// one whose damaged description was renamed.
func TestUnfinishedStaysEncrypted(t *testing.T) {
	c, m, key := newCluster(t, 1), disk.NewMem(3), newKey(t)
	c.publish(30)
	c.mustTakeFor(m, key.Recipient())
	if err := m.Rename(descriptionFile, unfinishedFile); err != nil {
		t.Fatal(err)
	}
	if _, err := c.take(m); err == nil || !strings.Contains(err.Error(), "clear text") {
		t.Fatalf("without recipients: %v", err)
	}
	if took := c.mustTakeFor(m, key.Recipient()); took.Copied > 0 || checkIntactWith(t, m, key) != 30 {
		t.Errorf("%+v", took)
	}
}

func TestEncryptedSize(t *testing.T) {
	recipients := []age.Recipient{newKey(t).Recipient(), newKey(t).Recipient()}
	for _, size := range []int64{1, 64 << 10, 64<<10 + 1, 1 << 20} {
		var file bytes.Buffer
		w := must.Get(age.Encrypt(&file, recipients...))
		must.Get(w.Write(make([]byte, size)))
		must.OK(t, w.Close())

		if got := must.Get(encryptedSize(size, recipients)); got != int64(file.Len()) {
			t.Errorf("%d bytes: got %d, want %d", size, got, file.Len())
		}
	}
}
