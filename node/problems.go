package node

import (
	"fmt"
	"strings"

	"chorale/api"
	"chorale/node/status"
)

// This file has the problems that only gossip shows. Finding them needs no leader, so a node can explain why there is
// none. process.watch regularly passes in the members as this node sees them, and adds the results to its status.

// refusedMembers returns a problem for each node that runs, but takes no part in the cluster.
func refusedMembers(nodes []*api.MemberStatus) (problems []status.Problem) {
	for _, m := range nodes {
		if m.Refused != "" {
			problems = append(problems, status.Refused(m.NodeId, m.Refused))
		}
	}
	return problems
}

// lostMajority returns a problem if there is no leader, and too few voters run to elect one.
func lostMajority(nodes []*api.MemberStatus) []status.Problem {
	voters := 0
	var missing []string
	for _, m := range nodes {
		if m.Leader {
			return nil
		}
		if m.Voter {
			voters++
		}
		if m.Voter && m.Gossip != "alive" {
			missing = append(missing, fmt.Sprintf("%s (%s)", m.NodeId, m.Gossip))
		}
	}

	if voters == 0 || voters-len(missing) > voters/2 {
		return nil
	}
	return []status.Problem{{
		Kind: status.KindNoMajority, Severity: status.Critical,
		Summary: "too few voters are reachable, so publishing has stopped",
		Text: fmt.Sprintf("electing a leader needs a quorum of %d of the %d voters, and these are missing: %s. "+
			"Start them, or repair the network", voters/2+1, voters, strings.Join(missing, ", ")),
	}}
}
