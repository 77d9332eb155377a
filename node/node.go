// Package node is the server process of Chorale. It opens the data directory, bootstraps or joins a
// cluster, and runs a replica behind the API.
//
// Experimental: this package is less proven, and more likely to change.
package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"chorale/internal/access"
	"chorale/internal/wait"
	"chorale/membership"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/consensus/raftlog"
	"chorale/node/replica"
	"chorale/node/replica/datadir"
	"chorale/node/replica/joining"
	"chorale/node/rpc"
	"chorale/node/service"
	"chorale/node/service/openid"
	"chorale/node/service/peers"
	"chorale/node/transport/handshake"
	"chorale/node/transport/secure"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/oklog/run"
)

// closeWait is how long clients have to receive their last responses when the node stops.
const closeWait = 2 * time.Second

// Addresses are the advertised addresses of a node.
type Addresses struct{ ID, API, HTTP, Raft, Gossip string }

// ErrKilled makes a node stop as if it had crashed, if it is the cause with which the context of Run ends. The node
// then closes the connections of its clients at once, and doesn't transfer leadership. Run may return ErrKilled.
var ErrKilled = errors.New("the node was killed")

// Run runs a node. When ctx ends, it shuts the node down and returns nil. After an error the caller
// must end the process, because a part of the node may still be running.
func Run(ctx context.Context, c Config) error {
	if err := c.Validate(); err != nil {
		return err
	}

	memory, err := c.fitMemory()
	if err != nil {
		return err
	}
	c.TipBytes = memory.tip
	c.ConnectionBytes = memory.connections
	c.heapBytes = memory.heap

	p := newProcess(c)
	err = p.live(ctx, p.openAndRun)

	// A refusal means that the node must not use its data directory. A supervisor would restart it again and again, so
	// with StayUp it keeps running, only to report the reason.
	if r := datadir.RefusalOf(err); r != nil && c.StayUp && ctx.Err() == nil && !p.mustExit(r) {
		if p.ran.Load() {
			c.Listening = nil // it was called
		}
		p := newProcess(c)
		return p.live(ctx, func() error { return p.refuse(r) })
	}
	return err
}

func newProcess(c Config) *process {
	filter := newLogFilter()
	p := &process{
		config:    c,
		log:       c.logger(filter),
		logFilter: filter,
		started:   time.Now(),
		after:     time.After,
		recheck:   wait.NewSignal(),
		reloadTLS: wait.NewSignal(),
	}
	p.stopStep.Store("the start of the node")
	return p
}

// live calls body, and then closes what body has opened. When ctx ends, so does p.ctx.
func (p *process) live(ctx context.Context, body func() error) error {
	p.ctx, p.stop = context.WithCancel(context.Background())
	defer p.stop()
	defer context.AfterFunc(ctx, func() { p.end(context.Cause(ctx)) })()

	ended := make(chan error, 1)
	go func() {
		err := body()
		p.stopStep.Store("files to close")
		for _, closer := range slices.Backward(p.closers) {
			err = errors.Join(err, closer())
		}
		ended <- err
	}()
	return p.await(ended)
}

// process is a node with its listeners.
type process struct {
	config    Config
	log       hclog.Logger
	logFilter *logFilter
	started   time.Time
	addresses Addresses
	after     func(time.Duration) <-chan time.Time // times the shutdown: time.After, except in tests

	// The method open sets these parts.
	dir       *datadir.Dir
	self      handshake.Node
	tls       *secure.Transport
	layer     *handshake.Layer
	raftLog   *raftlog.Store
	gossip    *membership.Gossip
	directory directory
	peers     *peers.Peers
	replica   *replica.Replica
	opened    atomic.Pointer[replica.Replica] // the same replica, for goroutines that start before it is open
	service   *service.Service
	serving   atomic.Pointer[service.Service] // the same service, like opened
	server    *rpc.Server
	provider  *openid.Provider // nil without OpenID Connect
	http      *http.Server
	budget    *budget.Budget
	admission *admission.Queue
	api, web  *countingListener
	closers   []func() error // called in reverse order

	opening bool // open is running, so no server is

	startID members.StartID // the random ID of this start of the node
	// seekOriginal closes copied if another process already runs as this node, and unique otherwise.
	unique, copied chan struct{}

	savedRevocations *access.Revocations // from an earlier process, or nil

	knownPeers []string        // gossip addresses from an earlier process
	host       membership.Host // the last answer of DNS for this node's name
	guessedIP  bool            // DNS lacked this node's new address, so gossip has chosen one; see checkGuess
	joiner     *joining.Joiner
	// announced is what the joiner has last told this node to say by gossip.
	announced atomic.Pointer[membership.Announce]

	// recheck makes the joiner ask the cluster again.
	recheck wait.Signal
	// reloadTLS makes watchTLS read the files at once.
	reloadTLS wait.Signal

	// How far the node has come: it has opened everything, has served, and has saved why it must not run again.
	ran, hasServed, savedRefusal atomic.Bool

	// ctx ends when the node begins to shut down. Call stop to cancel it.
	ctx      context.Context
	stop     context.CancelFunc
	graceful atomic.Bool           // stopping on request, not because of an error
	drained  atomic.Bool           // stopping because an operator drains the node
	stopStep atomic.Value          // string: what the shutdown is waiting for
	failure  atomic.Pointer[error] // why the replica has stopped, or nil
}

func (p *process) onClose(f func() error) { p.closers = append(p.closers, f) }

// end begins the shutdown that the caller of Run has asked for.
func (p *process) end(cause error) {
	if r := p.opened.Load(); r != nil && errors.Is(cause, ErrKilled) {
		p.api.CloseAll()
		p.web.CloseAll()
		r.Fail(ErrKilled)
	} else {
		p.graceful.Store(true)
	}
	p.stop()
}

func (p *process) drain() {
	p.graceful.Store(true)
	p.drained.Store(true)
	p.stop()
}

func (p *process) openAndRun() (err error) {
	defer func() { p.saveRefusal(err) }()
	if err := p.open(); err != nil && p.ctx.Err() != nil && errors.Is(err, context.Canceled) {
		p.log.Info("stopped during startup")
		return nil
	} else if err != nil {
		return err
	}

	p.ran.Store(true)
	return p.run()
}

// await returns the result of the process. Once shutdown begins, it waits at most ShutdownTimeout, so
// that a hanging disk or node can't keep the process alive.
func (p *process) await(ended <-chan error) error {
	select {
	case err := <-ended:
		return err
	case <-p.ctx.Done():
	}

	select {
	case err := <-ended:
		return err
	case <-p.after(p.config.ShutdownTimeout):
		err := fmt.Errorf("the node did not stop within %v (--shutdown-timeout) and was cut off while waiting for %s; "+
			"no acknowledged message is lost", p.config.ShutdownTimeout, p.stopStep.Load())
		if failure := p.failure.Load(); failure != nil {
			// Don't wrap the failure. For a refusal, Config.StayUp would begin while parts of this node still run.
			err = fmt.Errorf("%s; then %w", *failure, err)
		}
		p.log.Error(stoppedByError, "error", err)
		return err
	}
}

// run runs the node until p.ctx ends. The replica stops first, while everything that it needs is still
// running.
func (p *process) run() error {
	// The context rest is for the tasks that must outlast the replica.
	rest, stopRest := context.WithCancel(context.Background())
	defer stopRest()

	p.log.Info("listening", "api", p.addresses.API, "http", p.addresses.HTTP, "raft", p.addresses.Raft, "gossip",
		p.addresses.Gossip, "tls", string(p.tls.Mode))
	if p.config.Listening != nil {
		p.config.Listening()
	}

	var g run.Group
	add := func(f func() error) { g.Add(f, func(error) { p.stop() }) }
	// The group returns the error of the first actor that exits. This actor returns nil as soon as the shutdown begins. So
	// the group ignores errors that the shutdown causes in other actors.
	add(func() error { <-p.ctx.Done(); return nil })

	var failed error
	add(func() error {
		defer stopRest()
		defer p.announceStop()
		defer p.closeServers()
		p.stopStep.Store("open publishes, the leadership transfer, and Raft")
		if wait.For(p.ctx, p.joiner.Formed()) {
			failed = p.replica.Run(p.ctx)
		}
		if errors.Is(failed, context.Canceled) {
			failed = nil
		}
		if failed != nil {
			p.failure.Store(&failed)
		}

		// This starts the time limit of the shutdown. closeServers waits for all calls, and one may hang on the disk.
		// So a reason not to run again is saved before closeServers, but within the limit, because saving can hang too.
		p.stop()
		p.saveRefusal(failed)
		return failed
	})

	add(func() error { return p.server.Serve(p.tls.Listen(p.api, secure.API)) })
	add(func() error {
		if err := p.http.Serve(p.tls.Listen(p.web, secure.HTTP)); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})

	for _, actor := range []func(context.Context) error{
		p.runLog, p.gossip.Run, p.watch, p.watchLeader, p.watchRestarts, p.watchTLS, p.joiner.Run, p.service.Sample,
		p.service.Run, p.budget.Run, p.keepBallast, p.watchOldData, p.checkGuess,
		p.watchRevocations, p.watchOwnCertificate, p.service.RecordRefusals, p.watchFormerLeaders,
	} {
		add(func() error { return actor(rest) })
	}
	if p.provider != nil {
		add(func() error { return p.provider.Run(rest) })
	}

	err := g.Run()
	if failed != nil && datadir.RefusalOf(err) == nil { // an error of the shutdown must not hide a refusal
		err = failed
	}
	if err == nil {
		p.log.Info("stopped")
		return nil
	}

	// If the cluster needs a newer version, save its feature level, so that the next start fails at once.
	if newer, ok := errors.AsType[*raftfsm.FeatureError](err); ok {
		err = errors.Join(err, p.saveFeatures(newer.Cluster))
	}

	reportedByDev := p.config.hush != nil && NotMember(err) // see Dev.Left
	if !reportedByDev {
		p.log.Error(stoppedByError, "error", err)
	}
	return err
}

// runLog stops the replica if the Raft log fails. Leadership can't be transferred without the log.
func (p *process) runLog(ctx context.Context) error {
	err := p.raftLog.Run(ctx)
	if err != nil {
		p.replica.Fail(err)
	}
	return err
}

// announceStop tells the other nodes that this one is stopping on purpose.
func (p *process) announceStop() {
	p.stopStep.Store("gossip to reach the other nodes")
	if p.graceful.Load() {
		if err := p.gossip.Update(p.meta()); err != nil {
			p.log.Debug("can't announce the shutdown by gossip, so other nodes will consider this one dead", "error", err)
		}
	}
}

// closeServers gives clients time to receive their last responses, and then closes their connections.
func (p *process) closeServers() {
	p.stopStep.Store("clients to receive their last responses")
	p.server.SetReady(false)
	p.service.End()

	defer time.AfterFunc(closeWait, func() { p.api.CloseAll(); p.web.CloseAll() }).Stop()
	p.server.GracefulStop()

	late, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	if err := p.http.Shutdown(late); err != nil {
		p.http.Close()
	}
}
