package node

import (
	"crypto/sha256"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/internal/certs"
	"chorale/node/datadir"
)

func hashFiles(dir string) map[string][32]byte {
	sums := map[string][32]byte{}
	sure(0, filepath.WalkDir(dir, func(name string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			sums[name] = sha256.Sum256(sure(os.ReadFile(name)))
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
	sure(0, d.Save(c.ID, sure(sure(d.CreateCA(testValidity)).Node(c.ID, testValidity)), false))
	c.TLS, c.StayUp = d.Files(c.ID), true
	_, stop := boot(t, c)
	sure(0, stop())
	recoverNode(t, c.Dir) // for a snapshot
	sound, stranger := c.Dir, sure(certs.Files{CA: c.TLS.CA}.ClientConfig())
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
		sure(0, os.CopyFS(c.Dir, os.DirFS(sound)))
		name := filepath.Join(c.Dir, row.file)
		f := sure(os.OpenFile(append(sure(filepath.Glob(name)), name)[0], os.O_WRONLY|os.O_CREATE, 0o600))
		sure(f.WriteString(row.start))
		f.Close()
		before := hashFiles(c.Dir)

		w := emptyCluster(t)
		w.nodes[c.ID] = &testNode{config: c}
		w.start(c.ID)
		var s *api.GetStatusResponse
		within(t, "the node refuses: "+row.want, func() bool {
			caller := sure(client.Dial([]string{c.API}, client.Options{TLS: stranger, Fixed: true}))
			defer caller.Close()
			s, _ = caller.Status(t.Context(), c.API)
			return s.GetState() == "refused"
		})
		wants(t, s.NotReady, row.want)
		if s.ClusterId != "" || s.Version != "" || len(s.Members) > 0 {
			t.Errorf("a stranger gets %v", s)
		}
		n := tlsNode{Addresses: Addresses{HTTP: c.HTTP}}
		wants(t, n.callHTTP(stranger, "/healthz"), "200 OK")
		wants(t, n.callHTTP(stranger, "/readyz"), "503", row.want)
		wants(t, n.callHTTP(stranger, "/metrics"), "chorale_ready 0", `kind="refused"`)
		if filepath.Dir(row.file) == "." && !maps.Equal(before, hashFiles(c.Dir)) {
			t.Errorf("%s: the node has changed its directory", row.want)
		}
		r := sure(datadir.BeginReset(c.Dir))
		sure(r.MoveAside())
		sure(0, r.Close())
		w.stopped(c.ID)
	}
	boot(t, c)
}
