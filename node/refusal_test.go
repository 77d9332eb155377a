package node_test

import (
	"bytes"
	"crypto/sha256"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/must"
	"chorale/membership"
	. "chorale/node"
	"chorale/node/internal/nodetest"
	"chorale/node/replica/datadir"
)

func hashFiles(dir string) map[string][32]byte {
	sums := map[string][32]byte{}
	must.Get(0, filepath.WalkDir(dir, func(name string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			sums[name] = sha256.Sum256(must.Get(os.ReadFile(name)))
		}
		return err
	}))
	return sums
}

// TestStaysUp starts a node with TLS and each kind of unusable directory. A caller without a token must get the reason
// and nothing else.
func TestStaysUp(t *testing.T) {
	t.Parallel()
	d, c := certs.Dir(t.TempDir()), single(t, t.TempDir())
	must.Get(0, d.Save(c.ID, must.Get(must.Get(d.CreateCA(testValidity)).Node(c.ID, testValidity)), false))
	c.TLS, c.StayUp = d.Files(c.ID), true
	_, stop := boot(t, c)
	must.Get(0, stop())
	recoverNode(t, c.Dir) // for a snapshot
	intact, unauthenticated := c.Dir, must.Get(certs.Files{CA: c.TLS.CA}.ClientConfig())
	for _, row := range []struct{ file, start, want string }{
		{"refusal.json", `{"reason": "forked", "text": "the saved text"}`, "the saved text"},
		{"refusal.json", "{", "refusal.json is damaged"},
		{"identity.json", "x", "identity.json is damaged"},
		{"raft/*.wal", "CHW1 and garbage", "the raft log is damaged"},
		{"raft/*.wal", "CHW2", "newer version"},
		{"raft/stable.db", string(make([]byte, 1<<17)), "stable.db"},
		{"raft/snapshots/*/meta.json", "x", "snapshot"},
		{"raft/snapshots/*/state.bin", "x", "wrong checksum"},
	} {
		free := freeAddresses(t, 2)
		c.Dir, c.API, c.HTTP = t.TempDir(), free[0], free[1]
		must.Get(0, os.CopyFS(c.Dir, os.DirFS(intact)))
		name := filepath.Join(c.Dir, row.file)
		f := must.Get(os.OpenFile(append(must.Get(filepath.Glob(name)), name)[0], os.O_WRONLY|os.O_CREATE, 0o600))
		must.Get(f.WriteString(row.start))
		f.Close()
		before := hashFiles(c.Dir)

		refusing := nodetest.New(t, c)
		refusing.Start()
		var s *api.GetStatusResponse
		within(t, "the node refuses: "+row.want, func() bool {
			caller := must.Get(client.Dial([]string{c.API}, client.Options{TLS: unauthenticated, Nodes: client.GivenOnly}))
			defer caller.Close()
			s, _ = admin.New(caller).Status(t.Context(), c.API)
			return s.GetState() == "refused"
		})
		wants(t, s.NotReady, row.want)
		if s.ClusterId != "" || s.Version != "" || len(s.Members) > 0 {
			t.Errorf("an unauthenticated caller gets %v", s)
		}
		n := tlsNode{Addresses: Addresses{HTTP: c.HTTP}}
		wants(t, n.callHTTP(unauthenticated, "/healthz"), "200 OK")
		wants(t, n.callHTTP(unauthenticated, "/readyz"), "503", row.want)
		wants(t, n.callHTTP(unauthenticated, "/metrics"), "chorale_ready 0", `kind="refused"`)
		if filepath.Dir(row.file) == "." && !maps.Equal(before, hashFiles(c.Dir)) {
			t.Errorf("%s: the node has changed its directory", row.want)
		}
		r := must.Get(datadir.BeginReset(c.Dir))
		must.Get(r.MoveAside())
		must.Get(0, r.Close())
		shutDown(t, refusing)
	}
	boot(t, c)
}

// TestOtherHistory lets a voter go back to an old copy, in which it uses the same term again. A non-voter that has
// the lost messages must keep them, whether the voter's log is shorter or longer, or has become a snapshot.
func TestOtherHistory(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes several seconds")
	}
	t.Parallel()
	for name, messages := range map[string]int{"shorter": 1, "longer": 30, "snapshot": 400} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			seeds := freeAddresses(t, 1)
			n1 := newcomer(t, "n1", nil, func(c *Config) { c.BootstrapExpect, c.Gossip, c.SnapshotBytes = 1, seeds[0], 1<<20 })
			bringUp(n1)
			n2 := newcomer(t, "n2", seeds, func(c *Config) { c.NonVoter = true })
			bringUp(n2)
			shutDown(t, n1)
			old := copyOf(t, n1)
			bringUp(n1)
			for range 10 {
				publish(t, n1.Stream(), "a", "lost")
			}
			within(t, "n2 has them", func() bool { return len(recoverAll(t, n2.Stream())) == 10 })
			shutDown(t, n2, n1)

			n1.Config.Dir = old.Config.Dir
			bringUp(n1)
			for range messages {
				publish(t, n1.Stream(), "a", "other")
			}
			if name == "snapshot" {
				for range 3 {
					publish(t, n1.Stream(), "a", string(make([]byte, 400<<10)))
				}
				within(t, "the log is short", func() bool { return logOf(n1.Config).says("snapshot complete") })
			}
			for range 2 { // the second time, nobody tells it
				n2.Start()
				wants(t, ends(t, n2), "the cluster has lost acknowledged messages")
				shutDown(t, n1)
			}
			recoverNode(t, n2.Config.Dir)
			bringUp(n2)
			if got := recoverAll(t, n2.Stream()); len(got) != 10 || got[9] != "lost" {
				t.Errorf("after the recovery, n2 has %.10q", got)
			}
		})
	}
}

// TestOtherRaftDirectory gives a node the log and the votes of another one.
func TestOtherRaftDirectory(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	must.Get(0, stop())
	edit(t, c.Dir, func(id *membership.Identity) { id.Incarnation++ })
	wants(t, refused(t, c), "stable.db belongs to another node")
}

// TestSalvage recovers a node with each kind of damage in its Raft log.
func TestSalvage(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	a, stop := boot(t, c)
	for _, m := range []string{"first", "second", "THIRD", "fourth"} {
		publish(t, dial(t, a.API), "a", m)
	}
	must.Get(0, stop())
	intact := c.Dir
	const log = "raft/00000001.wal"
	for i, row := range []struct {
		file   string
		damage func([]byte) []byte
		left   int
	}{
		{log, func(b []byte) []byte { return bytes.Replace(b, []byte("THIRD"), []byte("third"), 1) }, 2},
		{log, func(b []byte) []byte { return b[:bytes.Index(b, []byte("fourth"))] }, 3},
		{log, func(b []byte) []byte { clear(b[:4096]); return b }, 4},
		{"raft/stable.db", func(b []byte) []byte { return b[:100] }, 4},
	} {
		c.Dir = t.TempDir()
		must.Get(0, os.CopyFS(c.Dir, os.DirFS(intact)))
		name := filepath.Join(c.Dir, row.file)
		damaged := row.damage(must.Get(os.ReadFile(name)))
		must.Get(0, os.WriteFile(name, damaged, 0o600))
		wants(t, refused(t, c), "see chorale status")
		before := hashFiles(c.Dir)
		s := must.Get(datadir.OpenSurvivor(c.Dir))
		must.Get(0, s.Close())
		if s.Damage == "" || s.LastSeq != uint64(row.left) || (s.LostEntries > 0) != (i == 0) {
			t.Errorf("row %d: the report is %+v", i, s.Report)
		}
		if !maps.Equal(before, hashFiles(c.Dir)) {
			t.Errorf("row %d: the report has changed the directory", i)
		}
		recoverNode(t, c.Dir)
		a, stop := boot(t, c)
		publish(t, dial(t, a.API), "a", "new")
		if got := recoverAll(t, dial(t, a.API)); len(got) != row.left+1 {
			t.Errorf("row %d: the node has %q", i, got)
		}
		must.Get(0, stop())
		if !bytes.Equal(damaged, must.Get(os.ReadFile(filepath.Join(c.Dir, "old-data/1", row.file)))) {
			t.Errorf("row %d: the original wasn't kept", i)
		}
	}
}
