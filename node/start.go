package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/membership"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/groups"
	"chorale/node/monitor/traces"
	"chorale/node/replica"
	"chorale/node/replica/datadir"
	"chorale/node/replica/joining"
	"chorale/node/rpc"
	"chorale/node/service"
	"chorale/node/service/openid"
	"chorale/node/service/peers"
	"chorale/node/transport/handshake"
	"chorale/node/transport/secure"
	"chorale/node/web"
	"chorale/node/web/console"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/net/netutil"
	"google.golang.org/grpc"
)

const (
	snapshotsKept  = 2
	retryEvery     = time.Second // while the disk is full or a host name doesn't resolve
	idleLimit      = time.Minute // how long an HTTP connection may be idle before a request
	maxHeaderBytes = 64 << 10    // includes the URL; with HTTP/2, one byte can repeat a header of 4 KiB
	healthConns    = 16          // for health checks while the start waits; it needs the other file descriptors
)

// open creates all parts of the node. When it returns, only the listeners and gossip are active.
func (p *process) open() error {
	p.opening = true
	defer func() { p.opening = false }()
	if err := cmp.Or(p.config.checkDir(), p.openTLS(), p.openProvider()); err != nil {
		return err
	}

	err := p.withSpace(func() (err error) {
		p.dir, err = datadir.Open(p.config.Dir, p.config.ID)
		return err
	})
	if err != nil {
		return err
	}
	p.onClose(p.dir.Close)
	if err := datadir.CheckRefusal(p.config.Dir); err != nil {
		return err
	}

	p.dir.Files = disk.Patient(p.dir.Files, func(err error) {
		p.log.Warn("waiting for a free file descriptor: raise the open file limit if this happens again", "error", err)
	})
	if foreign := p.dir.Foreign(); len(foreign) > 0 {
		p.log.Warn("ignoring files that don't belong to Chorale in the data directory",
			"directory", p.config.Dir, "files", foreign)
	}
	p.savedRevocations, err = datadir.Revocations(p.config.Dir)
	if err != nil { // not fatal: the log has them too
		p.log.Warn("this node may accept revoked certificates until it has replayed its log", "error", err)
	}

	// Find out whether another process already runs as this node. The Raft log is checked meanwhile.
	p.self = handshake.Node{
		ID:        raft.ServerID(p.config.ID),
		Cluster:   p.cluster,
		Members:   p.members,
		Recheck:   p.recheck.Notify,
		Directory: func() members.Directory { return p.dir.Identity().Directory },
	}
	p.startID = members.StartID(datadir.Random())
	p.seekOriginal()

	begin := time.Now()
	snapshots, err := p.openRaftLog()
	if err != nil {
		return err
	}
	hasData, logEnd, err := joining.ReadLog(p.raftLog, snapshots)
	if err != nil {
		return err
	}

	limit := forever
	if hasData { // only a node with data can start passively
		p.log.Info("checked the Raft log", "last", logEnd, "took", time.Since(begin).Round(time.Millisecond))
		limit = originalWait - time.Since(begin)
	}
	if err := p.awaitUnique(limit); err != nil {
		return err
	}

	p.host = p.dir.Identity().Host
	if err := p.openAdmission(); err != nil {
		return err
	}
	p.layer, err = p.listen()
	if err != nil {
		return err
	}

	p.knownPeers, err = datadir.Peers(p.config.Dir)
	if err != nil { // not fatal: gossip will write a new list
		p.log.Warn("ignoring the list of known nodes, because its file can't be read: the node will write a new list",
			"directory", p.config.Dir, "error", err)
	}
	if err := p.checkIdentity(hasData); err != nil {
		return err
	}
	if err := p.saveStartID(); err != nil {
		return err
	}

	// From here on, the other nodes see this one in gossip.
	first := p.firstState(hasData, logEnd)
	p.announced.Store(new(first.Announcement(p.dir.Identity())))
	if err := p.startGossip(p.meta(), p.dir.SavePeers); err != nil {
		return err
	}
	if err := p.saveHost(); err != nil {
		return err
	}

	transport := handshake.NewTransport(p.layer, p.directory)
	p.onClose(transport.Close)
	p.peers = peers.New(p.directory, grpc.WithTransportCredentials(p.tls.Credentials()))
	p.onClose(func() error { p.peers.Close(); return nil })
	if err := p.withSpace(func() error { return p.openReplica(snapshots, transport) }); err != nil {
		return err
	}

	p.joiner = p.newJoiner(first)
	p.createServers()
	return nil
}

func (p *process) openAdmission() error {
	processors, err := admission.OpenRuntime()
	if err != nil {
		return err
	}
	p.onClose(processors.Close)
	p.admission = admission.NewQueue(processors)
	return nil
}

func (p *process) openReplica(snapshots raft.SnapshotStore, transport *handshake.Transport) (err error) {
	id := p.dir.Identity()
	site, err := disk.Site(p.config.Dir)
	if err != nil {
		return err
	}

	p.replica, err = replica.Open(replica.Settings{
		Tuning:      p.config.Tuning,
		HeapBytes:   p.config.heapBytes,
		ID:          raft.ServerID(p.config.ID),
		Cluster:     p.cluster,
		Compaction:  p.config.compaction(),
		Incarnation: id.Incarnation,
		StartID:     id.StartID(),
		Version:     p.config.Version,
		StopWait:    p.config.stopWait(),
		Raft:        p.config.raft(),
	}, replica.Environment{
		Files:       p.dir.Files,
		Logs:        p.raftLog,
		LogShortage: p.raftLog.Shortage,
		LogSlow:     p.raftLog.Slow,
		LogSyncs:    p.raftLog.Syncs,
		Committed:   p.raftLog.Committed,
		CommitIndex: p.raftLog.CommitIndex(),
		Stable:      p.raftLog,
		Snapshots:   snapshots,
		Transport:   transport,
		Consumers:   groups.Consumers{},
		Peers:       p.peers,
		Address:     p.directory.advertisedAPI,
		RaftAddress: p.addresses.Raft,
		Unique:      p.unique,
		Objects:     p.config.ObjectStore,
		Admission:   p.admission,
		Site:        site,
		Space:       func() (disk.Space, error) { return datadir.Space(p.config.Dir, disk.SpaceOf) },
		Log:         p.log,
	})
	if err == nil {
		p.opened.Store(p.replica)
	}
	return err
}

// openProvider sets up OpenID Connect. It sends no request, so a node starts while its provider is down.
func (p *process) openProvider() (err error) {
	if p.config.OIDC.Issuer != "" {
		p.provider, err = openid.New(p.config.OIDC, p.log.Named("oidc"))
	}
	return err
}

// lastSpansWait is how long a node that stops waits for the receiver of its traces.
const lastSpansWait = time.Second

// openTraces returns nil if tracing is off.
func (p *process) openTraces() *traces.Exporter {
	e := traces.New(traces.Options{
		Endpoint: p.config.OTLPEndpoint, FromEnvironment: p.config.TraceVariables,
		Node: p.config.ID, Version: p.config.Version, Log: p.log.Named("traces"),
	})
	if e != nil {
		p.onClose(func() error {
			ctx, cancel := context.WithTimeout(context.Background(), lastSpansWait)
			defer cancel()
			e.Close(ctx)
			return nil
		})
	}
	return e
}

// createServers creates the service, and its adapters for gRPC and HTTP. They serve nothing until run.
func (p *process) createServers() {
	options := service.Options{
		Replica: p.replica,
		Forward: rpc.Forwarder(p.peers.Forward),
		Log:     p.log.Named("server"),
		Version: p.config.Version,
		Traces:  p.openTraces(),
		Budget:  p.budget,

		Members:         p.memberStatus,
		Init:            p.joiner.Init,
		Drain:           p.drain,
		GossipAddress:   p.addresses.Gossip,
		FairShare:       p.config.FairShare,
		ElectionTimeout: p.config.ElectionTimeout,

		AllowAnonymous:   p.config.AllowAnonymous,
		Plaintext:        p.config.acceptsPlaintext(),
		RefuseTokens:     p.config.refusesTokens(),
		Provider:         p.provider,
		SessionLifetime:  p.config.SessionLifetime,
		SavedRevocations: p.savedRevocations,
		IsNode:           p.tls.IsNode,
		Connected:        p.tls.Connected,
	}
	p.service = service.New(options)
	p.serving.Store(p.service)

	p.server = rpc.New(rpc.Options{Service: p.service, Self: p.self, Credentials: p.tls.Credentials()})

	handler := &web.Handler{
		Service: p.service, Next: console.Handler(web.Monitoring(p.service, p.config.Pprof)),
		Site: p.config.site(), Address: p.addresses.HTTP, Now: p.replica.Clock().Time, Provider: p.provider,
	}
	p.http = newHTTPServer(handler, p.log.Named("http"))
	budget.CountRequests(p.http)
}

// newHTTPServer returns a server that waits as long for the first request of a connection as for later ones. A client's
// pool can keep a connection that it hasn't used yet, and has one time limit for all.
func newHTTPServer(handler http.Handler, log hclog.Logger) *http.Server {
	return &http.Server{
		Handler: handler, ReadHeaderTimeout: idleLimit, IdleTimeout: idleLimit, MaxHeaderBytes: maxHeaderBytes,
		HTTP2:    &http.HTTP2Config{WriteByteTimeout: idleLimit},
		ErrorLog: log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
}

// listen binds the ports of the API, HTTP and Raft. Gossip binds its own.
func (p *process) listen() (*handshake.Layer, error) {
	var err error
	p.budget, err = p.config.newBudget(p.log.Named("connections"))
	if err != nil {
		return nil, err
	}

	bind := func(key, address string) (*countingListener, error) {
		address, err := p.listenAddress(key, address)
		if err != nil {
			return nil, err
		}
		listener, err := listen(address, p.budget, p.log.Named("listener"))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", key, err)
		}
		p.onClose(func() error { listener.CloseAll(); listener.Close(); return nil })
		return listener, nil
	}

	p.api, err = bind("api-addr", p.config.API)
	if err != nil {
		return nil, err
	}
	p.web, err = bind("http-addr", p.config.HTTP)
	if err != nil {
		return nil, err
	}
	p.api.admission, p.web.admission = p.admission, p.admission // thousands of clients may connect at once

	raftListener, err := bind("raft-addr", p.config.Raft)
	if err != nil {
		return nil, err
	}

	p.addresses = Addresses{
		ID:   p.config.ID,
		API:  cmp.Or(p.config.apiAddress, p.config.advertised(p.api.Addr())),
		HTTP: p.config.advertised(p.web.Addr()),
		Raft: p.config.advertised(raftListener.Addr()),
	}

	return &handshake.Layer{
		Listener:  p.tls.Listen(raftListener, secure.Raft),
		Advertise: p.addresses.Raft,
		Node:      p.self,
		Connect:   p.tls.DialRaft,
		Log:       p.log.Named("raft"),
	}, nil
}

// retry calls f until it succeeds or the node stops. It calls warn after the first failure.
func (p *process) retry(f func() error, warn func(error)) error {
	for first := true; ; first = false {
		err := f()
		if err == nil {
			return nil
		}
		if first && p.ctx.Err() == nil {
			warn(err)
		}
		if !wait.Sleep(p.ctx, retryEvery) {
			return p.ctx.Err()
		}
	}
}

// openRaftLog opens the Raft log and the snapshots.
func (p *process) openRaftLog() (snapshots raft.SnapshotStore, err error) {
	err = p.withSpace(func() (err error) {
		p.raftLog, snapshots, err = p.dir.OpenLog(snapshotsKept, p.log.Named("raftlog"))
		return err
	})
	if err != nil {
		return nil, err
	}
	p.onClose(p.raftLog.Close)

	// Bind refuses a log from another data directory, whose random ID (its incarnation) differs. UndoBootstrap only
	// removes the remains of an interrupted bootstrap, so that they don't count as data.
	if err := p.withSpace(func() error { return p.raftLog.Bind(uint64(p.dir.Identity().Incarnation)) }); err != nil {
		return nil, err
	}
	return snapshots, p.withSpace(p.raftLog.UndoBootstrap)
}

// checkIdentity compares the configuration with the identity in the data directory. The node ID may change as long as
// the directory has no data.
func (p *process) checkIdentity(hasData bool) error {
	c := p.config
	id := p.dir.Identity()
	switch {
	case id.RecoveringQuorum:
		return datadir.Refuse(datadir.Unfinished,
			"data directory %s: an earlier recovery was interrupted: run chorale recover-quorum again", c.Dir)
	case !hasData && c.NonVoter && c.BootstrapExpect > 0:
		return unusable("non-voter", "true",
			"a node that bootstraps a cluster must vote: leave out --non-voter, or leave out --bootstrap-expect to join an "+
				"existing cluster as a non-voter")
	case id.Node != c.ID && (hasData || id.Bootstrapping()):
		return unusable("id", c.ID, fmt.Sprintf("the data directory %s belongs to node %q", c.Dir, id.Node))
	case id.NeedsLog() && !hasData:
		return datadir.Refuse(datadir.Damaged, "data directory %s belongs to cluster %x, but its Raft log is lost: "+
			"run chorale reset on the directory, and restart the node; if the cluster is lost, restore a backup",
			c.Dir, id.Cluster)
	}
	return nil
}

// saveStartID saves the random ID of this start of the node, which the cluster then registers. If the disk is
// full, saveStartID waits for space. Without the saved ID, the directory would look like an old copy at the next start.
func (p *process) saveStartID() error {
	return p.withSpace(func() error {
		return p.dir.Change(func(id *membership.Identity) { *id = id.WithStartID(p.config.ID, p.startID, p.addresses.Raft) })
	})
}

// withSpace runs a step of the start, and repeats it for as long as it fails because the disk is full. It frees the
// ballast, which is space that the node has set aside for this case, before it waits.
func (p *process) withSpace(step func() error) error {
	var failed error
	stopAnswering := func() {}
	err := p.retry(func() error {
		if failed = step(); disk.IsShortage(failed) && p.dir != nil && p.dir.DropBallast() {
			failed = step()
		}
		if disk.IsShortage(failed) {
			return failed
		}
		return nil
	}, func(err error) {
		p.log.Warn(waitsForSpace, "directory", p.config.Dir, "error", err)
		if p.opening {
			stopAnswering = p.answerHealthChecks(waitsForSpace)
		}
	})

	stopAnswering()
	return cmp.Or(err, failed)
}

const waitsForSpace = "the disk is full: the node starts when there is free space"

// answerHealthChecks says on the HTTP port that the node is alive, and why it isn't ready, until stop is called.
func (p *process) answerHealthChecks(notReady string) (stop func()) {
	listener, err := p.borrowHTTPPort()
	if err != nil { // not fatal: the start reports it if it lasts
		p.log.Warn("this node can't answer health checks while it waits", "error", err)
		return func() {}
	}

	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, notReady, http.StatusServiceUnavailable)
	})

	server := newHTTPServer(mux, p.log.Named("http"))
	server.SetKeepAlivesEnabled(false)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(p.tls.Listen(netutil.LimitListener(listener, healthConns), secure.HTTP)) })
	return func() { server.Close(); serving.Wait() }
}

// borrowHTTPPort returns a listener for the HTTP port. Closing it doesn't close p.web.
func (p *process) borrowHTTPPort() (net.Listener, error) {
	if p.web == nil {
		return net.Listen("tcp", p.config.HTTP)
	}

	file, err := p.web.Listener.(*net.TCPListener).File()
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return net.FileListener(file)
}

func (p *process) startGossip(meta membership.Meta, save func(addresses []string) error) (err error) {
	c := p.config
	bind, err := p.listenAddress("gossip-addr", c.Gossip)
	if err != nil {
		return err
	}
	ip, err := p.awaitName("advertise", c.Advertise)
	if err != nil {
		return err
	}
	advertise := ""
	if c.Advertise != "" {
		advertise = c.advertised(handshake.NamedAddr(c.Gossip))
	}

	p.gossip, err = membership.Start(membership.Config{
		ID:              c.ID,
		Bind:            bind,
		Advertise:       advertise,
		AdvertiseIP:     ip,
		Meta:            meta,
		Keys:            p.gossipKeys(),
		AcceptPlaintext: c.acceptsPlaintext(),
		SendPlaintext:   c.tlsMode().SendsPlaintext(),
		Seeds:           slices.Concat(p.knownPeers, c.Join),
		Save:            save,
		Conflict:        p.recheck.Notify,
		Log:             p.log.Named("gossip"),
		Accepted:        func(conn net.Conn) net.Conn { return p.budget.Add(conn) },
	})
	if err != nil {
		return fmt.Errorf("gossip-addr: %w", err)
	}

	p.onClose(p.gossip.Close)
	p.directory = directory{gossip: p.gossip, self: p.self, members: p.members}
	p.addresses.Gossip = p.gossip.Address()
	return nil
}
