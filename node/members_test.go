package node

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/ports"
	"chorale/membership"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// testCluster is a cluster in this process with real sockets and data directories.
type testCluster struct {
	t     *testing.T
	seeds []string
	nodes map[string]*testNode
}

type testNode struct {
	config Config
	at     Addresses
	cancel context.CancelFunc
	ready  chan Addresses
	ended  chan error
	client api.StreamClient
	admin  api.AdminClient
}

func freeAddresses(t *testing.T, n int) []string {
	t.Helper()
	out, _, err := ports.Reserve(n)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// emptyCluster returns a cluster without nodes. Nodes that are added stop when the test ends.
func emptyCluster(t *testing.T) *testCluster {
	w := &testCluster{t: t, nodes: map[string]*testNode{}}
	t.TempDir() // so that the directories are removed after the nodes have ended
	t.Cleanup(func() {
		for id := range w.nodes {
			if err := w.stop(id); err != nil {
				t.Errorf("%s ended with %v", id, err)
			}
		}
	})
	return w
}

// newTestCluster starts a cluster of three nodes.
func newTestCluster(t *testing.T, edits ...func(*Config)) *testCluster {
	w := emptyCluster(t)
	w.seeds = freeAddresses(t, 3)
	for i, gossip := range w.seeds {
		w.add(fmt.Sprintf("n%d", i+1), func(c *Config) {
			c.BootstrapExpect, c.Gossip = 3, gossip
			for _, edit := range edits {
				edit(c)
			}
		})
	}
	for _, id := range []string{"n1", "n2", "n3"} {
		w.awaitReady(id)
	}
	return w
}

// add starts a node with an empty data directory.
func (w *testCluster) add(id string, tune func(*Config)) {
	c := single(w.t, w.t.TempDir())
	c.ID, c.Join, c.BootstrapExpect = id, w.seeds, 0
	c.ElectionTimeout = devElectionTimeout
	if tune != nil {
		tune(&c)
	}
	w.nodes[id] = &testNode{config: c}
	w.start(id)
}

func (w *testCluster) start(id string) {
	n := w.nodes[id]
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	n.ready = make(chan Addresses, 1)
	n.ended = make(chan error, 1)
	ready, ended, c := n.ready, n.ended, n.config
	c.Serving = func(a Addresses) { ready <- a }
	go func() { ended <- Run(ctx, c) }()
}

func (w *testCluster) stop(id string) error {
	n := w.nodes[id]
	if n.cancel == nil {
		return nil
	}
	n.cancel()
	n.cancel = nil
	return <-n.ended
}

func (w *testCluster) awaitReady(id string) {
	w.t.Helper()
	n := w.nodes[id]
	select {
	case n.at = <-n.ready:
	case err := <-n.ended:
		n.cancel = nil
		w.t.Fatalf("%s ended: %v", id, err)
	case <-time.After(patience):
		w.t.Fatalf("%s is not ready", id)
	}
	address := withGossipIP(membership.Member{Gossip: n.at.Gossip}, n.at.API)
	conn, err := grpc.NewClient("passthrough:///"+address,
		append(api.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { conn.Close() })
	n.client, n.admin = api.NewStreamClient(conn), api.NewAdminClient(conn)
}

// ends waits until a node ends by itself, and returns its error.
func (w *testCluster) ends(id string) string {
	w.t.Helper()
	n := w.nodes[id]
	select {
	case err := <-n.ended:
		n.cancel()
		n.cancel = nil
		if err == nil {
			w.t.Fatalf("%s ended without an error", id)
		}
		return err.Error()
	case <-time.After(patience):
		w.t.Fatalf("%s does not end", id)
	}
	return ""
}

// change asks a node to change the members. It tries again while there is no leader.
func (w *testCluster) change(via, id string, what api.ChangeMemberRequest_Change) error {
	unconfirmed := false
	return settled(func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), patience)
		defer cancel()
		_, err := w.nodes[via].admin.ChangeMember(ctx, &api.ChangeMemberRequest{Change: what, NodeId: id})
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
func (w *testCluster) member(via, id string) *api.Member {
	w.t.Helper()
	r, err := w.nodes[via].admin.ListMembers(w.t.Context(), &api.ListMembersRequest{})
	if err != nil {
		w.t.Fatal(err)
	}
	for _, m := range r.Members {
		if m.NodeId == id {
			return m
		}
	}
	return nil
}

func (w *testCluster) until(what string, ok func() bool) {
	w.t.Helper()
	deadline := time.After(patience)
	for !ok() {
		select {
		case <-deadline:
			w.t.Fatalf("not in time: %s", what)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (w *testCluster) untilRole(via, id string, want api.Member_Role) {
	w.t.Helper()
	w.until(fmt.Sprintf("%s is %v", id, want), func() bool { return w.member(via, id).GetRole() == want })
}

// TestMembers lets a node join and vote, and removes it. It must be refused with its old data directory and
// accepted with an empty one. No other node can take its ID.
func TestMembers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := newTestCluster(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	w.add("n4", nil)
	w.awaitReady("n4")
	w.untilRole("n2", "n4", api.Member_VOTER)
	publish(t, w.nodes["n4"].client, "a", "y")
	if got := recoverAll(t, w.nodes["n4"].client); strings.Join(got, " ") != "x y" {
		t.Errorf("the new node delivers %q", got)
	}

	// Two nodes have the same ID. The second one is even refused later, while the member is stopped.
	old := w.nodes["n4"]
	w.add("n4", nil)
	wants(t, w.ends("n4"), "n4 is already a member, with a different data directory", "chorale members delete n4")
	old.cancel()
	if err := <-old.ended; err != nil {
		t.Fatal(err)
	}
	w.start("n4")
	wants(t, w.ends("n4"), "n4 is already a member")
	w.nodes["n4"] = old
	w.start("n4")
	w.awaitReady("n4")

	if err := w.change("n1", "n4", api.ChangeMemberRequest_REMOVE); err != nil {
		t.Fatal(err)
	}
	wants(t, w.ends("n4"), "n4 was removed from the cluster", "empty the directory")
	w.untilRole("n1", "n4", api.Member_NONE)
	w.until("status omits it, although gossip still knows it", func() bool {
		st, err := w.nodes["n1"].client.GetStatus(t.Context(), &api.GetStatusRequest{})
		return err == nil && len(st.Members) == 3
	})
	w.start("n4")
	wants(t, w.ends("n4"), "n4 was removed from the cluster", "empty the directory")
	w.until("it is listed as removed", func() bool {
		m := w.member("n3", "n4")
		return m.GetDesiredRole() == api.Member_NONE && m.GetRole() == api.Member_NONE
	})

	if err := os.RemoveAll(old.config.Dir); err != nil {
		t.Fatal(err)
	}
	w.start("n4")
	w.awaitReady("n4")
	w.untilRole("n1", "n4", api.Member_VOTER)
	if got := recoverAll(t, w.nodes["n4"].client); strings.Join(got, " ") != "x y" {
		t.Errorf("the node that is back delivers %q", got)
	}
}

// TestRemovedWhileStopped checks that a node learns that it was removed while it was stopped.
func TestRemovedWhileStopped(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.add("replica", func(c *Config) { c.NonVoter = true })
	w.awaitReady("replica")
	w.untilRole("n1", "replica", api.Member_NON_VOTER)
	if err := w.stop("n3"); err != nil {
		t.Fatal(err)
	}
	w.until("the loss is noticed", func() bool { return !w.member("n1", "n3").Heard })
	for id, code := range map[string]codes.Code{
		"nobody": codes.NotFound, "n2": codes.FailedPrecondition, "not an id": codes.InvalidArgument,
	} {
		if err := w.change("n1", id, api.ChangeMemberRequest_REMOVE); status.Code(err) != code {
			t.Errorf("remove %q: %v, want %v", id, err, code)
		}
	}
	if err := w.change("replica", "n3", api.ChangeMemberRequest_REMOVE); err != nil {
		t.Fatal(err)
	}
	w.untilRole("n1", "n3", api.Member_NONE)
	w.nodes["n3"].config.BootstrapExpect = 0
	w.start("n3")
	wants(t, w.ends("n3"), "n3 was removed from the cluster")
	w.until("the replica is alive and still doesn't vote", func() bool {
		m := w.member("n1", "replica")
		return m.Role == api.Member_NON_VOTER && m.DesiredRole == api.Member_NON_VOTER && m.Gossip == "alive"
	})
	publish(t, w.nodes["replica"].client, "a", "x")
}

// TestNewAddresses restarts all nodes of a cluster at new addresses.
func TestNewAddresses(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	ids := []string{"n1", "n2", "n3"}
	for _, id := range ids {
		if err := w.stop(id); err != nil {
			t.Fatal(err)
		}
	}
	w.seeds = freeAddresses(t, 3)
	for i, id := range ids {
		c := &w.nodes[id].config
		c.Join, c.Gossip = w.seeds, w.seeds[i]
		if err := os.Remove(c.Dir + "/peers.json"); err != nil {
			t.Fatal(err)
		}
		w.start(id)
	}
	for _, id := range ids {
		before := w.nodes[id].at
		w.awaitReady(id)
		if now := w.nodes[id].at; now.Raft == before.Raft || now.API == before.API {
			t.Errorf("%s is where it was: %v", id, now)
		}
	}
	publish(t, w.nodes["n2"].client, "a", "y")
	for _, id := range ids {
		if got := recoverAll(t, w.nodes[id].client); strings.Join(got, " ") != "x y" {
			t.Errorf("%s delivers %q", id, got)
		}
	}
}

// TestDrain drains the leader of three nodes. It must remain a member, and a second node must refuse to drain while
// the first one is stopped.
func TestDrain(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	publish(t, w.nodes["n1"].client, "a", "x")
	drain := func(id string) error {
		return settled(func() error {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			_, err := w.nodes[id].admin.Drain(ctx, &api.DrainRequest{NodeId: id})
			return err
		})
	}
	leader := ""
	w.until("all are heard", func() bool {
		heard := 0
		for _, id := range []string{"n1", "n2", "n3"} {
			m := w.member("n1", id)
			if m.CaughtUp {
				heard++
			}
			if m.Leader {
				leader = id
			}
		}
		return heard == 3 && leader != ""
	})
	w.until("it drains", func() bool { return drain(leader) == nil }) // refused while another node stalls
	n := w.nodes[leader]
	if err := <-n.ended; err != nil {
		t.Errorf("it ended with %v", err)
	}
	n.cancel()
	n.cancel = nil
	other := map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[leader]
	publish(t, w.nodes[other].client, "a", "y")
	w.until("it is seen to be drained", func() bool { return w.member(other, leader).Gossip == "drained" })
	w.until("the loss is noticed", func() bool {
		m := w.member(other, leader)
		return m.Role == api.Member_VOTER && !m.Heard
	})
	if err := drain(other); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("the second one: %v", err)
	}
	w.start(leader)
	w.awaitReady(leader)
	publish(t, w.nodes[leader].client, "a", "z")
	w.until("it is alive again", func() bool { return w.member(other, leader).Gossip == "alive" })
	if err := w.stop(leader); err != nil {
		t.Fatal(err)
	}
	w.until("it is seen to have left", func() bool { return w.member(other, leader).Gossip == "left" })
}

// TestDrainTwo drains two of three nodes, at the same time or one immediately after the other. One of them must be
// refused.
func TestDrainTwo(t *testing.T) {
	t.Parallel()
	for _, atOnce := range []bool{true, false} {
		t.Run(fmt.Sprint("at once ", atOnce), func(t *testing.T) {
			t.Parallel()
			w := newTestCluster(t)
			publish(t, w.nodes["n1"].client, "a", "x")
			w.until("all are heard", func() bool {
				return w.member("n1", "n1").CaughtUp && w.member("n1", "n2").CaughtUp && w.member("n1", "n3").CaughtUp
			})
			drain := func(id string) error {
				_, err := w.nodes[id].admin.Drain(t.Context(), &api.DrainRequest{NodeId: id})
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
				if n := w.nodes[id]; errs[i] == nil {
					if err := <-n.ended; err != nil {
						t.Errorf("%s ended with %v", id, err)
					}
					n.cancel()
					n.cancel = nil
				}
			}
			publish(t, w.nodes["n3"].client, "a", "y")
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
