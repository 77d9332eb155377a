package node_test

import (
	"fmt"
	"testing"
	"time"

	"chorale/api"
	. "chorale/node"
	"chorale/node/internal/nodetest"
)

// TestJoinOtherCluster starts a node with data and with a --join that names another cluster. The node must
// end with a helpful error, and the other cluster must not be affected.
func TestJoinOtherCluster(t *testing.T) {
	t.Parallel()
	one := single(t, t.TempDir())
	a, _ := boot(t, one)
	publish(t, dial(t, a.API), "a", "of one")
	two := single(t, t.TempDir())
	two.ID = "duo"
	b, stop := boot(t, two)
	publish(t, dial(t, b.API), "a", "of two")
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	joins := two
	joins.Join = []string{a.Gossip}
	wants(t, refused(t, joins), "join", a.Gossip, "this address belongs to node", two.Dir, "node "+one.ID,
		"To keep the data in the directory, leave out join", "restore from a backup", "chorale recover-quorum")
	deadline := time.Now().Add(patience)
	for !logOf(one).says("ignoring a node of another cluster") {
		if time.Now().After(deadline) {
			t.Fatal("the other node has not noticed it")
		}
		<-time.After(10 * time.Millisecond)
	}
	b, _ = boot(t, two)
	for want, address := range map[string]string{"of one": a.API, "of two": b.API} {
		if got := recoverAll(t, dial(t, address)); len(got) != 1 || got[0] != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// TestJoinOneOfTwoClusters checks that an empty node joins the cluster that its --join names, even if gossip
// connects it with another one.
func TestJoinOneOfTwoClusters(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	seeds := freeAddresses(t, 2)
	w := map[string]*nodetest.Node{}
	for i, id := range []string{"e", "f"} {
		w[id] = newcomer(t, id, nil, func(c *Config) { c.BootstrapExpect, c.Gossip = 1, seeds[i] })
		bringUp(w[id])
	}
	cluster := func(id string) string {
		s, err := w[id].Stream().GetStatus(t.Context(), &api.GetStatusRequest{})
		if err != nil {
			return err.Error()
		}
		return s.ClusterId
	}
	if cluster("e") == cluster("f") {
		t.Fatal("one cluster")
	}
	// A member of f's cluster with an address of e in --join connects the gossip of both clusters.
	w["f2"] = newcomer(t, "f2", seeds[1:])
	bringUp(w["f2"])
	shutDown(t, w["f2"])
	w["f2"].Config.Join = []string{seeds[1], seeds[0]}
	bringUp(w["f2"])
	for i, id := range []string{"e", "f"} {
		for k := range 3 {
			name := fmt.Sprintf("%s-%d", id, k)
			w[name] = newcomer(t, name, seeds[i:i+1])
			bringUp(w[name])
			if got, want := cluster(name), cluster(id); got != want {
				t.Errorf("%s is of %s, want %s", name, got, want)
			}
		}
	}
}

// TestJoinEachOther starts two nodes of different clusters that name each other in --join. Only the one that
// starts later must end.
func TestJoinEachOther(t *testing.T) {
	t.Parallel()
	gossip := freeAddresses(t, 2)
	var nodes []Config
	for i, id := range []string{"one", "two"} {
		c := single(t, t.TempDir())
		c.ID, c.Gossip = id, gossip[i]
		_, stop := boot(t, c)
		if err := stop(); err != nil {
			t.Fatal(err)
		}
		c.Join = []string{gossip[1-i]}
		nodes = append(nodes, c)
	}
	a, _ := boot(t, nodes[0])
	wants(t, refused(t, nodes[1]), "join", "this address belongs to node")
	for deadline := time.Now().
		Add(patience); !logOf(nodes[0]).says("ignoring a node of another cluster"); <-time.After(
		10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the node that serves has not noticed the other one")
		}
	}
	publish(t, dial(t, a.API), "a", "x")
}

// TestForeignNodesBeforePeers checks that a node that knows other voters keeps running if --join names another
// cluster. Otherwise, some nodes could end when the whole cluster restarts.
func TestForeignNodesBeforePeers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	other, _ := boot(t, single(t, t.TempDir()))
	w := threeNodes(t)
	for id := range w {
		shutDown(t, w[id])
	}
	first := w["n1"]
	first.Config.Join = append([]string{other.Gossip}, first.Config.Join...)
	w["n1"].Start()
	within(t, "the node notices the other cluster", func() bool {
		return logOf(first.Config).says("ignoring a node of another cluster")
	})
	w["n2"].Start()
	w["n3"].Start()
	for id := range w {
		nodetest.AwaitReady(w[id])
	}
}
