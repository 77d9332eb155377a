package node

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/human"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/membership"
	"chorale/node/replica"
	"chorale/node/replica/datadir"
	"chorale/node/status"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file has background tasks of a running node. They keep its readiness, its list of problems and its connections
// up to date. process.run starts them, and stops the node as soon as one returns. So a task that has finished its work
// still waits for the end of its context.

const (
	watchEvery = 100 * time.Millisecond
	// readyEvery is how often a node checks whether it is ready. Each check looks at all data files.
	readyEvery = time.Second
	// startWindow is how long a node counts as starting. A starting node doesn't warn about nodes that it hasn't seen yet.
	// It may also exit if --join points to another cluster; see checkForeignNodes.
	startWindow = 10 * time.Second
	// leaderEvery is how often a follower calls the leader's API. If the follower gets no answer for longer than
	// leaderWait, it reports that it isn't ready.
	leaderEvery = 2 * time.Second
	leaderWait  = 3 * time.Second
)

// watch logs whether this node serves clients, and reports on other nodes, until ctx ends.
func (p *process) watch(ctx context.Context) error {
	tick := time.Tick(watchEvery)
	var serves, hasServed bool
	var readiness reportedReadiness
	foreign := map[string]bool{} // the nodes of other clusters that were logged
	started := time.Now()

	for {
		// If disk space or descriptors ran out, retry later.
		if err := p.refresh(); err != nil && !disk.IsShortage(err) {
			return err
		}

		if now := p.replica.Readiness(); now.Ready() != serves {
			serves = now.Ready()
			if serves && !p.joiner.Sync(ctx) { // the identity must be saved before anybody relies on this node
				return nil
			}
			p.log.Info("client requests", "accepted", serves, "reason", now.Text)
		}

		if serves && !hasServed {
			hasServed = true
			p.hasServed.Store(true)
			p.log.Info("serving", "api", p.addresses.API, "http", p.addresses.HTTP, "raft", p.addresses.Raft, "gossip",
				p.addresses.Gossip, "cluster", hclog.Fmt("%x", p.cluster()))
			p.warnOfAnonymous()
			if p.config.Serving != nil {
				p.config.Serving(p.addresses)
			}
			p.warnOfUnusedFlags()
		}

		if hasServed {
			p.reportReadiness(&readiness)
		}

		p.replica.Blockers().SetProblems(status.KindEmptyVoter, p.emptyVoters()...)
		p.replica.Blockers().SetProblems(status.KindTokensUnenforced, p.unenforcedTokens()...)

		starting := time.Since(started) < startWindow
		nodes := p.memberStatus()
		p.logFilter.reportNodes(nodes, !starting, p.log)
		p.replica.Blockers().SetProblems(status.KindRefused, refusedMembers(nodes)...)
		if hasServed || !starting {
			p.replica.Blockers().SetProblems(status.KindNoMajority, lostMajority(nodes)...)
		}

		if err := p.checkForeignNodes(foreign, starting && !hasServed); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return nil
		case <-p.config.Reload:
			p.reload()
		case <-tick:
		}
	}
}

// reportedReadiness is what reportReadiness remembers between its calls.
type reportedReadiness struct {
	ready, wasReady bool
	checked         time.Time
}

// reportReadiness gives the answer of /readyz to the log and to the health service of gRPC. A supervisor may use any of
// the three to decide when the next node can stop, so they must agree.
func (p *process) reportReadiness(r *reportedReadiness) {
	aboutToBeReady := !r.wasReady && p.replica.HasHistory() // a start shouldn't wait for the next check
	if !aboutToBeReady && time.Since(r.checked) < readyEvery {
		return
	}
	r.checked = time.Now()

	now := p.replica.Status().Readiness
	if now.Ready() == r.ready {
		return
	}
	r.ready = now.Ready()
	p.server.SetReady(r.ready)
	if !r.ready {
		p.log.Info("not ready", "reason", now.Text)
		return
	}

	p.log.Info("ready")
	if !r.wasReady && p.config.ready != nil {
		p.config.ready(p.addresses)
	}
	r.wasReady = true
}

// refresh restores the identity file if another program has deleted it. It also tells the other nodes as soon as this
// one begins to shut down.
func (p *process) refresh() error {
	if err := p.dir.Change(func(*membership.Identity) {}); err != nil {
		return err
	}
	if p.graceful.Load() {
		return p.gossip.Update(p.meta())
	}
	return nil
}

// saveFeatures saves the feature level of the cluster for the next start.
func (p *process) saveFeatures(level raftfsm.FeatureLevel) error {
	return p.dir.Change(func(id *membership.Identity) { id.Features = max(id.Features, level) })
}

// cluster returns the zero ID until the node knows its cluster.
func (p *process) cluster() raftfsm.ClusterID { return p.dir.Identity().Cluster }

// members returns the replicated member list, or nil if the replica isn't open yet.
func (p *process) members() members.List {
	if r := p.opened.Load(); r != nil {
		return r.State().Members()
	}
	return nil
}

func (p *process) memberStatus() []*api.MemberStatus {
	leader, _ := p.replica.Raft().Leader()
	return p.directory.status(p.replica.Raft().Servers(), leader)
}

func (p *process) hasTokens() bool {
	policy, _ := p.replica.State().Access()
	return policy.HasTokens()
}

// warnOfAnonymous warns if the cluster has tokens, but this node gives all rights to callers without a token.
func (p *process) warnOfAnonymous() {
	if p.hasTokens() && (p.config.AllowAnonymous || p.config.acceptsPlaintext()) {
		p.log.Warn("the cluster has tokens, but this node gives all rights to clients without one: require TLS, " +
			"and leave out --allow-anonymous")
	}
}

// unenforcedTokens reports tokens on a node that would refuse to create them, for example after a restore.
func (p *process) unenforcedTokens() []status.Problem {
	if !p.config.refusesTokens() || !p.hasTokens() {
		return nil
	}
	return []status.Problem{{
		Kind: status.KindTokensUnenforced, Severity: status.Warning, Summary: p.config.ID + " doesn't enforce tokens",
		Text: "the cluster has tokens, but this node has no TLS, so it gives all rights to clients without one. " +
			"Set up TLS, or revoke the tokens. If that is intended, start the node with --allow-anonymous",
	}}
}

// warnOfUnusedFlags warns about flags that only apply to a new cluster.
func (p *process) warnOfUnusedFlags() {
	cluster := p.replica.State().Settings()
	defaults := DefaultConfig()
	for _, s := range []struct {
		name                   string
		flag, initial, cluster int64
	}{
		{"segment-size", p.config.SegmentBytes, defaults.SegmentBytes, cluster.SegmentBytes},
		{"payload-limit", int64(p.config.PayloadLimit), int64(defaults.PayloadLimit), cluster.PayloadLimit},
	} {
		if s.flag != s.initial && s.flag != s.cluster {
			p.log.Warn("--"+s.name+
				" has no effect: it only applies to a new cluster; use chorale settings set to change it on all nodes",
				"flag", message.Size(s.flag), "cluster", message.Size(s.cluster))
		}
	}
}

// checkForeignNodes logs one warning for each foreign node, which is a node of another cluster. It returns an error if
// this node is starting, knows no other voter, and finds a foreign node at a --join address. In that case, either
// --join or the data directory is wrong. A node that knows other voters keeps running: after all nodes restart, it may
// just have found the foreign nodes first.
func (p *process) checkForeignNodes(seen map[string]bool, starting bool) error {
	servers := p.replica.Raft().Servers()
	if starting && p.hasData() && servers == nil {
		return nil // Raft has not read its configuration yet
	}

	alone := !slices.ContainsFunc(servers, func(s raft.Server) bool {
		return s.Suffrage == raft.Voter && s.ID != raft.ServerID(p.config.ID)
	})
	for _, m := range p.gossip.Members() {
		if p.directory.ours(m) || seen[m.ID] {
			continue
		}
		seen[m.ID] = true

		if former := p.dir.Identity().Former; former != (raftfsm.ClusterID{}) && former == m.Cluster {
			p.log.Warn("ignoring a node of the cluster from which this one was recovered: if this cluster replaces that one, "+
				"stop the node, run chorale reset, and let it join. If this recovery is only a test, leave that node alone, "+
				"and correct --join on this node",
				"node", m.ID, "address", m.Gossip, "cluster", hclog.Fmt("%x", former))
			continue
		}

		p.log.Warn("ignoring a node of another cluster: check --join on both nodes",
			"node", m.ID, "address", m.Gossip, "cluster",
			hclog.Fmt("%x", m.Cluster))
		if seed := p.seedOf(m); starting && alone && seed != "" && len(p.directory.others()) == 0 {
			return unusable("join", seed, fmt.Sprintf(wrongCluster, m.ID, m.Cluster, p.config.Dir, p.cluster()))
		}
	}
	return nil
}

// wrongCluster is the error text for a --join address in another cluster. It lists all remedies, because only the
// operator knows which cluster to keep, and the wrong remedy destroys data.
const wrongCluster = "this address belongs to node %s of cluster %x, " +
	"but the data directory %s belongs to cluster %x. " +
	"To keep the data in the directory, leave out join, or name nodes of its own cluster. " +
	"After a restore from a backup, start this node without join, and let the others join it with empty directories. " +
	"If the other cluster has replaced this one (chorale recover-quorum), " +
	"empty the directory: the node then joins as a new one"

// seedOf returns the --join address that resolves to m's gossip address, or "".
func (p *process) seedOf(m membership.Member) string {
	for _, seed := range p.config.Join {
		host, port, _ := net.SplitHostPort(seed)
		ips, _ := net.DefaultResolver.LookupHost(p.ctx, host) // none if the name doesn't resolve
		if slices.ContainsFunc(ips, func(ip string) bool { return net.JoinHostPort(ip, port) == m.Gossip }) {
			return seed
		}
	}
	return ""
}

// keepBallast sets space aside as soon as the disk has enough. If the next start finds the disk full, it frees that.
func (p *process) keepBallast(ctx context.Context) error {
	wait.Until(ctx, retryEvery, func() bool {
		return p.hasData() && !p.replica.Status().Disk.Low && p.dir.KeepBallast() == nil
	})
	<-ctx.Done()
	return nil
}

// watchOldData reports the data that a reset or a recovery has set aside, until it is deleted.
func (p *process) watchOldData(ctx context.Context) error {
	if old := datadir.OldData(p.config.Dir); len(old) > 0 {
		p.replica.Blockers().SetProblems(status.KindOldData, status.Problem{
			Kind: status.KindOldData, Severity: status.Note, Summary: p.config.ID + " keeps old data",
			Text: fmt.Sprintf("%s takes disk space, and chorale delete --erase doesn't remove messages from it: "+
				"when you no longer need it, run chorale reset --old %s", old[0], human.Argument(p.config.Dir)),
		})
		wait.Until(ctx, retryEvery, func() bool { return len(datadir.OldData(p.config.Dir)) == 0 })
		p.replica.Blockers().SetProblems(status.KindOldData)
	}

	<-ctx.Done()
	return nil
}

// watchRestarts renews the connections to each node that gossip shows with a new start ID, until ctx ends.
// The node may have moved, and calls to its old address would wait for their timeouts.
func (p *process) watchRestarts(ctx context.Context) error {
	// Gossip can know a node at two addresses: its usual one, and one to which it has moved.
	type place struct {
		id    string
		moved bool
	}
	startIDs := map[place]uint64{}
	note := func(m membership.Member, moved bool) {
		if at := (place{m.ID, moved}); startIDs[at] != m.StartID && p.directory.ours(m) {
			startIDs[at] = m.StartID
			p.layer.Restarted(raft.ServerID(m.ID), members.StartID(m.StartID))
			p.peers.Restarted(raft.ServerID(m.ID))
		}
	}

	for {
		changed := p.gossip.Changed()
		for _, m := range p.gossip.Members() {
			note(m, false)
			// An empty node with a member's ID may be about to join another cluster, and doesn't run Raft yet.
			if moved, ok := p.gossip.Moved(m.ID); ok && moved.Cluster != (raftfsm.ClusterID{}) {
				note(moved, true)
			}
		}
		if !wait.For(ctx, changed) {
			return nil
		}
	}
}

// watchFormerLeaders ends the calls to a leader that has fallen silent, until ctx ends.
func (p *process) watchFormerLeaders(ctx context.Context) error {
	p.peers.WatchFormerLeaders(ctx, p.replica)
	return nil
}

// watchLeader keeps checking that this node can call the leader's API, until ctx ends. A follower needs that API to
// forward publishes. Raft uses separate connections, so it doesn't notice when the API is unreachable.
func (p *process) watchLeader(ctx context.Context) error {
	tick := time.Tick(leaderEvery)
	var last raft.ServerID
	var answered time.Time
	var unreached bool

	for {
		leader, self := p.replica.Raft().Leader()
		var err error
		if leader != "" && !self {
			call, cancel := context.WithTimeout(ctx, leaderWait)
			_, err = p.peers.Health(call, leader, replica.HealthRequest{})
			cancel()
		}
		if ctx.Err() != nil {
			return nil
		}

		if err == nil || leader != last {
			last = leader
			answered = time.Now()
		}
		var why string
		if silent := time.Since(answered); silent > leaderWait {
			const format = "cannot reach the API of the leader for %v, so clients can't publish here: %v"
			why = fmt.Sprintf(format, silent.Round(time.Second), err)
		}
		p.replica.Blockers().SetLeaderUnreached(leader, why)

		if !unreached && why != "" {
			p.log.Warn("cannot reach the API of the leader: check its --advertise and --api-addr, and the network", "leader",
				leader, "error", err)
		} else if unreached && why == "" {
			p.log.Info("the API of the leader can be reached again", "leader", leader)
		}
		unreached = why != ""

		if !wait.For(ctx, tick) {
			return nil
		}
	}
}
