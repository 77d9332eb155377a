package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/datadir"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc/status"
)

const (
	formEvery = time.Second
	// joinWait is the timeout of a join request to one node. The leader commits two entries before it answers.
	joinWait = 5 * time.Second
	// confirmEvery is how often a node asks whether it is a member, until it gets an answer.
	confirmEvery = 2 * time.Second
	// seedWait is how long an empty node waits for gossip to find a seed (a node named in --join). After that, the node sends
	// its join request to any node that it has found. The node waits because gossip may find other nodes before it finds a
	// seed.
	seedWait = 3 * time.Second
)

// form blocks until the node may run Raft: the node has data, is bootstrapping a cluster, or was admitted to a cluster. An
// empty node must not run Raft earlier. If a node with the same ID has voted before, this one could vote again in the same term.
func (p *process) form(ctx context.Context) error {
	for last := ""; ; {
		changed := p.gossip.Changed()
		d := membership.Decide(p.gossip.Self(), p.gossip.Members())
		if d.Action == membership.Join {
			var err error
			if d, err = p.join(ctx, d); err != nil {
				return err
			}
		}
		p.waiting.Store(d.Why)
		if d.Why != last {
			p.log.Info("cluster formation", "action", d.Action, "reason", d.Why)
			last = d.Why
		}
		switch d.Action {
		case membership.Refuse:
			return &notMemberError{text: "this node will not start: " + d.Why}
		case membership.Bootstrap:
			return p.bootstrap(d.Voters)
		case membership.Follow:
			return p.saveCluster(d.Cluster)
		case membership.Resume, membership.Join:
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-time.After(formEvery):
		}
	}
}

// saveCluster saves the ID of a cluster that this node bootstraps with others.
func (p *process) saveCluster(cluster raftfsm.ClusterID) error {
	return p.saveIdentity(func(id *datadir.Identity) {
		id.Expect, id.Bootstrapping, id.Cluster = p.config.BootstrapExpect, true, cluster
	})
}

// bootstrap writes the first configuration of a new cluster. The other voters learn the cluster's ID
// from gossip before they run Raft.
func (p *process) bootstrap(voters []string) error {
	var cluster raftfsm.ClusterID
	rand.Read(cluster[:])
	if err := p.saveCluster(cluster); err != nil {
		return err
	}
	var c raft.Configuration
	for _, id := range voters {
		// Raft looks up the real address with directory.ServerAddr. This placeholder only has to be unique.
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	err := p.withSpace(func() error {
		if err := p.raftLog.UndoBootstrap(); err != nil {
			return err
		}
		return disk.ParseFull(p.replica.Bootstrap(c))
	})
	if err != nil {
		return fmt.Errorf("bootstrap the cluster: %w", err)
	}
	p.hasData.Store(true)
	return p.gossip.Update(p.meta())
}

// notMemberError says why a node must not run with its current data directory. Restarting the node doesn't help.
type notMemberError struct{ reason, text string }

func (e *notMemberError) Error() string { return e.text }

// finalReasons lists the refusals that a retry can't fix.
var finalReasons = []string{
	voters.ReasonCopy, voters.ReasonRemoved, voters.ReasonOtherDirectory, voters.ReasonStrange, voters.ReasonFull, voters.ReasonFeatures, "OTHER_CLUSTER",
}

// finalRefusal returns a *notMemberError if err has one of the finalReasons. Otherwise it returns nil.
func finalRefusal(err error) error {
	if refused, ok := errors.AsType[*voters.Refusal](err); ok && slices.Contains(finalReasons, refused.Reason) {
		return &notMemberError{refused.Reason, refused.Text}
	}
	if reason := api.Reason(err); slices.Contains(finalReasons, reason) {
		return &notMemberError{reason, status.Convert(err).Message()}
	}
	return nil
}

// join asks the cluster to admit this empty node. It returns d on success, and otherwise a decision to wait or give up.
func (p *process) join(ctx context.Context, d membership.Decision) (membership.Decision, error) {
	if _, why := p.joinTargets(); why != "" {
		return membership.Decision{Action: membership.Wait, Why: why}, nil
	}
	cluster, err := p.askJoin(ctx)
	var refused *notMemberError
	switch {
	case errors.As(err, &refused):
		return membership.Decision{Action: membership.Refuse, Why: refused.text}, nil
	case err != nil:
		return membership.Decision{Action: membership.Wait, Why: fmt.Sprintf("the data directory is empty: asking to join the cluster: %v", err)}, nil
	}
	p.log.Info("joined the cluster", "cluster", hclog.Fmt("%x", cluster))
	return d, p.saveIdentity(func(id *datadir.Identity) { id.Cluster, id.Joining, id.Admitted = cluster, true, id.Registered })
}

// joinTargets returns the nodes that can admit this node. If an empty node must wait before it asks them, joinTargets also
// returns the reason. Gossip can connect several clusters by mistake. In that case, joinTargets prefers a cluster that --join
// points to.
func (p *process) joinTargets() (targets []membership.Member, wait string) {
	metSeed, seeded := false, map[raftfsm.ClusterID]bool{}
	for _, m := range p.directory.others() {
		seed := p.seedOf(m) != ""
		metSeed = metSeed || seed
		if m.HasData && m.Cluster != (raftfsm.ClusterID{}) {
			targets = append(targets, m)
			if seed {
				seeded[m.Cluster] = true
			}
		}
	}
	if len(seeded) > 0 {
		targets = slices.DeleteFunc(targets, func(m membership.Member) bool { return !seeded[m.Cluster] })
	}
	if !metSeed && time.Since(p.started) < seedWait {
		return targets, "the data directory is empty: waiting for a node that --join names"
	}
	if i := slices.IndexFunc(targets, func(m membership.Member) bool { return m.Cluster != targets[0].Cluster }); i > 0 {
		a, b := targets[0], targets[i]
		wait = fmt.Sprintf("the data directory is empty, and gossip finds several clusters, %x (node %s at %s) and %x (node %s at %s): start this node with --join for one of them",
			a.Cluster, a.ID, a.Gossip, b.Cluster, b.ID, b.Gossip)
	}
	return targets, wait
}

var errNoCluster = errors.New("no node of a cluster was found: check that --join names the gossip address of a running node, and that --gossip-key-file and --tls-mode match that node")

// askJoin asks the cluster to admit this node, or to confirm that it is a member. It asks one node after
// the other until one agrees or returns a final refusal.
func (p *process) askJoin(ctx context.Context) (cluster raftfsm.ClusterID, err error) {
	id := p.dir.Identity()
	q := voters.JoinRequest{
		ID: raft.ServerID(p.config.ID), Incarnation: id.Incarnation, Runs: id.Runs, LogEnd: p.logEnd,
		Voter: !p.config.NonVoter, HasData: p.hasData.Load(), Version: p.config.Version, Features: raftfsm.NewestFeatures(),
	}
	if _, leads := p.replica.Leader(); leads {
		registered, err := p.replica.Voters().Join(ctx, q)
		if err != nil {
			return cluster, cmp.Or(finalRefusal(err), err)
		}
		return id.Cluster, p.saveRegistration(registered)
	}
	known := ""
	if id.Cluster != cluster {
		known = fmt.Sprintf("%x", id.Cluster)
	}
	err = errNoCluster
	targets, _ := p.joinTargets()
	for _, m := range targets {
		call, cancel := context.WithTimeout(ctx, joinWait)
		r, failed := p.peers.AskJoin(call, raft.ServerID(m.ID), known, q)
		cancel()
		if failed == nil {
			failed = cluster.UnmarshalText([]byte(r.ClusterId))
		}
		if failed == nil {
			return cluster, p.saveRegistration(r.Registered)
		}
		if refused := finalRefusal(failed); refused != nil {
			return cluster, refused
		}
		err = fmt.Errorf("node %s: %s", m.ID, status.Convert(failed).Message())
	}
	return cluster, err
}

// saveRegistration saves the log index at which the member list is known to contain this node's current run ID.
func (p *process) saveRegistration(index uint64) error {
	return p.dir.Change(func(id *datadir.Identity) { id.Directory, id.RaftAddress = id.Register(index), p.addresses.Raft })
}

// confirmMembership asks the cluster to confirm that this node is still a member, and to register its run ID. It asks again
// while the replica isn't ready, and whenever p.recheck is notified. This may be the only way for a node to learn that
// it was removed, or that its data directory is a copy. In these cases, confirmMembership returns an error that stops the
// node. If no other node answers, this node keeps running.
func (p *process) confirmMembership(ctx context.Context) error {
	if err := p.awaitUnique(forever); errors.Is(err, context.Canceled) {
		return nil
	} else if err != nil {
		return err
	}
	tick := time.Tick(confirmEvery)
	for confirmed := false; ; {
		var news <-chan struct{}
		changed := p.gossip.Changed()
		// A bootstrapping node must not ask until it has data. Otherwise the cluster would mistake the node's directory for a
		// new one.
		mayAsk := p.hasData.Load() || p.dir.Identity().Joining
		if mayAsk && p.waiting.Load().(string) == "" && (!confirmed || p.replica.NotReady() != "") {
			_, err := p.askJoin(ctx)
			var refused *notMemberError
			switch {
			case errors.As(err, &refused):
				if refused.reason == voters.ReasonRemoved {
					p.replica.Voters().AwaitRemoval(ctx)
				}
				return refused
			case errors.Is(err, errNoCluster):
				news = changed // ask as soon as gossip finds a node
			case err != nil:
				p.log.Debug("no node has confirmed that this one is a member", "error", err)
			}
			confirmed = confirmed || err == nil
		}
		select {
		case <-tick:
		case <-news:
		case <-p.recheck:
			confirmed = false
		case <-ctx.Done():
			return nil
		}
		if !wait.Sleep(ctx, watchEvery) { // coalesces changes that arrive in quick succession
			return nil
		}
	}
}
