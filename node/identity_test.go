package node

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/membership"
	"chorale/node/consensus/raftlog"
	"chorale/node/replica/datadir"

	"github.com/hashicorp/go-hclog"
)

// machine has fixed addresses.
type machine struct{ api, http, raft, gossip string }

func (m machine) runs(c *Config) {
	c.API = m.api
	c.HTTP = m.http
	c.Raft = m.raft
	c.Gossip = m.gossip
}

// newMachines starts a cluster of three nodes with fixed addresses.
func newMachines(t *testing.T) (*testCluster, []machine) {
	free := freeAddresses(t, 12)
	w := emptyCluster(t)
	var machines []machine
	for i := 0; i < len(free); i += 4 {
		machines = append(machines, machine{free[i], free[i+1], free[i+2], free[i+3]})
		w.seeds = append(w.seeds, free[i+3])
	}
	for i, id := range firstNodes {
		w.add(id, func(c *Config) {
			c.BootstrapExpect = 3
			machines[i].runs(c)
		})
	}
	for _, id := range firstNodes {
		w.awaitReady(id)
	}
	return w, machines
}

var firstNodes = []string{"n1", "n2", "n3"}

// stopped stops nodes and fails the test if one returns an error.
func (w *testCluster) stopped(ids ...string) {
	w.t.Helper()
	for _, id := range ids {
		if err := w.stop(id); err != nil {
			w.t.Fatal(err)
		}
	}
}

// refuses checks that a node acknowledges nothing for three seconds.
func (w *testCluster) refuses(id string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), 3*time.Second)
	defer cancel()
	var b message.Builder
	b.Add(1, message.Entry{Topic: "a", Draft: message.Draft{Payload: []byte("lost")}})
	batch := b.Encode(nil, newProducerID())
	for ctx.Err() == nil {
		if r, err := try(w.t, w.nodes[id].client, batch); err == nil && r.Error == nil {
			w.t.Fatalf("%s acknowledged a message without a majority: %v", id, r)
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

func (w *testCluster) log(id string) *testLog { return w.nodes[id].config.LogOutput.(*testLog) }

// TestExchangedAddresses checks that a node at the former address of another member has only one vote, and that
// a cluster works after all nodes have exchanged their addresses.
func TestExchangedAddresses(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w, machines := newMachines(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	w.stopped(firstNodes...)

	// n1 asks n2 and n3 for votes, and is now reachable at the old address of n3.
	machines[2].runs(&w.nodes["n1"].config)
	w.start("n1")
	w.until("n1 has asked for votes", func() bool {
		return w.log("n1").says("failed to make request") || w.log("n1").says("pre-vote campaign failed")
	})
	select {
	case <-w.nodes["n1"].ready:
		t.Fatal("n1 alone is ready")
	case <-time.After(3 * time.Second):
	}
	machines[0].runs(&w.nodes["n2"].config)
	machines[1].runs(&w.nodes["n3"].config)
	w.start("n2")
	w.start("n3")
	for _, id := range firstNodes {
		w.awaitReady(id)
	}
	for _, id := range firstNodes {
		publish(t, w.nodes[id].client, "a", id)
	}
	for _, id := range firstNodes {
		if got := recoverAll(t, w.nodes[id].client); len(got) != 4 {
			t.Errorf("%s delivers %q", id, got)
		}
	}
}

// TestForeignNodeAtAddress replaces a stopped member by a node of another cluster, with the same address and
// ID. That node must not vote for the member.
func TestForeignNodeAtAddress(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w, machines := newMachines(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	w.stopped("n3")
	member := w.nodes["n3"]
	w.add("n3", func(c *Config) {
		c.BootstrapExpect, c.Join = 1, nil
		machines[2].runs(c)
		c.Gossip = "127.0.0.1:0" // it bootstraps no cluster if gossip finds nodes with data
	})
	w.awaitReady("n3")
	publish(t, w.nodes["n3"].client, "b", "of the other cluster")
	w.stopped("n2")
	w.refuses("n1")
	if got := recoverAll(t, w.nodes["n3"].client); len(got) != 1 || got[0] != "of the other cluster" {
		t.Errorf("the other cluster has %q", got)
	}
	w.stopped("n3")
	w.nodes["n3"] = member
	w.start("n2")
	w.start("n3")
	w.awaitReady("n2")
	w.awaitReady("n3")
	publish(t, w.nodes["n2"].client, "a", "y")
	if got := recoverAll(t, w.nodes["n2"].client); len(got) < 2 || got[0] != "x" || got[len(got)-1] != "y" {
		t.Errorf("the cluster has %q", got)
	}
}

// copyOf adds a node with a copy of another node's data directory and with free addresses.
func (w *testCluster) copyOf(id, as string) {
	w.t.Helper()
	c := w.nodes[id].config
	var dir string
	w.until("the directory is copied", func() bool { // fails if a running node renames a file meanwhile
		dir = w.t.TempDir()
		return os.CopyFS(dir, os.DirFS(c.Dir)) == nil
	})
	c.Dir, c.LogOutput = dir, single(w.t, dir).LogOutput
	machine{"127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"}.runs(&c)
	w.nodes[as] = &testNode{config: c}
}

// TestCopiedDirectory copies a data directory. The copy that starts first remains the member. The others must
// end, whenever they start.
func TestCopiedDirectory(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	w.stopped("n3")
	w.copyOf("n3", "moved")
	w.copyOf("n3", "late")
	w.start("moved")
	w.awaitReady("moved")
	w.until("the copy is registered", func() bool { return w.registered("moved") })

	// Start the original while the copy runs, and another copy after that.
	w.start("n3")
	wants(t, w.ends("n3"), "node n3 must not run with this data directory", "another copy of it was started",
		"chorale reset")
	publish(t, w.nodes["moved"].client, "a", "y")
	w.stopped("moved")
	w.start("late")
	wants(t, w.ends("late"), "another copy of it was started")

	// A supervisor restarts the copy. The others show why it is refused, until the real node is back.
	w.nodes["late"].config.StayUp = true
	w.start("late")
	w.until("n1 knows why", func() bool { return strings.Contains(w.member("n1", "n3").GetRefused(), "chorale reset") })
	w.start("moved")
	w.awaitReady("moved")
	w.until("n3 is back", func() bool { return w.member("n1", "n3").GetRefused() == "" })
	w.until("its next start is registered", func() bool { return w.registered("moved") })
	if got := recoverAll(t, w.nodes["moved"].client); strings.Join(got, " ") != "x y" {
		t.Errorf("the copy has %q", got)
	}
}

// TestCopyOfRunningNode starts copies of running nodes, including the leader. They must be refused, because they
// can lack entries that the original has acknowledged.
func TestCopyOfRunningNode(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	for _, id := range firstNodes {
		w.until(id+" is registered", func() bool { return w.registered(id) })
	}
	for _, id := range firstNodes { // nothing is written at this time
		w.copyOf(id, "copy of "+id)
	}
	for _, id := range firstNodes { // one of them leads
		w.start("copy of " + id)
		wants(t, w.ends("copy of "+id), "node "+id+" must not run with this data directory",
			"another process is running as this node")
	}
	for i := range 20 {
		publish(t, w.nodes["n1"].client, "a", strconv.Itoa(i))
	}
	if got := recoverAll(t, w.nodes["n2"].client); len(got) != 21 {
		t.Errorf("%d messages", len(got))
	}

	w.stopped("n2", "n3") // now there is no leader that could refuse a copy
	w.copyOf("n1", "copy of n1")
	for range 2 { // the second time, the original can't answer
		w.start("copy of n1")
		wants(t, w.ends("copy of n1"), "another process is running as this node")
		w.stopped("n1")
	}
}

// registered reports whether the cluster has registered the node's present run.
func (w *testCluster) registered(id string) bool {
	i, err := datadir.ReadIdentity(w.nodes[id].config.Dir)
	if err != nil {
		w.t.Fatal(err)
	}
	return i.Registered > 0 && len(i.StartIDs) == 1
}

// term returns the newest term that a stopped node knows.
func (w *testCluster) term(id string) uint64 {
	w.t.Helper()
	r, err := datadir.OpenSurvivor(w.nodes[id].config.Dir)
	if err != nil {
		w.t.Fatal(err)
	}
	defer r.Close()
	return r.Term
}

// setTerm changes the term of a stopped node.
func (w *testCluster) setTerm(id string, term uint64) {
	w.t.Helper()
	log, _, err := raftlog.OpenDir(filepath.Join(w.nodes[id].config.Dir, "raft"), 2, hclog.NewNullLogger())
	if err == nil {
		err = errors.Join(log.SetUint64([]byte("CurrentTerm"), term), log.Close())
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

// TestJoinIndexSurvivesRestart checks that a new node saves its join index, and obeys it after a restart.
func TestJoinIndexSurvivesRestart(t *testing.T) {
	t.Parallel()
	free := freeAddresses(t, 4)
	first := machine{free[0], free[1], free[2], free[3]}
	w := emptyCluster(t)
	w.seeds = []string{first.gossip}
	w.add("n1", func(c *Config) {
		c.BootstrapExpect, c.Join = 1, nil
		first.runs(c)
	})
	w.awaitReady("n1")
	w.add("n2", func(c *Config) { c.NonVoter = true })
	w.awaitReady("n2")
	w.stopped("n2", "n1")
	edit(t, w.nodes["n2"].config.Dir, func(id *membership.Identity) {
		if id.JoinIndex == 0 {
			t.Error("the new node has saved no join index")
		}
	})

	// The only voter would elect itself at once. It must not do so while its log lacks that entry.
	edit(t, w.nodes["n1"].config.Dir, func(id *membership.Identity) { id.JoinIndex = 1000 })
	w.start("n1")
	w.refuses("n1")
	w.stopped("n1")
	edit(t, w.nodes["n1"].config.Dir, func(id *membership.Identity) { id.JoinIndex = 1 })
	w.start("n1")
	w.awaitReady("n1")
}

// TestOldCopyRestored replaces a data directory by an old copy. With it, a majority lacks some acknowledged
// messages. When the node that has them returns, neither history may be overwritten: the nodes that would have
// to do so end with an error.
func TestOldCopyRestored(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := newTestCluster(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	w.stopped("n2", "n3")
	dir, old := w.nodes["n2"].config.Dir, filepath.Join(t.TempDir(), "old")
	if err := os.CopyFS(old, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	w.start("n2")
	w.awaitReady("n2")
	for _, m := range []string{"only n1 has it", "and this", "and that"} {
		publish(t, w.nodes["n1"].client, "a", m)
	}
	w.stopped("n2", "n1")
	w.nodes["n2"].config.Dir = old
	w.setTerm("n2", w.term("n1")+1) // so that no term has two leaders
	w.start("n2")
	w.start("n3")
	w.awaitReady("n2")
	publish(t, w.nodes["n2"].client, "a", "another second message")

	w.start("n1")
	w.until("a node refuses to overwrite messages", func() bool {
		for _, id := range firstNodes {
			select {
			case err := <-w.nodes[id].ended:
				w.nodes[id].ended <- err
				t.Logf("%s ended: %v", id, err)
				return errors.Is(err, raftlog.ErrForked)
			default:
			}
		}
		return false
	})
	for _, id := range firstNodes {
		_ = w.stop(id) // some have ended
	}
}
