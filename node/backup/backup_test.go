package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/segments"

	"filippo.io/age"
)

// golden is a description whose file is in testdata.
var golden = Description{
	Format:    1,
	Cluster:   "0102030000000000000000000000ffff",
	Seq:       1234567,
	Time:      time.Unix(1_700_000_000, 123456789).UTC(),
	OldestSeq: 17,
	Topics:    12,
	Producers: 3,
	Files:     41,
	Bytes:     987654321,
	State: StateFile{
		Name: "state-00000000000001234567-00112233445566aa.snap", Bytes: 4242, SHA256: strings.Repeat("00112233445566aa", 4),
	},
	Taken:   time.Unix(1_700_000_100, 0).UTC(),
	Node:    "n2",
	Version: "v1.0.0",
}

// TestDescription: the format of the file doesn't change, and any changed bit is found.
func TestDescription(t *testing.T) {
	want, err := os.ReadFile("testdata/backup.json")
	if err != nil {
		t.Fatal(err)
	}
	b := golden.encode()
	if string(b) != string(want) {
		t.Errorf("encoded:\n%s", b)
	}
	d, err := decode(want)
	if err != nil || string(d.encode()) != string(want) {
		t.Errorf("decoded %+v, %v", d, err)
	}
	for bit := range len(b) * 8 {
		damaged := slices.Clone(b)
		damaged[bit/8] ^= 1 << (bit % 8)
		if _, err := decode(damaged); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrNewer) {
			t.Fatalf("bit %d: %v", bit, err)
		}
	}
	newer := strings.Replace(string(b), `"format": 1`, `"format": 2, "more": []`, 1)
	if _, err := decode([]byte(newer)); !errors.Is(err, ErrNewer) {
		t.Errorf("newer: %v", err)
	}
}

// TestIncremental: a second backup copies new files, keeps old ones, and removes those that it doesn't need.
func TestIncremental(t *testing.T) {
	c, to := newCluster(t, 1), disk.NewMem(1)
	c.publish(25)
	first := c.mustTake(to)
	files := len(c.history.Manifest().Files)
	if first.Seq != 25 || first.Copied != files || first.Kept != 0 || files < 2 || checkIntact(t, to) != 25 {
		t.Fatalf("first: %+v of %d files", first, files)
	}
	c.publish(25)
	c.expire()
	second := c.mustTake(to)
	want := Taken{
		Description: second.Description,
		Index:       second.Index,
		Before:      25,
		Copied:      second.Files - files + 1,
		Kept:        files - 1,
		Removed:     1,
		States:      1,
		CopiedBytes: second.CopiedBytes,
	}
	if !reflect.DeepEqual(second, want) || checkIntact(t, to) != 50 {
		t.Errorf("second: %+v, want %+v", second, want)
	}
	third := c.mustTake(to)
	if third.Copied != 0 || third.Kept != second.Files || third.Removed != 0 || third.State != second.State {
		t.Errorf("third: %+v", third)
	}
	if names := namesIn(t, to, "."); len(names) != 3 {
		t.Errorf("in the folder: %v", names)
	}
}

// unreadData fails the test if a data file is opened.
type unreadData struct {
	disk.FS
	t *testing.T
}

func (u unreadData) Open(name string) (disk.File, error) {
	f, err := u.FS.Open(name)
	if err == nil && path.Dir(name) == dataDir {
		u.t.Errorf("%s was read", name)
	}
	return f, err
}

func TestEarlierFilesAreNotRead(t *testing.T) {
	for _, recipients := range [][]age.Recipient{nil, {newKey(t).Recipient()}} {
		for _, to := range []disk.FS{disk.NewMem(1), locked(t, newBucket())} {
			c := newCluster(t, 1)
			c.publish(25)
			first := c.mustTakeFor(to, recipients...)

			c.publish(25)
			if second := c.mustTakeFor(unreadData{to, t}, recipients...); second.Kept != first.Files || second.Kept == 0 {
				t.Errorf("kept %d of %d files", second.Kept, first.Files)
			}
		}
	}
}

// TestNothingYet: a cluster without messages can be backed up.
func TestNothingYet(t *testing.T) {
	c, to := newCluster(t, 1), disk.NewMem(1)
	if took := c.mustTake(to); took.Seq != 0 || took.Files != 0 || checkIntact(t, to) != 0 {
		t.Errorf("%+v", took)
	}
	if err := restore(to, &target{fs: disk.NewMem(1)}); err != nil {
		t.Error(err)
	}
}

// TestFilesThatGo: if a file is deleted before it is copied, the backup continues with a newer state. It gives
// up if that doesn't help.
func TestFilesThatGo(t *testing.T) {
	c, to := newCluster(t, 1), disk.NewMem(1)
	c.publish(40)
	times := 0
	c.afterState = func() {
		if times++; times == 1 {
			c.expire()
			c.publish(8)
		}
	}
	took := c.mustTake(to)
	if took.States != 2 || took.Seq != 48 || checkIntact(t, to) != 48 {
		t.Errorf("%+v", took)
	}
	if took.Copied+took.Kept != took.Files {
		t.Errorf("%d copied and %d kept of %d: one was looked at twice", took.Copied, took.Kept, took.Files)
	}

	c.publish(40)
	c.afterState = c.lose
	_, err := c.take(to)
	if !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "name all nodes with --addr") ||
		checkIntact(t, to) != 48 {
		t.Errorf("a file that no node has: %v", err)
	}
}

// restarting is a source whose next reads fail.
type restarting struct {
	*cluster
	states, files int // how many of them
}

var errRestarting = errors.New("a node is restarting")

func (r *restarting) ReadState(ctx context.Context, w io.Writer) (*api.ReadStateResponse, error) {
	r.states--
	if r.states >= 0 {
		return nil, errRestarting
	}
	return r.cluster.ReadState(ctx, w)
}

func (r *restarting) ReadFile(ctx context.Context, hash [32]byte, w io.Writer) error {
	r.files--
	if r.files >= 0 {
		return errRestarting
	}
	return r.cluster.ReadFile(ctx, hash, w)
}

// TestOutage: a backup outlasts the restart of a node. It fails at once if it has never reached the cluster.
func TestOutage(t *testing.T) {
	c := newCluster(t, 1)
	c.publish(40)
	for _, test := range []struct {
		source restarting
		want   error
	}{
		{restarting{c, 0, 3}, nil},
		{restarting{c, 0, maxStates}, errRestarting},
		{restarting{c, 1, 0}, errRestarting},
	} {
		to := disk.NewMem(1)
		_, err := Take{To: to, Source: &test.source, Pause: 1, Outage: errRestarting}.Run(t.Context())
		if !errors.Is(err, test.want) || err == nil && checkIntact(t, to) != 40 {
			t.Errorf("got %v, want %v", err, test.want)
		}
	}
}

// lose removes a data file without telling the node.
func (c *cluster) lose() {
	files := c.history.Manifest().Files
	_ = c.disk.Remove("data/" + files[len(files)-1].Name())
}

// TestRefusals: errors say what to do, and the directory doesn't change.
func TestRefusals(t *testing.T) {
	c, to := newCluster(t, 1), disk.NewMem(1)
	c.publish(25)
	c.mustTake(to)
	before := snapshotOf(t, to)
	c.publish(25)
	for what, want := range map[string]struct {
		run  func() error
		says string
	}{
		"another cluster": {func() error {
			other := newCluster(t, 2)
			other.publish(60)
			_, err := other.take(to)
			return err
		}, "of cluster 01000000000000000000000000000000, but node n1 belongs to cluster 02"},
		"a node that is behind": {func() error {
			behind := newCluster(t, 1)
			behind.publish(3)
			_, err := behind.take(to)
			return err
		}, "the backup is newer than the node: it has messages up to 25, and node n1 up to 3"},
		"a node that fails": {func() error {
			c.broken = errors.New("node down")
			defer func() { c.broken = nil }()
			_, err := c.take(to)
			return err
		}, "node down"},
		"too little space": {func() error {
			_, err := Take{To: to, Source: c, Space: func() (int64, error) { return 100, nil }}.Run(context.Background())
			return err
		}, "not enough space: "},
		"files that are given wrong": {func() error {
			c.spoilt = true
			defer func() { c.spoilt = false }()
			_, err := c.take(to)
			return err
		}, "chorale verify --deep"},
	} {
		err := want.run()
		if err == nil || !strings.Contains(err.Error(), want.says) {
			t.Errorf("%s: %v", what, err)
		}
		_ = to.Remove(newStateFile)
		if after := snapshotOf(t, to); after != before {
			t.Errorf("%s: the folder has changed:\n%s\nwas\n%s", what, after, before)
		}
	}

	foreign := disk.NewMem(1)
	if err := foreign.PutFile("holiday.jpg", []byte("JFIF")); err != nil {
		t.Fatal(err)
	}
	if _, err := c.take(foreign); !errors.Is(err, ErrNotEmpty) || !strings.Contains(err.Error(), "holiday.jpg") {
		t.Errorf("a folder with something else: %v", err)
	}
	if _, _, err := verify(foreign); !errors.Is(err, ErrNone) || !strings.Contains(err.Error(), "holds other files") {
		t.Errorf("no backup: %v", err)
	}
	if _, _, err := verify(disk.NewMem(1)); !errors.Is(err, ErrNone) {
		t.Errorf("an empty folder: %v", err)
	}
	if len(namesIn(t, foreign, ".")) != 1 {
		t.Error("a foreign folder was written to")
	}
}

// TestDamage: damage to any file is found, isn't restored, and is repaired.
func TestDamage(t *testing.T) {
	c, to := newCluster(t, 1), disk.NewMem(1)
	c.publish(25)
	took := c.mustTake(to)
	names := []string{took.State.Name, descriptionFile}
	for _, f := range c.history.Manifest().Files {
		names = append(names, path.Join(dataDir, f.Name()))
	}
	for _, name := range names {
		whole, err := to.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for how, damage := range map[string]func() error{
			"flipped": func() error { return to.FlipBit(name, int64(len(whole))*4) },
			"cut":     func() error { return to.Truncate(name, int64(len(whole))-1) },
			"longer":  func() error { return to.PutFile(name, append(slices.Clone(whole), 0)) },
			"gone":    func() error { return to.Remove(name) },
		} {
			if err := damage(); err != nil {
				t.Fatal(err)
			}
			if _, bad, err := verify(to); err == nil && len(bad) != 1 {
				t.Errorf("%s %s: %v %v", how, name, bad, err)
			}
			x := &target{fs: disk.NewMem(1)}
			if err := restore(to, x); err == nil || x.bootstrapped != nil {
				t.Errorf("%s %s: restored, %v", how, name, err)
			}
			repair := func() Taken {
				if sameSize := how == "flipped"; sameSize {
					return c.mustRepair(to)
				}
				return c.mustTake(to)
			}
			if name != descriptionFile {
				if again := repair(); again.Copied+again.Kept != again.Files || again.Bad != again.Copied {
					t.Errorf("%s %s: %+v", how, name, again)
				}
				checkIntact(t, to)
			}
			if err := to.PutFile(name, whole); err != nil {
				t.Fatal(err)
			}
			checkIntact(t, to)
		}
	}
	// The way out that a damaged description names.
	if err := to.FlipBit(descriptionFile, 77); err != nil {
		t.Fatal(err)
	}
	if _, err := c.take(to); !errors.Is(err, ErrDamaged) ||
		!strings.Contains(err.Error(), `rename the file to "unfinished"`) {
		t.Errorf("a damaged description: %v", err)
	}
	if err := to.Rename(descriptionFile, unfinishedFile); err != nil {
		t.Fatal(err)
	}
	if again := c.mustTake(to); again.Copied != 0 || checkIntact(t, to) != 25 {
		t.Errorf("after that: %+v", again)
	}
}

func namesIn(t *testing.T, fsys disk.FS, dir string) (names []string) {
	t.Helper()
	entries, err := list(fsys, dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// snapshotOf is all that a backup holds, as text.
func snapshotOf(t *testing.T, m *disk.Mem) string {
	var out strings.Builder
	for _, dir := range []string{".", dataDir} {
		for _, name := range namesIn(t, m, dir) {
			if b, err := m.ReadFile(path.Join(dir, name)); err == nil {
				fmt.Fprintf(&out, "%s/%s %x\n", dir, name, segments.Hash(sha(b)))
			}
		}
	}
	return out.String()
}

// TestForgedStateName checks that a description with a correct checksum can't name a file outside the backup.
func TestForgedStateName(t *testing.T) {
	for _, name := range []string{"../" + golden.State.Name, "/etc/passwd", LockFile, ""} {
		d := golden
		d.State.Name = name
		if _, err := decode(d.encode()); !errors.Is(err, ErrDamaged) {
			t.Errorf("%q: got %v", name, err)
		}
	}
}
