package sim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/jepsen/check"
	"chorale/jepsen/history"
	"chorale/jepsen/sim/ledger"
	"chorale/jepsen/sim/power"
	"chorale/jepsen/sim/wire"
	"chorale/membership"
	"chorale/node/consensus"
	"chorale/node/consensus/raftlog"
	"chorale/node/consensus/raftlog/wal"
	"chorale/node/groups"
	"chorale/node/replica"
	"chorale/node/replica/datadir"
	"chorale/node/replica/joining"
	"chorale/node/rpc"
	"chorale/node/service"
	"chorale/node/service/peers"
	"chorale/node/transport/handshake"
	"chorale/raftfsm"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file boots, stops and crashes simulated nodes. A world has clusters, a cluster has machines, and a machine runs
// one process after the other on its disk. The storm is the part of a run in which random faults are injected.
// The plan has the run's random parameters. c.saw notes that a run has reached a situation, to measure coverage.

func serverID(name string) raft.ServerID { return raft.ServerID(name) }

// world is what the clusters of a run share.
type world struct {
	failFast bool
	seed     uint64
	begin    time.Time
	log      *log.Logger
	verbose  bool // the nodes write to the log, too
	clusters byte // how many there have been

	mu       sync.Mutex
	findings []check.Finding
	seen     map[string]bool // the events that have happened; see seen.go
}

// cluster holds the simulated machines and records everything that happens to them. A run has a main cluster. The
// target of its mirror, and what is restored from its backups, are further clusters with one machine each. Each
// drill has its own, too.
type cluster struct {
	*world
	site   string // where the machines are
	number byte   // the first byte of its ID
	plan   plan

	net      *wire.Network
	gossip   gossip
	clients  *wire.Host
	machines []*machine
	store    *faulty.Store // only used if plan.stored is set
	bucket   *disk.Mem     // behind the store

	erasures erasures
	rec      history.Recorder
	ledger   *ledger.Ledger // watches the Raft logs, to work out what the stream must contain
	stormEnd time.Time
	applied  uint64 // highest applied index on any node, as of the last call to sameTrimPoints

	booting   sync.WaitGroup // goroutines that end a fault after a delay, for example by rebooting a machine
	operating sync.WaitGroup // goroutines that replace machines or change the retention

	deadline   atomic.Int64 // when clients give up, in Unix ns; 0 for never
	fetchDelay atomic.Int64 // the extra time that a node needs to fetch a file, in ns
	damaged    sync.Map     // names of the data files that were damaged on one machine
	boots      atomic.Int64 // counts the starts of processes
	withBlocks atomic.Int64 // counts the packed batches with blocks

	transferDrill atomic.Pointer[transferDrill] // nil unless one waits for its step

	// mu guards these.
	reached uint64            // the highest seq that any node has ever reached
	known   map[string]uint64 // by topic: the newest seq that was reported to a publisher
	packed  []packedBatch     // all that have reached a client
}

// machine is a simulated computer. Its disk keeps its contents when the node's process ends.
type machine struct {
	c      *cluster
	index  int
	name   string
	disk   *disk.Mem
	starts int
	// features is the highest feature level (version of the log format) that the installed Chorale version supports.
	features atomic.Uint32
	// ahead is how far the machine's clock is ahead of the correct time, in ns.
	ahead atomic.Int64
	// starting is the lock for booting the machine. It is a channel, because waiting for a mutex would stop virtual time.
	starting chan struct{}
	// copied is true if the disk is a copy of another machine's disk. The process is then expected to exit.
	copied bool
	// incarnation counts the disks that the machine has had. If it is above 1, the node joins an existing cluster.
	incarnation atomic.Int64
	// leaving is true while an operator removes the node, which is then allowed to exit. The keptDown flag is true while
	// the operator replaces the disk. Only the operator may boot the machine during that time.
	leaving, keptDown atomic.Bool
	// mayExit is true after an injected disk fault, which allows the node to exit with an error. The flag is never
	// cleared, because the node may notice the damage much later.
	mayExit atomic.Bool
	// damaged is true if one of the machine's data files was damaged.
	damaged atomic.Bool
	// garbled is true while log entries are damaged on their way to this machine.
	garbled atomic.Bool
	live    atomic.Pointer[process] // nil while down
	newest  atomic.Pointer[process] // the same, but it stays when the process ends
}

// process is a node on a machine, from one start until it stops.
type process struct {
	m       *machine
	start   int      // counts the starts of the machine
	missed  []marker // of the erasures whose files were rewritten before the start
	drive   *power.Drive
	log     *raftlog.Store
	replica *replica.Replica
	opened  atomic.Pointer[replica.Replica] // the same replica, for goroutines that start before it is open

	host        *wire.Host
	self        handshake.Node
	layer       *handshake.Layer
	transport   *handshake.Transport
	peers       *peers.Peers
	service     *service.Service
	server      *rpc.Server
	stopService context.CancelFunc

	joiner   *joining.Joiner
	recheck  wait.Signal
	identity atomic.Pointer[membership.Identity] // as it is on disk
	// Only the joiner uses these.
	meta  membership.Meta    // what this process has announced
	heard [drillNodes]rumour // by machine

	life  context.Context // canceled when the process is stopped or killed
	kill  context.CancelFunc
	down  chan struct{} // closed when clients lose their connection to the node
	ended chan struct{} // closed when the process has exited and err is set
	err   error
}

// mainSite is the site of a run's main cluster.
const mainSite = "main"

// newCluster returns the main cluster of a run.
func newCluster(o Options) *cluster {
	w := &world{
		failFast: o.FailFast, seed: o.Seed, begin: time.Now(), log: log.New(cmp.Or(o.Log, io.Discard), "", 0),
		verbose: o.Log != nil, seen: map[string]bool{},
	}
	return w.cluster(mainSite, nodes, newPlan(rand.New(rand.NewPCG(o.Seed, 0))))
}

// cluster returns a cluster with a network of its own. Its machines are off, and have empty disks.
func (w *world) cluster(site string, machines int, p plan) *cluster {
	w.clusters++
	c := &cluster{
		world: w, site: site, number: w.clusters, plan: p, net: wire.New(max(nodes, machines), w.seed),
		ledger: ledger.New(machines, p.outcomes), known: map[string]uint64{},
	}
	c.clients = c.net.Clients()
	c.gossip.changed = make(chan struct{})
	c.bucket = disk.NewMem(w.seed)
	c.store = &faulty.Store{Store: objects.Dir{FS: c.bucket, URL: "file:///objects"}}

	for i := range machines {
		m := &machine{
			c: c, index: i, name: ledger.Name(i), disk: disk.NewMem(w.seed*nodes + uint64(i)), starting: make(chan struct{}, 1),
		}
		m.incarnation.Store(1)
		c.machines = append(c.machines, m)
	}
	return c
}

// horizon returns the highest seq that any node has ever reached.
func (c *cluster) horizon() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.machines {
		if p := m.newest.Load(); p != nil {
			c.reached = max(c.reached, p.replica.State().End())
		}
	}
	return c.reached
}

// shared returns a seq that all nodes have reached. It holds until a process starts.
// The checkers use it: a read that begins now must not get what was deleted up to that seq.
func (c *cluster) shared() uint64 {
	seq := c.horizon()
	for _, m := range c.machines {
		if p := m.newest.Load(); p != nil {
			seq = min(seq, p.replica.State().End())
		}
	}
	return seq
}

// truth applies what the nodes have applied to the model. It returns false after a finding.
func (c *cluster) truth() (*ledger.Truth, bool) {
	var applied uint64
	var erasures raftfsm.Erasures
	for _, m := range c.machines {
		if p := m.newest.Load(); p != nil && p.replica.State().View().Index > applied {
			applied = p.replica.State().View().Index
			erasures, _ = p.replica.State().Erasures()
		}
	}

	t, findings := c.ledger.Replay(applied, erasures)
	c.report(findings)
	return t, len(findings) == 0
}

// rng returns a random source for one actor, such as a publisher. It depends only on the seed and the arguments.
func (c *cluster) rng(actor string, number int) *rand.Rand {
	h := uint64(number + 1)
	for _, b := range []byte(actor) {
		h = h*1099511628211 + uint64(b)
	}
	return rand.New(rand.NewPCG(c.seed, h))
}

// found records a finding.
func (c *cluster) found(what, format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.findings = append(c.findings, check.Finding{
		Check: what, Text: fmt.Sprintf("%s, after %v: ", c.site, time.Since(c.begin)) + fmt.Sprintf(format, args...),
	})
	if c.failFast {
		panic(c.findings[0])
	}
}

// report records the findings of checkers.
func (c *cluster) report(findings ...[]check.Finding) {
	for _, f := range slices.Concat(findings...) {
		c.found(f.Check, "%s", f.Text)
	}
}

func (c *cluster) setDeadline(t time.Time) { c.deadline.Store(t.UnixNano()) }

// expired reports whether the clients' deadline has passed.
func (c *cluster) expired() bool {
	deadline := c.deadline.Load()
	return deadline != 0 && time.Now().UnixNano() > deadline
}

// endAfter schedules the end of a fault: a goroutine sleeps for the pause and then runs the callback.
func (c *cluster) endAfter(pause time.Duration, end func()) {
	c.booting.Go(func() {
		time.Sleep(pause)
		end()
	})
}

// storming reports whether the time for random faults isn't over yet.
func (c *cluster) storming() bool { return time.Now().Before(c.stormEnd) }

// fault logs a fault. During the storm, it also records the fault in the history. Later faults may end at
// once, so they don't count.
func (c *cluster) fault(format string, args ...any) {
	if c.storming() {
		c.rec.Fault(time.Now().UnixNano(), fmt.Sprintf(format, args...))
	}
	c.note(format, args...)
}

// note adds a line to the log.
func (c *cluster) note(format string, args ...any) {
	fmt.Fprintf(logWriter{c, "nemesis"}, format, args...)
}

// noteStream adds the model's stream to the log.
func (c *cluster) noteStream(stream []history.Message) {
	if !c.verbose {
		return
	}
	for _, m := range stream {
		payload := bytes.TrimRight(m.Payload(), "\x00")
		fmt.Fprintf(logWriter{c, "model"}, "%d %s %.40q %+v %v", m.Seq, m.Topic, payload, m.Fate, m.Deletion)
	}
}

// logWriter writes log lines with their virtual time.
type logWriter struct {
	c    *cluster
	name string
}

func (w logWriter) Write(line []byte) (int, error) {
	w.c.log.Printf("%12v %s %s %s", time.Since(w.c.begin), w.c.site, w.name, bytes.TrimSpace(line))
	return len(line), nil
}

// logger returns the logger of a node. It reports a finding if the node logs that it built a file differently. The
// final comparison can't see that, because the node replaces the file.
func (c *cluster) logger(node string) hclog.Logger {
	o := &hclog.LoggerOptions{Level: hclog.Error, Output: logWriter{c, node}, DisableTime: true}
	if c.verbose {
		o.Level = hclog.Debug
	}
	o.Exclude = func(_ hclog.Level, _ string, args ...any) bool {
		for _, arg := range args {
			if err, ok := arg.(error); ok && strings.Contains(err.Error(), check.DifferentFile) {
				c.found("diverged", "%s: %v", node, err)
			}
		}
		return !c.verbose
	}
	return hclog.New(o)
}

// start boots a machine, unless it is already running or an operator is replacing its disk.
func (m *machine) start() {
	m.starting <- struct{}{}
	defer func() { <-m.starting }()
	if !m.keptDown.Load() && m.process() == nil {
		m.bootNow()
	}
}

// bootNow boots the machine. The caller must hold the lock m.starting.
func (m *machine) bootNow() {
	m.starts++
	p, err := m.boot()
	if err != nil && m.mayExit.Load() { // repair the disk and try again, as machine.handleExit does
		m.disk.Recover()
		p, err = m.boot()
	}
	if err != nil {
		m.c.found("no-start", "%s does not start: %v", m.name, err)
		return
	}

	m.c.horizon() // the new process begins further back
	m.newest.Store(p)
	m.c.boots.Add(1)
	m.live.Store(p)
}

// openLog opens Raft's files.
func (m *machine) openLog(drive *power.Drive) (*raftlog.Store, raft.SnapshotStore, error) {
	written, err := wal.Open(drive, "raft", limits)
	if err != nil {
		return nil, nil, err
	}
	stable, err := power.OpenStable(drive, "raft")
	if err != nil {
		return nil, nil, err
	}

	inner := struct {
		ledger.Log
		raft.StableStore
		raftlog.Rotator
	}{written, stable, written}
	if !m.copied { // entries on a copied disk don't count toward a majority
		inner.Log, err = m.c.ledger.Wrap(written, m.index)
		if err != nil {
			return nil, nil, err
		}
	}
	inner.Log = finiteLog{inner.Log, m}
	log, err := raftlog.Wrap(inner, m.name)
	if err != nil {
		return nil, nil, err
	}

	files, err := power.OpenSnapshots(drive)
	if err != nil {
		return nil, nil, err
	}
	snapshots := log.Snapshots(files)
	return log, snapshots, log.Reconcile(snapshots)
}

// boot assembles a node as package node does, but with a simulated network and disk.
func (m *machine) boot() (*process, error) {
	drive := power.NewDrive(m.disk.Mount(), m.c.seed+uint64(m.starts*nodes+m.index))
	log, snapshots, err := m.openLog(drive)
	if err != nil {
		return nil, err
	}

	p := &process{
		m: m, start: m.starts, drive: drive, log: log, missed: m.c.erasures.at(rewritten),
		recheck: wait.NewSignal(), down: make(chan struct{}), ended: make(chan struct{}),
	}
	first, err := p.beginStart(snapshots)
	if err != nil {
		return nil, err
	}

	logger := m.c.logger(m.name)
	p.connect(logger)
	settings := m.c.plan.settings(m.name)
	settings.Incarnation = p.Identity().Incarnation
	settings.StartID = p.Identity().StartID()
	settings.Features = first.Features
	settings.Cluster = p.self.Cluster
	settings.Steady = steady
	store := m.useStore(&settings)

	p.replica, err = replica.Open(settings, replica.Environment{
		Files:        drive,
		Logs:         garblingLog{log, m},
		Committed:    log.Committed,
		RefusedPoint: m.c.ledger.RefusedPoint,
		CommitIndex:  log.CommitIndex(),
		Stable:       log,
		Snapshots:    snapshots,
		Transport:    transport{p.transport, m.c},
		Consumers:    groups.Consumers{},
		Peers:        fetcher{p.peers, m.c},
		Log:          logger,
		Objects:      store,
		Compressor:   m.compressor(),
		Site:         m.c.site, // see runCopy
		Space:        m.space(),
		Wall:         func() time.Time { return time.Now().Add(time.Duration(m.ahead.Load())) },

		CheckFileStates: m.fileStateReporter(),
	})
	if err == nil {
		p.meta.Expect = first.Expect
		p.meta.StartID = uint64(p.Identity().StartID())
		err = p.Announce(first.Announcement(p.Identity()))
	}
	if err != nil {
		p.disconnect()
		return nil, err
	}

	p.opened.Store(p.replica)
	p.serve(logger)
	p.announceRestart()

	p.life, p.kill = context.WithCancel(context.Background())
	p.joiner = joining.New(joining.Options{
		State: first, Host: p, Replica: p.replica, RaftLog: log, Peers: p.peers, Log: logger,
		Started: time.Now(), Stopping: p.life.Done(), Recheck: p.recheck,
	})

	go func() {
		p.err = p.run(log)
		p.disconnect()
		drive.Off()
		close(p.ended)
	}()
	go m.watch(p)
	return p, nil
}

// fileStateReporter returns a callback for one process. It reports only the first broken relation between the states
// of data files, because each later change would repeat it.
func (m *machine) fileStateReporter() func(error) {
	var once sync.Once
	return func(err error) {
		once.Do(func() { m.c.found("file-states", "%s: %v", m.name, err) })
	}
}

// hangAfterExit is how long a disk call can keep hanging after its simulated process has exited.
const hangAfterExit = time.Minute

// The WAL limits are small, so that some entries are read from disk and the log has several files.
var limits = wal.Limits{File: 256 << 10, Cache: 8 << 10}

// run runs the node until it is stopped or fails. The log's watchdog keeps running for a while afterwards. In a real
// process, hanging writes end when the process exits. In the simulation, hanging writes outlive the process, so the
// watchdog must keep running until they return.
func (p *process) run(log *raftlog.Store) error {
	if p.life.Err() != nil {
		return nil // the power failed before the node started
	}

	guarded, done := context.WithCancel(context.Background())
	defer time.AfterFunc(hangAfterExit, done)
	go func() {
		_ = log.Run(guarded) // log.Err has the error
		p.kill()
	}()
	time.Sleep(time.Microsecond) // let the watchdog start

	err := p.runMember()
	if cause := log.Err(); cause != nil {
		return cause
	}
	return err
}

// watch waits for the process to end, and reports an unexpected exit.
func (m *machine) watch(p *process) {
	select {
	case <-p.down:
	case <-p.ended:
		p.kill() // stop the process's other goroutines
		select {
		case <-p.down: // the simulation stopped the process on purpose
		default:
			m.handleExit(p.err)
		}
	}
}

// handleExit handles a node that exited by itself. It restarts the node, as a supervisor does. A node that was removed
// or runs on a copied disk stays down, because its saved refusal would keep it from running Raft. No other refusal is
// expected. Any other exit is a finding, unless it follows an injected disk fault or asks for a restart.
func (m *machine) handleExit(err error) {
	if m.copied {
		return
	}
	if m.wasRemoved(err) {
		m.take()
		return
	}

	expected := m.mayExit.Load() || errors.Is(err, raftlog.ErrStartAgain) || errors.Is(err, consensus.ErrTransferStuck)
	if expected && datadir.RefusalOf(err) == nil {
		m.c.note("%s ended by itself: %v", m.name, err)
		m.c.saw("a node ended by itself")
		m.disk.Recover() // a supervisor doesn't reboot, so the page cache keeps what a failed sync has left
	} else {
		m.c.found("stopped", "%s stopped by itself: %v", m.name, err)
	}

	m.take()
	m.start()
}

// take marks the machine as down and disconnects its clients. It returns the process that was running, or nil.
func (m *machine) take() *process {
	p := m.live.Swap(nil)
	if p != nil {
		close(p.down)
	}
	return p
}

// process returns the running process, or nil.
func (m *machine) process() *process { return m.live.Load() }

// crash ends the process immediately. If power is true, it simulates a power loss. Otherwise it simulates kill -9,
// which keeps unsynced writes. Leftover goroutines can't reach the disk or the network, and end by themselves.
func (m *machine) crash(power bool) {
	p := m.take()
	if p == nil {
		return
	}

	p.drive.Off()
	if power {
		m.disk.Crash()
	} else if m.needsRepair(p) {
		m.disk.Recover()
	}
	p.host.Close(power)
	p.kill()

	if m.c.site == mainSite && !slices.ContainsFunc(m.c.machines, func(m *machine) bool { return m.process() != nil }) {
		m.c.saw("all machines were down at once")
	}
}

// needsRepair reports whether the disk may have failed a sync of a process that has ended; see machine.handleExit.
// Without a repair, the simulated disk would confirm all later syncs of that file or directory, but never do them. The
// next process could then lose its identity.json in a power cut, through no fault of its own.
func (m *machine) needsRepair(p *process) bool { return p.log.Err() != nil || m.mayExit.Load() }

// shutdownTimeout is the default of --shutdown-timeout. After that time, a real process exits even if it is
// waiting for its disk.
const shutdownTimeout = 10 * time.Second

// stop shuts the process down gracefully. During the shutdown, an operator may remove the node or replace its disk.
func (m *machine) stop() {
	incarnation, p := m.incarnation.Load(), m.take()
	if p == nil {
		return
	}

	cutOff := time.AfterFunc(shutdownTimeout, p.drive.Off)
	p.kill()
	<-p.ended
	cutOff.Stop()

	if m.needsRepair(p) && m.incarnation.Load() == incarnation {
		m.disk.Recover()
	}
	if p.err != nil && m.incarnation.Load() == incarnation && !m.wasRemoved(p.err) && !m.mayExit.Load() {
		m.c.found("bad-stop", "%s was stopped gracefully and says: %v", m.name, p.err)
	}
}

// leader returns the index of a node that considers itself the leader. If there is none, it returns a random index.
func (c *cluster) leader(rng *rand.Rand) int {
	for i, m := range c.machines {
		if p := m.process(); p != nil && p.replica.Raft().IsElected() {
			return i
		}
	}
	return rng.IntN(len(c.machines))
}

// anyNode reports whether a machine's process meets a condition. The process is nil if the machine is down.
func (c *cluster) anyNode(meets func(*process) bool) bool {
	return slices.ContainsFunc(c.machines, func(m *machine) bool { return meets(m.process()) })
}
