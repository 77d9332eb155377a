package node_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"chorale/api"
	. "chorale/node"
	"chorale/node/internal/nodetest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// remove asks a node to remove a member. It tries again while there is no leader.
func remove(t *testing.T, via api.AdminClient, id string) error {
	unconfirmed := false
	return settled(func() error {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		_, err := via.ChangeMember(ctx, &api.ChangeMemberRequest{Change: api.ChangeMemberRequest_REMOVE, NodeId: id})
		switch code := status.Code(err); {
		case code == codes.Aborted: // after an election the result is unknown
			unconfirmed = true
			return status.Error(codes.Unavailable, err.Error())
		case unconfirmed &&
			(code == codes.NotFound || code == codes.FailedPrecondition && strings.Contains(err.Error(), "was removed")):
			return nil
		}
		return err
	})
}

// member returns what a node reports about a member, or nil.
func member(t *testing.T, via *nodetest.Node, id string) *api.Member {
	t.Helper()
	r, err := via.Admin().ListMembers(t.Context(), &api.ListMembersRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range r.Members {
		if m.NodeId == id {
			return m
		}
	}
	return nil
}

func awaitRole(t *testing.T, via *nodetest.Node, id string, want api.Member_Role) {
	t.Helper()
	within(t, fmt.Sprintf("%s is %v", id, want), func() bool { return member(t, via, id).GetRole() == want })
}

// TestMembers lets a node join and vote, and removes it. It must be refused with its old data directory and
// accepted with an empty one. No other node can take its ID.
func TestMembers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	seeds := w["n1"].Config.Join
	w["n4"] = newcomer(t, "n4", seeds)
	bringUp(w["n4"])
	awaitRole(t, w["n2"], "n4", api.Member_VOTER)
	publish(t, w["n4"].Stream(), "a", "y")
	if got := recoverAll(t, w["n4"].Stream()); strings.Join(got, " ") != "x y" {
		t.Errorf("the new node delivers %q", got)
	}

	// Two nodes have the same ID. The second one is even refused later, while the member is stopped.
	old := w["n4"]
	w["n4"] = newcomer(t, "n4", seeds)
	w["n4"].Start()
	wants(t, ends(t, w["n4"]), "n4 is already a member, with a different data directory", "chorale members delete n4")
	shutDown(t, old)
	w["n4"].Start()
	wants(t, ends(t, w["n4"]), "n4 is already a member")
	w["n4"] = old
	bringUp(w["n4"])

	if err := remove(t, w["n1"].Admin(), "n4"); err != nil {
		t.Fatal(err)
	}
	wants(t, ends(t, w["n4"]), "n4 was removed from the cluster", "empty the directory")
	awaitRole(t, w["n1"], "n4", api.Member_NONE)
	within(t, "status omits it, although gossip still knows it", func() bool {
		st, err := w["n1"].Stream().GetStatus(t.Context(), &api.GetStatusRequest{})
		return err == nil && len(st.Members) == 3
	})
	w["n4"].Start()
	wants(t, ends(t, w["n4"]), "n4 was removed from the cluster", "empty the directory")
	within(t, "it is listed as removed", func() bool {
		m := member(t, w["n3"], "n4")
		return m.GetDesiredRole() == api.Member_NONE && m.GetRole() == api.Member_NONE
	})

	if err := os.RemoveAll(old.Config.Dir); err != nil {
		t.Fatal(err)
	}
	bringUp(w["n4"])
	awaitRole(t, w["n1"], "n4", api.Member_VOTER)
	if got := recoverAll(t, w["n4"].Stream()); strings.Join(got, " ") != "x y" {
		t.Errorf("the node that is back delivers %q", got)
	}
}

// TestRemovedWhileStopped checks that a node learns that it was removed while it was stopped.
func TestRemovedWhileStopped(t *testing.T) {
	t.Parallel()
	w := threeNodes(t)
	w["replica"] = newcomer(t, "replica", w["n1"].Config.Join, func(c *Config) { c.NonVoter = true })
	bringUp(w["replica"])
	awaitRole(t, w["n1"], "replica", api.Member_NON_VOTER)
	shutDown(t, w["n3"])
	within(t, "the loss is noticed", func() bool { return !member(t, w["n1"], "n3").Heard })
	for id, code := range map[string]codes.Code{
		"nobody": codes.NotFound, "n2": codes.FailedPrecondition, "not an id": codes.InvalidArgument,
	} {
		if err := remove(t, w["n1"].Admin(), id); status.Code(err) != code {
			t.Errorf("remove %q: %v, want %v", id, err, code)
		}
	}
	if err := remove(t, w["replica"].Admin(), "n3"); err != nil {
		t.Fatal(err)
	}
	awaitRole(t, w["n1"], "n3", api.Member_NONE)
	w["n3"].Config.BootstrapExpect = 0
	w["n3"].Start()
	wants(t, ends(t, w["n3"]), "n3 was removed from the cluster")
	within(t, "the replica is alive and still doesn't vote", func() bool {
		m := member(t, w["n1"], "replica")
		return m.Role == api.Member_NON_VOTER && m.DesiredRole == api.Member_NON_VOTER && m.Gossip == "alive"
	})
	publish(t, w["replica"].Stream(), "a", "x")
}

// TestNewAddresses restarts all nodes of a cluster at new addresses.
func TestNewAddresses(t *testing.T) {
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	ids := []string{"n1", "n2", "n3"}
	for _, id := range ids {
		shutDown(t, w[id])
	}
	seeds := freeAddresses(t, 3)
	for i, id := range ids {
		c := &w[id].Config
		moveTo(c, single(t, c.Dir))
		c.Join, c.Gossip = seeds, seeds[i]
		if err := os.Remove(c.Dir + "/peers.json"); err != nil {
			t.Fatal(err)
		}
		w[id].Start()
	}
	for _, id := range ids {
		before := w[id].At
		nodetest.AwaitReady(w[id])
		if now := w[id].At; now.Raft == before.Raft || now.API == before.API {
			t.Errorf("%s is where it was: %v", id, now)
		}
	}
	publish(t, w["n2"].Stream(), "a", "y")
	for _, id := range ids {
		if got := recoverAll(t, w[id].Stream()); strings.Join(got, " ") != "x y" {
			t.Errorf("%s delivers %q", id, got)
		}
	}
}

// TestDrain drains the leader of three nodes. It must remain a member, and a second node must refuse to drain while
// the first one is stopped.
func TestDrain(t *testing.T) {
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	drain := func(id string) error {
		return settled(func() error {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			_, err := w[id].Admin().Drain(ctx, &api.DrainRequest{NodeId: id})
			return err
		})
	}
	leader := ""
	within(t, "all are heard", func() bool {
		heard := 0
		for _, id := range []string{"n1", "n2", "n3"} {
			m := member(t, w["n1"], id)
			if m.CaughtUp {
				heard++
			}
			if m.Leader {
				leader = id
			}
		}
		return heard == 3 && leader != ""
	})
	within(t, "it drains", func() bool { return drain(leader) == nil }) // refused while another node stalls
	if err := w[leader].AwaitEnd(); err != nil {
		t.Errorf("it ended with %v", err)
	}
	other := map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[leader]
	publish(t, w[other].Stream(), "a", "y")
	within(t, "it is seen to be drained", func() bool { return member(t, w[other], leader).Gossip == "drained" })
	within(t, "the loss is noticed", func() bool {
		m := member(t, w[other], leader)
		return m.Role == api.Member_VOTER && !m.Heard
	})
	if err := drain(other); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("the second one: %v", err)
	}
	bringUp(w[leader])
	publish(t, w[leader].Stream(), "a", "z")
	within(t, "it is alive again", func() bool { return member(t, w[other], leader).Gossip == "alive" })
	shutDown(t, w[leader])
	within(t, "it is seen to have left", func() bool { return member(t, w[other], leader).Gossip == "left" })
}

// TestDrainTwo drains two of three nodes, at the same time or one immediately after the other. One of them must be
// refused.
func TestDrainTwo(t *testing.T) {
	t.Parallel()
	for _, atOnce := range []bool{true, false} {
		t.Run(fmt.Sprint("at once ", atOnce), func(t *testing.T) {
			t.Parallel()
			w := threeNodes(t)
			publish(t, w["n1"].Stream(), "a", "x")
			within(t, "all are heard", func() bool {
				return member(t, w["n1"], "n1").CaughtUp && member(t, w["n1"], "n2").CaughtUp && member(t, w["n1"], "n3").CaughtUp
			})
			drain := func(id string) error {
				_, err := w[id].Admin().Drain(t.Context(), &api.DrainRequest{NodeId: id})
				return err
			}
			errs := make([]error, 2)
			var both sync.WaitGroup
			for i, id := range []string{"n1", "n2"} {
				both.Go(func() { errs[i] = drain(id) })
				if !atOnce {
					both.Wait()
				}
			}
			both.Wait()
			if errs[0] == nil && errs[1] == nil {
				t.Error("both were drained")
			}
			for i, id := range []string{"n1", "n2"} {
				if errs[i] == nil {
					if err := w[id].AwaitEnd(); err != nil {
						t.Errorf("%s ended with %v", id, err)
					}
				}
			}
			publish(t, w["n3"].Stream(), "a", "y")
		})
	}
}

// TestBootstrapNonVoter checks that a non-voter can't bootstrap a cluster.
func TestBootstrapNonVoter(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.NonVoter = true
	wants(t, refused(t, c), `non-voter = "true"`, "leave out --bootstrap-expect")
}
