// Package service decides what a caller may do. It identifies callers, checks their rights and quotas,
// writes the audit log, and forwards calls to the leader. Packages such as delivery and groups do the work.
//
// It knows no protocol. An adapter, such as package rpc or web, gets a Caller from Service.Authenticate, and passes it
// to the calls in calls.go. Requests and responses are the messages of package api. Each failure is an *Error.
package service

import (
	"context"
	"crypto/tls"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/delivery"
	"chorale/node/groups"
	"chorale/node/groups/lag"
	"chorale/node/monitor"
	"chorale/node/monitor/traces"
	"chorale/node/replica"
	"chorale/node/service/openid"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"
)

// Options configure a Service.
type Options struct {
	Replica *replica.Replica
	// Forward makes a call at another node.
	Forward Forward
	Log     hclog.Logger
	Version string
	// Budget, if not nil, appears in the metrics. The listeners add connections to it.
	Budget *budget.Budget

	// Members returns the nodes of the cluster, as known from Raft's configuration and gossip.
	Members func() []*api.MemberStatus
	// Init tries to create a cluster; see joining.Joiner.Init.
	Init func(ctx context.Context, nodes int) (membership.Decision, error)
	// Drain begins the shutdown of the node and returns at once.
	Drain func()
	// GossipAddress is the last host:port that a stopping node closes. "chorale drain" polls it to see if
	// the node has stopped.
	GossipAddress string

	// FairShare slows down a busy tenant while others publish; see quota.Share.
	FairShare bool
	// ElectionTimeout is Raft's election timeout.
	ElectionTimeout time.Duration

	// AllowAnonymous gives callers without credentials the rights of an operator.
	AllowAnonymous bool
	// Provider verifies JWTs. It is nil if the node has no OpenID Connect provider.
	Provider *openid.Provider
	// SessionLifetime is how long a sign-in lasts. 0 means DefaultSessionLifetime.
	SessionLifetime time.Duration
	// Plaintext says that the node accepts connections without TLS. Callers without credentials then count as nodes.
	Plaintext bool
	// RefuseTokens makes CreateToken fail, because the node has no TLS, and its operator may not know what that means.
	RefuseTokens bool

	// SavedRevocations is the list that the node had before it was restarted, or nil. See
	// replica.Replica.Revocations.
	SavedRevocations *access.Revocations
	// IsNode reports whether the verified certificate of a connection is a node's. It can be nil without TLS.
	IsNode func(*tls.ConnectionState) bool
	// Connected returns the certificates with which clients have connected to this node. It is nil without TLS.
	Connected func() []*api.Certificate

	// Traces is nil if tracing is off.
	Traces *traces.Exporter
}

// Service is the part of a node that adapters use. It is safe for concurrent use.
type Service struct{ *core }

// core is what a Service and its callers share. It exports nothing, so adapters can't reach the replica through it.
type core struct {
	options Options
	replica *replica.Replica
	log     hclog.Logger
	metrics *monitor.Metrics
	// ownUsage counts what this node does with its own rights.
	ownUsage *monitor.UsageCounter

	// These parts do the work of the handlers.
	delivery   *delivery.Node
	meter      quota.Meter
	console    *monitor.Console
	groups     *groups.Groups
	lag        *lag.Measurer
	groupWatch *lag.Watch

	syncs singleflight.Group // callers with unknown tokens share a request to the leader; see syncPolicy

	watching sync.Mutex              // guards watches, and their counts of streams
	watches  map[watched]*tokenWatch // has only the credentials that have open streams

	localSignIns localSignIns
	// Unauthenticated callers have a queue of their own, so they can't delay the records of other callers.
	refusedKnown, refusedUnauthenticated refusalQueue

	// life ends when the node stops. Streams then end, and their clients go to other nodes.
	life context.Context
	end  context.CancelFunc

	// reading allows only one ReadState call at a time.
	reading *semaphore.Weighted
	// browsing allows one scan of the topics at a time, as monitor.Console.Browse requires.
	browsing *semaphore.Weighted
	layouts  singleflight.Group // concurrent calls of GetLayout share a measurement
	// previewing allows only one preview of KeepLast at a time, because each can take hundreds of MiB on the leader.
	previewing *semaphore.Weighted
	// settingPolicy lets each change of a retention policy be checked against the one before it.
	settingPolicy *semaphore.Weighted
	// deleting allows one costly deletion of a tenant at a time, so that a publish never waits behind many of them.
	deleting *semaphore.Weighted
	// verifying lets at most half of the processors check user tokens. A user's calls are counted only after that check,
	// so thousands of them could otherwise fill the scheduler's queues, in which Raft's heartbeats wait too.
	verifying *semaphore.Weighted

	// stopping is true while the node drains or checks whether it can drain.
	stopping atomic.Bool
	drained  atomic.Bool // the drain was accepted
	draining sync.Mutex  // serializes calls of Drain
}

// New returns the service of a node.
func New(o Options) *Service {
	s := &Service{&core{
		options:       o,
		replica:       o.Replica,
		log:           o.Log,
		metrics:       monitor.NewMetrics(string(o.Replica.ID()), o.Version),
		watches:       map[watched]*tokenWatch{},
		browsing:      semaphore.NewWeighted(1),
		reading:       semaphore.NewWeighted(1),
		previewing:    semaphore.NewWeighted(1),
		settingPolicy: semaphore.NewWeighted(1),
		deleting:      semaphore.NewWeighted(1),
		verifying:     semaphore.NewWeighted(int64(max(runtime.GOMAXPROCS(0)/2, 1))),
	}}
	s.life, s.end = context.WithCancel(context.Background())
	s.ownUsage = s.metrics.Usage.Counter(monitor.ClientName{Tenant: clusterTenant, Who: "this node"})

	s.groups = s.newGroups()
	s.lag = lag.New(lag.Options{State: o.Replica.State(), Source: o.Replica.Stream().Source(), Now: o.Replica.Clock().Now})
	s.groupWatch = &lag.Watch{
		Groups: s.groups.State, Advance: s.groups.Advance, Measurer: s.lag, Log: o.Log, Leads: s.leads,
		Admission: o.Replica.Admission(),
	}
	s.console = &monitor.Console{Replica: o.Replica, Life: s.life}
	s.delivery = s.newDelivery()

	s.addMetrics()
	return s
}

// Run does the background work of the service until ctx ends: it removes the members of groups that no node serves,
// measures the lag of groups, and deletes ended sign-ins.
func (s *Service) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { s.groupWatch.Run(ctx) })
	watching.Go(func() { s.sweepSignIns(ctx) })
	watching.Go(func() { s.groups.ForgetFailures(ctx, s.leads) })
	s.groups.Sweep(ctx, s.findDead)
	return nil
}

// Sample records the node's rates and latencies until ctx ends.
func (s *Service) Sample(ctx context.Context) error {
	s.console.Sample(ctx, s.metrics)
	return nil
}

// Health returns why clients should prefer other nodes, and a warning for operators. Either can be "". Anybody may see
// them.
func (s *Service) Health() (notReady, warning string) {
	st := s.replica.Status()
	if !st.Readiness.Ready() {
		return st.Readiness.Text, ""
	}
	return "", st.ClockWrong
}

// Cluster returns the ID of the cluster, or "" if there is none yet.
func (s *Service) Cluster() string { return s.cluster() }

// End ends all streams. Batches that have arrived still get their results.
func (s *Service) End() { s.end() }

// ready returns nil if the node can serve clients. Otherwise the error gives the reason and names other nodes to try.
func (s *core) ready() error {
	if r := s.replica.Readiness(); !r.Ready() {
		return s.unavailable("this node is not ready: " + r.Text)
	}
	return nil
}

// caughtUp is like ready, but passes once the node has caught up for the first time.
func (s *core) caughtUp() error {
	if s.replica.CaughtUp() {
		return nil
	}
	return s.ready()
}

// readable is like ready, but needs no leader if the reader accepts outdated results.
func (s *core) readable(allowStale bool) error {
	if allowStale && s.replica.ServesStale() {
		return nil
	}
	return s.ready()
}

// isCutOff reports whether this node has lost its leader, and is no longer ready.
func (s *core) isCutOff() bool {
	leader, _ := s.replica.Raft().Leader()
	return leader == "" && s.replica.CaughtUp() && !s.replica.ClusterReadiness().Ready()
}

// leads reports whether this node is the leader.
func (s *core) leads() bool { return s.replica.Raft().CheckLeader() == nil }

// findDead returns a function that reports whether another node was dead at the time of this call. Only the leader
// finds dead nodes.
func (s *core) findDead() func(node string) bool {
	leads := s.leads()
	reports := s.replica.Voters().Reports()
	now := time.Now()
	return func(node string) bool { return leads && !reports[raft.ServerID(node)].Fresh(now) }
}

// cluster returns the ID of the cluster, or "" if there is none yet.
func (s *core) cluster() string {
	if id := s.replica.State().Cluster(); id != [16]byte{} {
		return fmt.Sprintf("%x", id)
	}
	return ""
}

// sameCluster returns an error if id names a different cluster.
func (s *core) sameCluster(id string) error {
	if own := s.cluster(); id != "" && own != "" && id != own {
		return &voters.Refusal{
			Reason: voters.ReasonOtherCluster,
			Text:   fmt.Sprintf("this node belongs to cluster %s, not %.80s", own, id),
		}
	}
	return nil
}
