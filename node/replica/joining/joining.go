// Package joining makes a node a member of its cluster, and keeps checking that it is one. It observes the node, calls
// membership.Step, and performs the actions. All decisions are made by that function. The server and the simulation
// both run this package, each with its own Host.
package joining

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/consensus/raftlog"
	"chorale/node/replica"
	"chorale/node/service/peers"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// askWait is the timeout of a join request to another node. The leader commits two entries before it answers.
const askWait = 5 * time.Second

// Host is the data directory and the gossip of a node. Its methods are only called by the goroutine of Joiner.Run.
type Host interface {
	// Identity returns the identity that is on disk. SaveIdentity returns after the new identity is durable.
	Identity() membership.Identity
	SaveIdentity(membership.Identity) error
	// WithSpace repeats a write for as long as it fails because the disk is full. It returns context.Canceled if the
	// node stops meanwhile.
	WithSpace(write func() error) error

	// Gossip returns the fields Self, Others and Peers, and a channel that is closed when another node changes.
	Gossip() (_ membership.GossipView, changed <-chan struct{})
	// IsSeed reports whether --join names a node.
	IsSeed(membership.Member) bool
	Announce(membership.Announce) error
}

// Options configure a Joiner.
type Options struct {
	// State is the first state. See ReadLog for two of its fields.
	State   membership.State
	Host    Host
	Replica *replica.Replica
	RaftLog *raftlog.Store
	Peers   *peers.Peers
	Log     hclog.Logger

	// Started is when the process started.
	Started time.Time
	// Stopping is closed when the node begins to shut down.
	Stopping <-chan struct{}
	// Copied is closed if another process runs as this node. It may be nil.
	Copied <-chan struct{}
	// Recheck makes the node ask the cluster again whether it is a member.
	Recheck wait.Signal
	// Fingerprint returns that of the node's current certificate. It may be nil.
	Fingerprint func() string
}

// Joiner runs membership.Step for one process of a node. It is safe for concurrent use.
type Joiner struct {
	options Options
	formed  chan struct{}          // closed when Raft may run
	answers chan membership.Answer // has room for the answer to the one open request
	syncs   chan chan struct{}     // each value is closed after the next step
	inits   chan initRequest
	asking  sync.WaitGroup

	init initRequest // that of the current step; only Run's goroutine uses it
}

// initRequest is a call of Init.
type initRequest struct {
	nodes int
	reply chan membership.Decision // has room for the one reply
}

// New returns a Joiner, which does nothing until Run is called.
func New(o Options) *Joiner {
	return &Joiner{
		options: o,
		formed:  make(chan struct{}),
		answers: make(chan membership.Answer, 1),
		syncs:   make(chan chan struct{}),
		inits:   make(chan initRequest),
	}
}

// ReadLog reports whether a Raft log or its snapshots have data, and returns the index of their last entry. Call it
// before Raft runs, and after raftlog.Store.UndoBootstrap.
func ReadLog(log *raftlog.Store, snapshots raft.SnapshotStore) (hasData bool, end uint64, err error) {
	if hasData, err = raft.HasExistingState(log, log, snapshots); err != nil {
		return false, 0, fmt.Errorf("read the Raft log: %w", err)
	}
	if end, err = log.LastIndex(); err != nil {
		return false, 0, fmt.Errorf("read the Raft log: %w", err)
	}

	list, err := snapshots.List()
	if err != nil {
		return false, 0, fmt.Errorf("list the snapshots: %w", err)
	}
	for _, s := range list {
		end = max(end, s.Index)
	}
	return hasData, end, nil
}

// Formed returns a channel that is closed when the replica may run.
func (j *Joiner) Formed() <-chan struct{} { return j.formed }

// Sync waits until the identity and gossip reflect what the replica knew at the call, as far as the disk has space. It
// returns false if ctx ends first. It never returns true for a node that must stop.
func (j *Joiner) Sync(ctx context.Context) bool {
	done := make(chan struct{})
	select {
	case j.syncs <- done:
		return wait.For(ctx, done)
	case <-ctx.Done():
		return false
	}
}

// Init bootstraps a cluster of the given number of nodes, if this node may do that now. Otherwise it changes nothing,
// and the decision says why.
func (j *Joiner) Init(ctx context.Context, nodes int) (membership.Decision, error) {
	q := initRequest{nodes, make(chan membership.Decision, 1)}
	for inits := j.inits; ; {
		select {
		case inits <- q:
			inits = nil // send only once, and then wait for the reply
		case d := <-q.reply:
			return d, nil
		case <-j.options.Stopping:
			return membership.Decision{}, fmt.Errorf("%w: shutting down", replica.ErrUnavailable)
		case <-ctx.Done():
			return membership.Decision{}, ctx.Err()
		}
	}
}

// Run takes steps until ctx ends, and then returns nil. After an error, the node must stop. The error is a
// *membership.NotMemberError if a restart doesn't help. Run can only be called once.
func (j *Joiner) Run(ctx context.Context) error {
	defer j.asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	state := j.options.State
	var answer *membership.Answer
	var gossipChanged <-chan struct{}
	var synced chan struct{}
	for {
		var o membership.Observation
		o, gossipChanged = j.observe(state, gossipChanged)
		o.Answer = answer

		var actions []membership.Action
		state, actions = membership.Step(state, o)
		if err := j.performAll(ctx, actions); err != nil {
			if errors.Is(err, context.Canceled) {
				return nil
			}
			return err
		}
		if synced != nil {
			close(synced)
		}

		answer, synced = nil, nil
		j.init = initRequest{}
		select {
		case j.init = <-j.inits:
		case a := <-j.answers:
			answer = &a
		case synced = <-j.syncs:
		case <-gossipChanged:
		case <-time.After(state.Interval()):
		case <-ctx.Done():
			return nil
		}
	}
}

// observe returns what the node knows now, and a channel that is closed when gossip changes. The argument previous
// is the channel from the last call, or nil.
func (j *Joiner) observe(state membership.State, previous <-chan struct{}) (membership.Observation, <-chan struct{}) {
	host, r := j.options.Host, j.options.Replica
	gossip, changed := host.Gossip()
	gossip.Changed = wait.Closed(previous) // after the call, so that no change falls between the two channels
	_, leads := r.Raft().Leader()
	o := membership.Observation{
		Uptime:   time.Since(j.options.Started),
		Identity: host.Identity(),
		Stopping: wait.Closed(j.options.Stopping),
		Passive:  r.Raft().Passive(),
		Copied:   wait.Closed(j.options.Copied),
		Gossip:   gossip,
		Init:     j.init.nodes,
		Replica: membership.ReplicaView{
			Cluster:  r.State().Cluster(),
			Features: r.State().View().Features,
			Members:  r.State().Members(),
			Servers:  r.Raft().Servers(),
			HasLog:   r.Raft().HasLog(),
			Leads:    leads,
			Ready:    r.ClusterReadiness().Ready(),
		},
	}

	for _, m := range state.PossibleSeeds(o) {
		if host.IsSeed(m) {
			o.Gossip.Seeds = append(o.Gossip.Seeds, m.ID)
		}
	}

	select {
	case <-j.options.Recheck:
		o.Disputed = true
	default:
	}
	return o, changed
}

// errPostponed means that the remaining actions of a step must be dropped.
var errPostponed = errors.New("postponed")

func (j *Joiner) performAll(ctx context.Context, actions []membership.Action) error {
	for _, a := range actions {
		switch err := j.perform(ctx, a); {
		case errors.Is(err, errPostponed):
			return nil
		case err != nil:
			return err
		}
	}
	return nil
}

func (j *Joiner) perform(ctx context.Context, action membership.Action) error {
	host, r := j.options.Host, j.options.Replica
	switch a := action.(type) {
	case membership.Report:
		j.report(a.Decision)
	case membership.Reply:
		j.init.reply <- a.Decision
	case membership.Save:
		return j.save(a)
	case membership.CreateLog:
		return j.createLog(a.Voters)
	case membership.Announce:
		return host.Announce(a)
	case membership.StartRaft:
		r.Blockers().SetJoining("")
		r.Raft().SetJoinIndex(a.JoinIndex)
		close(j.formed)
	case membership.Ask:
		j.asking.Go(func() { j.answers <- j.ask(ctx, a) })
	case membership.Stop:
		// A removed node stays for up to a minute, because the others may still need its vote to elect a leader.
		if a.Removed {
			return r.Voters().AwaitRemoval(ctx, a.Err)
		}
		return a.Err
	default:
		panic(fmt.Sprintf("unknown action %T", a))
	}
	return nil
}

func (j *Joiner) report(d membership.Decision) {
	host, log := j.options.Host, j.options.Log
	if d.Choice == membership.Join {
		log.Info("joined the cluster", "cluster", hclog.Fmt("%x", host.Identity().Cluster))
	}
	j.options.Replica.Blockers().SetJoining(d.Why)
	log.Info("cluster formation", "action", d.Choice, "reason", d.Why)
}

// save writes the identity. The action says whether a full disk means waiting, going on, or ending this step.
func (j *Joiner) save(a membership.Save) error {
	host := j.options.Host
	write := func() error { return host.SaveIdentity(a.Identity) }
	if a.OnFailure == membership.WaitForSpace {
		return host.WithSpace(write)
	}

	err := write()
	switch {
	case err != nil && a.OnFailure == membership.Ignore && !disk.IsFailedSync(err):
		j.options.Log.Debug("the identity will be saved later", "error", err)
		return nil
	case disk.IsShortage(err):
		return errPostponed
	}
	return err
}

// createLog writes the first Raft configuration of a new cluster.
func (j *Joiner) createLog(voters []string) error {
	var c raft.Configuration
	for _, id := range voters {
		// Raft looks up the real address by the ID. This placeholder only has to be unique.
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}

	err := j.options.Host.WithSpace(func() error {
		// An earlier attempt may have run out of space half-way.
		if err := j.options.RaftLog.UndoBootstrap(); err != nil {
			return err
		}
		return disk.ParseFull(j.options.Replica.Raft().Bootstrap(c))
	})
	if err != nil {
		return fmt.Errorf("bootstrap the cluster: %w", err)
	}
	return nil
}

// ask sends a join request and waits for the answer.
func (j *Joiner) ask(ctx context.Context, a membership.Ask) membership.Answer {
	answer := membership.Answer{Cluster: a.Cluster}
	if a.Node == j.options.State.ID {
		answer.Registered, answer.Err = j.options.Replica.Voters().Join(ctx, a.Request)
	} else {
		answer = j.askPeer(ctx, a)
	}
	if answer.Err != nil {
		j.options.Log.Debug("a node has not confirmed that this one is a member", "node", a.Node, "error", answer.Err)
	}
	return answer
}

var errNoAnswer = errors.New("no leader has answered: check that a majority of the voters runs with its data " +
	"(see chorale status)")

func (j *Joiner) askPeer(ctx context.Context, a membership.Ask) membership.Answer {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	cluster := ""
	if a.Cluster != (raftfsm.ClusterID{}) {
		cluster = fmt.Sprintf("%x", a.Cluster)
	}

	response, err := j.options.Peers.AskJoin(ctx, raft.ServerID(a.Node), cluster, a.Request)
	if status.Code(err) == codes.DeadlineExceeded { // a node waits longer than askWait for an election
		return membership.Answer{Err: errNoAnswer}
	}
	if err != nil {
		return membership.Answer{Err: j.refusal(err)}
	}

	answer := membership.Answer{Registered: response.Registered}
	answer.Err = answer.Cluster.UnmarshalText([]byte(response.ClusterId))
	return answer
}

// refusal converts the error of a join request.
func (j *Joiner) refusal(err error) error {
	reason, text := api.Reason(err), status.Convert(err).Message()
	// A connection keeps the certificate with which it was opened. The next one has the renewed certificate.
	renewed := reason == api.ReasonRevoked && j.options.Fingerprint != nil &&
		j.options.Fingerprint() != api.Detail(err, api.FingerprintKey)
	if reason == "" || renewed {
		return errors.New(text)
	}
	return &voters.Refusal{Reason: reason, Text: text}
}
