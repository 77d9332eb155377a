package node_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/membership"
	. "chorale/node"
	"chorale/node/consensus/raftlog"
	"chorale/node/internal/nodetest"
	"chorale/node/replica/datadir"

	"github.com/hashicorp/go-hclog"
)

// moveTo gives a node the addresses that another configuration has.
func moveTo(c *Config, machine Config) {
	c.API = machine.API
	c.HTTP = machine.HTTP
	c.Raft = machine.Raft
	c.Gossip = machine.Gossip
}

// refuses checks that a node acknowledges nothing for three seconds.
func refuses(t *testing.T, n *nodetest.Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	var b message.Builder
	b.Add(1, message.Entry{Topic: "a", Draft: message.Draft{Payload: []byte("lost")}})
	batch := b.Encode(nil, newProducerID())
	for ctx.Err() == nil {
		if r, err := try(t, n.Stream(), batch); err == nil && r.Error == nil {
			t.Fatalf("%s acknowledged a message without a majority: %v", n.Config.ID, r)
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// TestExchangedAddresses checks that a node at the former address of another member has only one vote, and that
// a cluster works after all nodes have exchanged their addresses.
func TestExchangedAddresses(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := threeNodes(t)
	machines := []Config{w["n1"].Config, w["n2"].Config, w["n3"].Config}
	publish(t, w["n1"].Stream(), "a", "x")
	shutDown(t, w["n1"], w["n2"], w["n3"])

	// n1 asks n2 and n3 for votes, and is now reachable at the old address of n3.
	moveTo(&w["n1"].Config, machines[2])
	w["n1"].Start()
	within(t, "n1 has asked for votes", func() bool {
		log := logOf(w["n1"].Config)
		return log.says("failed to make request") || log.says("pre-vote campaign failed")
	})
	<-time.After(3 * time.Second)
	if w["n1"].Ready() {
		t.Fatal("n1 alone is ready")
	}
	moveTo(&w["n2"].Config, machines[0])
	moveTo(&w["n3"].Config, machines[1])
	w["n2"].Start()
	w["n3"].Start()
	for _, id := range firstNodes {
		nodetest.AwaitReady(w[id])
	}
	for _, id := range firstNodes {
		publish(t, w[id].Stream(), "a", id)
	}
	for _, id := range firstNodes {
		if got := recoverAll(t, w[id].Stream()); len(got) != 4 {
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
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	shutDown(t, w["n3"])
	member := w["n3"]
	w["n3"] = newcomer(t, "n3", nil, func(c *Config) {
		c.BootstrapExpect = 1
		moveTo(c, member.Config)
		c.Gossip = "127.0.0.1:0" // it bootstraps no cluster if gossip finds nodes with data
	})
	bringUp(w["n3"])
	publish(t, w["n3"].Stream(), "b", "of the other cluster")
	shutDown(t, w["n2"])
	refuses(t, w["n1"])
	if got := recoverAll(t, w["n3"].Stream()); len(got) != 1 || got[0] != "of the other cluster" {
		t.Errorf("the other cluster has %q", got)
	}
	shutDown(t, w["n3"])
	w["n3"] = member
	w["n2"].Start()
	w["n3"].Start()
	nodetest.AwaitReady(w["n2"])
	nodetest.AwaitReady(w["n3"])
	publish(t, w["n2"].Stream(), "a", "y")
	if got := recoverAll(t, w["n2"].Stream()); len(got) < 2 || got[0] != "x" || got[len(got)-1] != "y" {
		t.Errorf("the cluster has %q", got)
	}
}

// copyOf returns a node with a copy of another node's data directory and with free addresses.
func copyOf(t *testing.T, n *nodetest.Node) *nodetest.Node {
	t.Helper()
	c := n.Config
	var dir string
	within(t, "the directory is copied", func() bool { // fails if a running node renames a file meanwhile
		dir = t.TempDir()
		return os.CopyFS(dir, os.DirFS(c.Dir)) == nil
	})
	c.Dir, c.LogOutput = dir, newLog(t)
	moveTo(&c, single(t, dir))
	return nodetest.New(t, c)
}

// TestCopiedDirectory copies a data directory. The copy that starts first remains the member. The others must
// end, whenever they start.
func TestCopiedDirectory(t *testing.T) {
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	shutDown(t, w["n3"])
	w["moved"] = copyOf(t, w["n3"])
	w["late"] = copyOf(t, w["n3"])
	bringUp(w["moved"])
	within(t, "the copy is registered", func() bool { return registered(t, w["moved"]) })

	// Start the original while the copy runs, and another copy after that.
	w["n3"].Start()
	wants(t, ends(t, w["n3"]), "node n3 must not run with this data directory", "another copy of it was started",
		"chorale reset")
	publish(t, w["moved"].Stream(), "a", "y")
	shutDown(t, w["moved"])
	w["late"].Start()
	wants(t, ends(t, w["late"]), "another copy of it was started")

	// A supervisor restarts the copy. The others show why it is refused, until the real node is back.
	w["late"].Config.StayUp = true
	w["late"].Start()
	within(t, "n1 knows why", func() bool {
		return strings.Contains(member(t, w["n1"], "n3").GetRefused(), "chorale reset")
	})
	bringUp(w["moved"])
	within(t, "n3 is back", func() bool { return member(t, w["n1"], "n3").GetRefused() == "" })
	within(t, "its next start is registered", func() bool { return registered(t, w["moved"]) })
	if got := recoverAll(t, w["moved"].Stream()); strings.Join(got, " ") != "x y" {
		t.Errorf("the copy has %q", got)
	}
}

// TestCopyOfRunningNode starts copies of running nodes, including the leader. They must be refused, because they
// can lack entries that the original has acknowledged.
func TestCopyOfRunningNode(t *testing.T) {
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	for _, id := range firstNodes {
		within(t, id+" is registered", func() bool { return registered(t, w[id]) })
	}
	for _, id := range firstNodes { // nothing is written at this time
		w["copy of "+id] = copyOf(t, w[id])
	}
	for _, id := range firstNodes { // one of them leads
		w["copy of "+id].Start()
		wants(t, ends(t, w["copy of "+id]), "node "+id+" must not run with this data directory",
			"another process is running as this node")
	}
	for i := range 20 {
		publish(t, w["n1"].Stream(), "a", strconv.Itoa(i))
	}
	if got := recoverAll(t, w["n2"].Stream()); len(got) != 21 {
		t.Errorf("%d messages", len(got))
	}

	shutDown(t, w["n2"], w["n3"]) // now there is no leader that could refuse a copy
	w["copy of n1"] = copyOf(t, w["n1"])
	for range 2 { // the second time, the original can't answer
		w["copy of n1"].Start()
		wants(t, ends(t, w["copy of n1"]), "another process is running as this node")
		shutDown(t, w["n1"])
	}
}

// registered reports whether the cluster has registered the node's present run.
func registered(t *testing.T, n *nodetest.Node) bool {
	i, err := datadir.ReadIdentity(n.Config.Dir)
	if err != nil {
		t.Fatal(err)
	}
	return i.Registered > 0 && len(i.StartIDs) == 1
}

// termOf returns the newest term that a stopped node knows.
func termOf(t *testing.T, n *nodetest.Node) uint64 {
	t.Helper()
	r, err := datadir.OpenSurvivor(n.Config.Dir)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	return r.Term
}

// setTerm changes the term of a stopped node.
func setTerm(t *testing.T, n *nodetest.Node, term uint64) {
	t.Helper()
	log, _, err := raftlog.OpenDir(filepath.Join(n.Config.Dir, "raft"), 2, hclog.NewNullLogger())
	if err == nil {
		err = errors.Join(log.SetUint64([]byte("CurrentTerm"), term), log.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestJoinIndexSurvivesRestart checks that a new node saves its join index, and obeys it after a restart.
func TestJoinIndexSurvivesRestart(t *testing.T) {
	t.Parallel()
	first := nodetest.NewCluster(t, 1)[0]
	first.Config.LogOutput = newLog(t)
	bringUp(first)
	second := newcomer(t, "n2", []string{first.At.Gossip}, func(c *Config) { c.NonVoter = true })
	bringUp(second)
	shutDown(t, second, first)
	edit(t, second.Config.Dir, func(id *membership.Identity) {
		if id.JoinIndex == 0 {
			t.Error("the new node has saved no join index")
		}
	})

	// The only voter would elect itself at once. It must not do so while its log lacks that entry.
	edit(t, first.Config.Dir, func(id *membership.Identity) { id.JoinIndex = 1000 })
	first.Start()
	refuses(t, first)
	shutDown(t, first)
	edit(t, first.Config.Dir, func(id *membership.Identity) { id.JoinIndex = 1 })
	bringUp(first)
}

// TestOldCopyRestored replaces a data directory by an old copy. With it, a majority lacks some acknowledged
// messages. When the node that has them returns, neither history may be overwritten: the nodes that would have
// to do so end with an error.
func TestOldCopyRestored(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	shutDown(t, w["n2"], w["n3"])
	dir, old := w["n2"].Config.Dir, filepath.Join(t.TempDir(), "old")
	if err := os.CopyFS(old, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	bringUp(w["n2"])
	for _, m := range []string{"only n1 has it", "and this", "and that"} {
		publish(t, w["n1"].Stream(), "a", m)
	}
	shutDown(t, w["n2"], w["n1"])
	w["n2"].Config.Dir = old
	setTerm(t, w["n2"], termOf(t, w["n1"])+1) // so that no term has two leaders
	w["n2"].Start()
	w["n3"].Start()
	nodetest.AwaitReady(w["n2"])
	publish(t, w["n2"].Stream(), "a", "another second message")

	w["n1"].Start()
	ended := -1
	within(t, "a node refuses to overwrite messages", func() bool {
		ended = slices.IndexFunc(firstNodes, func(id string) bool { return w[id].Ended() })
		return ended >= 0
	})
	must.Fail(t, w[firstNodes[ended]].Stop(), raftlog.ErrForked)
	for _, id := range firstNodes {
		_ = w[id].Stop() // some have ended
	}
}
