package e2e

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs"
)

// absence is long enough for the leader to notice that a member doesn't answer.
const absence = 6 * time.Second

// TestUpgrade upgrades three nodes one by one from the binary -old to this version. Unless that raises the feature
// level, it then upgrades them to a build of this tree that knows one more level.
//
// The feature level rises when all nodes are upgraded. Until then a node can go back to the earlier version. Afterwards
// that version refuses to start or to join, and changes nothing.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	versions := slices.Compact([]string{cmp.Or(*old, chorale), chorale})
	if newest := featureLevelOf(t, chorale); featureLevelOf(t, versions[0]) == newest {
		next := filepath.Join(buildDir, "chorale-next")
		const level = "chorale/raftfsm.featureLevel"
		must.OK(t, procs.Build(next, fmt.Sprintf("-X main.version=next -X %s=%d", level, newest+1)))
		versions = append(versions, next)
	}

	c := newCluster(t, versions[0], append(smallFiles, "--snapshot-size", "1MiB")...)
	tr := c.startTraffic(1000, 0, c.Nodes...)
	for i, to := range versions[1:] {
		c.upgrade(versions[i], to, featureLevelOf(t, to))
	}

	earlier, next := versions[len(versions)-2], versions[len(versions)-1]
	want := fmt.Sprintf("the cluster uses feature level %d, and this version reads levels up to %d",
		featureLevelOf(t, next), featureLevelOf(t, earlier))
	n := c.shuffled()[0]
	c.logf("%s returns to the earlier version", n.Name)
	n.Stop()
	n.Binary = earlier
	c.refuses(n, want) // If the node stopped when the level rose, this start writes the new level to the directory.
	before := c.checksums(n)
	c.refuses(n, want)
	if after := c.checksums(n); after != before {
		t.Errorf("the earlier version changed the data directory from\n%s\nto\n%s", before, after)
	}
	n.Binary = next
	c.must(n.Start())
	c.awaitReady(n)

	joining, err := c.NewNode("n4")
	c.must(err)
	joining.Binary = earlier
	c.exitsWith(joining, want)
	tr.end()
}

// featureLevelOf returns the highest feature level that a binary knows.
func featureLevelOf(t *testing.T, binary string) (level uint32) {
	t.Helper()
	out, err := exec.Command(binary, "version").Output()
	_, text, ok := strings.Cut(string(out), "feature level ")
	if _, bad := fmt.Sscan(text, &level); err != nil || !ok || bad != nil {
		t.Fatalf("version of %s: got %q, %v; want a feature level", binary, out, err)
	}
	return level
}

// upgrade upgrades all nodes and waits until they use the feature level.
func (c *cluster) upgrade(from, to string, level uint32) {
	c.t.Helper()
	nodes := c.shuffled()
	c.changeVersion(nodes[0], to)
	c.changeVersion(nodes[1], to)
	c.changeVersion(nodes[0], from)
	c.changeVersion(nodes[0], to)
	if before := featureLevelOf(c.t, from); before < level {
		c.logf("stop %s", nodes[2].Name)
		nodes[2].Stop()
		time.Sleep(absence)
		if got := c.featureLevel(nodes[0]).GetInUse(); got != before {
			c.t.Errorf("feature level without %s: got %d, want %d", nodes[2].Name, got, before)
		}
		c.levelWaits(nodes[:2], fmt.Sprintf("level %d waits: node %s doesn't answer", level, nodes[2].Name))
		c.must(nodes[2].Start())
		c.awaitReady(nodes[2])
		c.levelWaits(nodes[:2], fmt.Sprintf("level %d waits: node %s runs ", level, nodes[2].Name))
	}
	c.changeVersion(nodes[2], to)
	for _, n := range nodes {
		c.eventually("feature level of "+n.Name, func(context.Context) error {
			if got := c.featureLevel(n); got.GetInUse() != level {
				return fmt.Errorf("got %v, want %d", got, level)
			}
			return nil
		})
	}
}

// changeVersion restarts a node with another binary.
func (c *cluster) changeVersion(n *procs.Node, binary string) {
	c.t.Helper()
	c.logf("%s changes to %s", n.Name, filepath.Base(binary))
	if c.rng.IntN(2) == 0 {
		n.Stop()
	} else {
		c.must(n.Kill())
	}
	n.Binary = binary
	c.must(n.Start())
	c.awaitReady(n)
}

func (c *cluster) featureLevel(n *procs.Node) *api.FeatureLevel {
	c.t.Helper()
	cl, err := procs.Dial(n)
	c.must(err)
	defer cl.Close()
	s, err := admin.New(cl).Status(c.t.Context(), n.API)
	c.must(err)
	return s.FeatureLevel
}

// levelWaits waits until the leader says why the feature level doesn't rise. A leader of the earlier version knows no
// higher level and says nothing.
func (c *cluster) levelWaits(upgraded []*procs.Node, want string) {
	c.t.Helper()
	c.eventually("reason of the feature level", func(context.Context) error {
		leader := c.leader()
		if got := c.featureLevel(leader).GetWaitReason(); slices.Contains(upgraded, leader) && !strings.Contains(got, want) {
			return fmt.Errorf("got %q from %s, want %q", got, leader.Name, want)
		}
		return nil
	})
}

// exitsWith starts a node, which must exit with this error.
func (c *cluster) exitsWith(n *procs.Node, want string) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	c.must(n.Start())
	got, err := n.AwaitExit(ctx)
	c.must(err)
	if !strings.Contains(got, want) {
		c.t.Errorf("last line of %s: got %q, want %q", n.Name, got, want)
	}
}

// refuses starts a node, which must stay up and give this reason. It then stops the node.
func (c *cluster) refuses(n *procs.Node, want string) {
	c.t.Helper()
	c.must(n.Start())
	defer n.Stop()
	cl := c.dial(n)
	defer cl.Close()
	c.eventually("refusal of "+n.Name, func(ctx context.Context) error {
		s, err := admin.New(cl).Status(ctx, n.API)
		if err == nil && (s.State != "refused" || !strings.Contains(s.NotReady, want)) {
			return fmt.Errorf("got %v, want %q", s, want)
		}
		return err
	})
}

// checksums returns a line for each file of a node.
func (c *cluster) checksums(n *procs.Node) string {
	c.t.Helper()
	var out strings.Builder
	c.must(filepath.WalkDir(n.Dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		fmt.Fprintf(&out, "%s %x\n", path, sha256.Sum256(b))
		return err
	}))
	return out.String()
}
