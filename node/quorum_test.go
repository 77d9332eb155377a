package node_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/membership"
	. "chorale/node"
	"chorale/node/internal/nodetest"
	"chorale/node/replica/datadir"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// recoverNode makes a stopped node the only voter of a new cluster.
func recoverNode(t *testing.T, dir string) {
	t.Helper()
	r, err := datadir.OpenSurvivor(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = r.Run(); err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if peers, err := datadir.Peers(dir); len(peers) > 0 || err != nil {
		t.Errorf("the new cluster would contact the old one at %v: %v", peers, err)
	}
}

// TestLostNodesReturn recovers one of three nodes, and then restarts the other two. They continue as the old cluster.
// Neither cluster may affect the other, although IDs and addresses are the same. With empty data directories, the
// two nodes join the recovered one.
func TestLostNodesReturn(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	for _, id := range []string{"n1", "n2", "n3"} {
		within(t, id+" has it", func() bool { return len(recoverAll(t, w[id].Stream())) == 1 })
	}
	for _, id := range []string{"n1", "n3"} {
		shutDown(t, w[id])
	}
	recoverNode(t, w["n1"].Config.Dir)
	w["n1"].Start() // n2 still runs
	nodetest.AwaitReady(w["n1"])
	publish(t, w["n1"].Stream(), "a", "recovered")
	says := func(id, what string) {
		within(t, id+" says "+what, func() bool { return logOf(w[id].Config).says(what) })
	}
	says("n1", "ignoring a node of the cluster from which this one was recovered")
	says("n2", "ignoring a node of another cluster")

	w["n3"].Config.Join = []string{w["n2"].At.Gossip}
	bringUp(w["n3"])
	publish(t, w["n3"].Stream(), "a", "back")
	publish(t, w["n1"].Stream(), "a", "recovered too")
	for id, want := range map[string]string{"n1": "x recovered recovered too", "n2": "x back", "n3": "x back"} {
		within(t, id+" has "+want, func() bool { return strings.Join(recoverAll(t, w[id].Stream()), " ") == want })
	}
	if m := member(t, w["n1"], "n2"); m.GetRole() != api.Member_NONE || m.GetDesiredRole() != api.Member_NONE {
		t.Errorf("the recovered node says of n2 %v", m)
	}

	for _, id := range []string{"n2", "n3"} {
		shutDown(t, w[id])
		c := &w[id].Config
		if err := os.RemoveAll(c.Dir); err != nil {
			t.Fatal(err)
		}
		c.BootstrapExpect, c.Join = 0, []string{w["n1"].At.Gossip}
	}
	for _, id := range []string{"n2", "n3"} {
		bringUp(w[id])
		awaitRole(t, w["n1"], id, api.Member_VOTER)
		if got := strings.Join(recoverAll(t, w[id].Stream()), " "); got != "x recovered recovered too" {
			t.Errorf("%s delivers %q", id, got)
		}
	}
}

// TestRecoverReplica recovers a non-voter, which becomes a voter. Old positions must be refused, because they may
// belong to lost messages.
func TestRecoverReplica(t *testing.T) {
	t.Parallel()
	w := threeNodes(t)
	w["replica"] = newcomer(t, "replica", w["n1"].Config.Join, func(c *Config) { c.NonVoter = true })
	bringUp(w["replica"])
	awaitRole(t, w["n1"], "replica", api.Member_NON_VOTER)
	publish(t, w["replica"].Stream(), "a", "x")
	within(t, "the replica has it", func() bool { return len(recoverAll(t, w["replica"].Stream())) == 1 })
	before, err := w["replica"].Stream().GetStatus(t.Context(), &api.GetStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for id := range w {
		shutDown(t, w[id])
	}
	recoverNode(t, w["replica"].Config.Dir)
	bringUp(w["replica"])
	publish(t, w["replica"].Stream(), "a", "y")
	if got := strings.Join(recoverAll(t, w["replica"].Stream()), " "); got != "x y" {
		t.Errorf("it delivers %q", got)
	}
	if s := must.Get(w["replica"].Stream().GetStatus(t.Context(), &api.GetStatusRequest{})); s.LastSeq < 1<<40 {
		t.Errorf("the new message has seq %d, which a lost one may have had", s.LastSeq)
	}
	stream, err := w["replica"].Stream().Subscribe(t.Context(), &api.SubscribeRequest{
		Filters: []string{"**"}, ClusterId: before.ClusterId, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: 1},
	})
	if err == nil {
		_, err = stream.Recv()
	}
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("a position of before: %v", err)
	}
	if m := member(t, w["replica"], "replica"); m.Role != api.Member_VOTER || m.DesiredRole != api.Member_VOTER {
		t.Errorf("it is %v", m)
	}
}

// TestRecoveryInterrupted checks that a node refuses to start after an interrupted recovery, until another one has
// succeeded.
func TestRecoveryInterrupted(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	s, err := datadir.OpenSurvivor(c.Dir)
	if err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, c), "in use by another process")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	before, err := os.ReadFile(filepath.Join(c.Dir, "identity.json"))
	if err != nil {
		t.Fatal(err)
	}
	edit(t, c.Dir, func(i *membership.Identity) { i.RecoveringQuorum = true })
	wants(t, refused(t, c), "run chorale recover-quorum again")
	recoverNode(t, c.Dir)
	// A crash can happen before the new identity is written.
	if err := os.WriteFile(filepath.Join(c.Dir, "identity.json"), before, 0o600); err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, c), "belongs to cluster")
	edit(t, c.Dir, func(i *membership.Identity) { i.RecoveringQuorum = true })
	recoverNode(t, c.Dir)
	a, _ := boot(t, c)
	publish(t, dial(t, a.API), "a", "x")
}

// TestRecoveryAfterClockWentBack repeats an interrupted recovery whose snapshot seems to come from the future.
func TestRecoveryAfterClockWentBack(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	interrupted := func(i *membership.Identity) { i.RecoveringQuorum = true }
	edit(t, c.Dir, interrupted)
	recoverNode(t, c.Dir)
	edit(t, c.Dir, interrupted)
	postdate := exec.Command("sh", "-ec",
		`old=$(ls); new=${old%-*}-9999999999999; sed "s/$old/$new/" $old/meta.json >meta; `+
			`mv meta $old/meta.json; mv $old $new`)
	postdate.Dir = filepath.Join(c.Dir, "raft", "snapshots")
	if err := postdate.Run(); err != nil {
		t.Fatal(err)
	}
	r, err := datadir.OpenSurvivor(c.Dir)
	if err != nil {
		t.Fatal(err)
	}
	_, err = r.Run()
	wants(t, fmt.Sprint(errors.Join(err, r.Close())), "set the clock")
	wants(t, refused(t, c), "run chorale recover-quorum again")
}

// TestRecoverWrongDirectory checks that directories without a node are refused and not changed.
func TestRecoverWrongDirectory(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "none")
	_, err := datadir.OpenSurvivor(dir)
	wants(t, err.Error(), "has no identity.json")
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the directory was created: %v", err)
	}
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(c.Dir, "raft")); err != nil {
		t.Fatal(err)
	}
	_, err = datadir.OpenSurvivor(c.Dir)
	wants(t, err.Error(), "has no raft")
}

// TestRecoverAsRoot checks that all files still belong to the owner of the data directory.
func TestRecoverAsRoot(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	const user = 65532
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	edit(t, c.Dir, func(i *membership.Identity) { i.RecoveringQuorum = true })
	if err := os.Lchown(c.Dir, user, user); err != nil {
		t.Fatal(err)
	}
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(c.Dir, link); err != nil {
		t.Fatal(err)
	}
	recoverNode(t, link)
	err := filepath.WalkDir(c.Dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Uid != user || st.Gid != user {
			t.Errorf("%s is not the user's", path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
