//go:build linux

package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/testbed"
)

// leaderWait is how long an event waits for a leader. After that, the event uses a random node instead of the leader.
// An event is one fault of a scenario. An overlapping fault may keep the cluster from electing a leader.
const leaderWait = 2 * time.Second

// roles are the targets that don't name nodes. They are resolved only when the event starts, because the leader
// differs from run to run.
var roles = []string{"leader", "follower", "one", "minority", "majority", "all"}

// named returns the indexes of the names in a target such as "n1,n3".
func named(target string, names []string) (out []int, err error) {
	for name := range strings.SplitSeq(target, ",") {
		i := slices.Index(names, name)
		if i < 0 || slices.Contains(out, i) {
			return nil, fmt.Errorf("bad target %q: want %s, or some of %s",
				target, strings.Join(roles, ", "), strings.Join(names, ","))
		}
		out = append(out, i)
	}
	return out, nil
}

func namesOf(nodes []*testbed.Node) (out []string) {
	for _, n := range nodes {
		out = append(out, n.Name)
	}
	return out
}

// victims returns the nodes that a target such as "leader" currently refers to.
func victims(ctx context.Context, c *testbed.Cluster, target string, rng *rand.Rand) ([]*testbed.Node, error) {
	nodes := slices.Clone(c.Nodes)
	rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })

	switch target {
	case "":
		return nil, nil
	case "leader", "follower":
		ctx, cancel := context.WithTimeout(ctx, leaderWait)
		defer cancel()
		wait.Until(ctx, 10*time.Millisecond, func() bool { return c.Leader() != nil })

		leader := c.Leader()
		i := slices.IndexFunc(nodes, func(n *testbed.Node) bool { return (n == leader) == (target == "leader") })
		return []*testbed.Node{nodes[max(i, 0)]}, nil
	case "one":
		return nodes[:1], nil
	case "minority":
		return nodes[:max((len(nodes)-1)/2, 1)], nil
	case "majority":
		return nodes[:len(nodes)/2+1], nil
	case "all":
		return slices.Clone(c.Nodes), nil
	}

	indexes, err := named(target, namesOf(c.Nodes))
	for i, index := range indexes {
		nodes[i] = c.Nodes[index]
	}
	return nodes[:len(indexes)], err
}
