package sim

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/internal/disk"
	names "chorale/internal/topic"
	"chorale/jepsen/check"
	"chorale/jepsen/history"
	"chorale/jepsen/sim/deterministic"
	"chorale/node/replica"
	"chorale/node/status"
	"chorale/raftfsm"
	"chorale/segments"
)

// After all faults end, the cluster must recover within these timeouts, in virtual time. A leader may wait 30 s for a
// node that was killed while installing a snapshot. Raft then waits another 10.24 s before it contacts that node again.
const (
	settleWithin  = 45 * time.Second
	publishWithin = 45 * time.Second
	compactWithin = 90 * time.Second // a job waits up to a minute for a missing input
)

// Each client has an ID in the test history. The clients that act after the random faults have one for each node,
// beginning at these values.
const (
	firstFinalReader         = 100 // they read the whole stream
	firstPublisherAfterStorm = 100
	firstPublisherAfterCopy  = 200 // after a copy of a data directory was started
)

// Report is the result of one run.
type Report struct {
	// Findings are the violations of guarantees. A run without any has passed.
	Findings []check.Finding
	// History has all that the clients have sent and received.
	History *history.History
	// Stream has all messages that were ever stored. Expired ones are rebuilt from the committed log.
	Stream []history.Message
	// Seen measures coverage. It lists the rare situations that the run has reached, such as "a disk filled up".
	Seen string
	// FeaturePairs measures coverage too. It lists the pairs of features that have both affected the same message, such
	// as "erasure+group" if a consumer group had to pass an erased message.
	FeaturePairs []check.Pair
	// Virtual is how much virtual time passed.
	Virtual time.Duration
}

// Run runs one simulation and checks its history. It must be called inside a testing/synctest bubble.
//
// The seed chooses all parameters (c.plan). A run has four phases:
//  1. The storm: clients work while random faults are injected.
//  2. The faults are repaired, and the nodes' streams and files are compared.
//  3. The drills: scripted scenarios on new clusters, such as the restore of a backup.
//  4. The checkers compare what the clients saw with the committed log.
//
// c.found and c.report record findings. c.sawIf and the lookAt methods only fill Report.Seen, so that a test can tell
// whether the faults are strong enough.
func Run(o Options) Report {
	defer deterministic.Collect()()
	c := newCluster(o)
	for _, m := range c.machines {
		m.start()
	}
	if !c.plan.earlyFaults {
		c.awaitFormation()
	}

	backups := &archive{dir: disk.NewMem(c.seed)}
	mirror := c.storm(backups)
	c.copyDirectory()

	// All nodes must deliver the same stream, also after a restart.
	streams := c.readAll(firstFinalReader)
	align(streams)
	c.checkUsage(longest(streams))
	if c.plan.finalRestart {
		for _, m := range c.machines {
			m.stop()
			m.start()
		}
		for i, again := range c.readAll(firstFinalReader + nodes) {
			both := [][]history.Message{streams[i], again}
			align(both)
			c.report(check.Same(c.machines[i].name, both[0], c.machines[i].name+" after a restart", both[1]))
		}
	}
	for i, s := range streams[1:] {
		c.report(check.Same(c.machines[0].name, streams[0], c.machines[i+1].name, s))
	}
	c.searchAll("at the end", c.erasures.at(requested)) // a restore can bring erased bytes back

	restored, err := c.drillRestore(backups, mirror)
	if err != nil {
		c.found("restore", "%v", err)
	}
	mirror.target.machines[0].stop()

	c.compareFiles()
	c.checkCompaction()
	c.checkFeatures()
	c.checkIdentities()

	views, oldest := c.shutDown()
	if c.plan.loadDrill {
		c.drillLoads()
	}
	if c.plan.silenceDrill {
		c.drillSilence()
	}
	if c.plan.replacementDrill {
		c.drillReplacements()
	}
	if c.plan.diskDrill {
		c.drillDisks()
	}
	if c.plan.transferDrill {
		c.drillTransfers()
	}

	r := Report{History: c.rec.History(), Virtual: time.Since(c.begin)}
	// Wait for the disk calls that still hang. After that, synctest reports any remaining goroutine as a leak.
	time.Sleep(2 * hangAfterExit)

	// Compare what the clients saw with the truth: the model's result for the committed log.
	c.lookAtHistory(r.History)
	truth, ok := c.truth()
	if target, targetOK := mirror.target.truth(); ok && targetOK { // the other checks need the whole log
		r.Stream = truth.Stream
		c.noteStream(truth.Stream)
		mirror.target.noteStream(target.Stream)
		c.lookAtLog(truth)
		c.lookAtWork(r.History, r.Stream)
		c.checkPacked(r.Stream)
		c.report(truth.Clocks.Compare(c.plan.clocks != anyClock), truth.Compare(r.History, oldest),
			truth.CompareTopics(views), check.All(r.History, r.Stream), check.Mirror(mirror.Mirror, r.Stream, target.Stream))
		r.FeaturePairs = check.Met(check.Run{History: r.History, Stream: r.Stream}, restored, mirror.Mirror, target.Stream)
	}

	r.Findings, r.Seen = c.findings, c.sawList()
	return r
}

// shutDown stops the nodes. It returns their last states, and the highest trim point of the stream.
func (c *cluster) shutDown() (views []raftfsm.View, oldest uint64) {
	for _, m := range c.machines {
		if p := m.process(); p != nil {
			s := p.replica.Status()
			views = append(views, s.View)
			oldest = max(oldest, s.History.Oldest, s.View.TrimPoint)
			c.sawIf(s.History.Merged > 0, "segments became stores")
			c.lookAtStore(s)
			c.lookAtFiles(segments.Manifest{Files: p.replica.Catalog().Files()})
			c.sawIf(s.WarmUp.Done > 0, "a tip was filled from the history")
		}
		m.stop()
	}
	c.sawIf(oldest > 1, "messages expired")
	return views, oldest
}

// align drops messages from the front of the streams until all streams start at the same seq. This is needed because a
// node that hasn't applied an expiry yet still delivers the expired messages.
func align(streams [][]history.Message) {
	oldest := uint64(0)
	for _, s := range streams {
		if len(s) > 0 {
			oldest = max(oldest, s[0].Seq)
		}
	}
	for i, s := range streams {
		for len(s) > 0 && s[0].Seq < oldest {
			s = s[1:]
		}
		streams[i] = s
	}
}

func longest(streams [][]history.Message) []history.Message {
	return slices.MaxFunc(streams, func(a, b []history.Message) int { return len(a) - len(b) })
}

// storm runs clients and faults. Then it repairs everything and waits until all clients and erasures are done. It
// returns the mirror that has copied the stream to a second cluster meanwhile.
func (c *cluster) storm(backups *archive) *mirror {
	c.stormEnd = time.Now().Add(c.plan.storm)
	ctx, cancel := context.WithDeadline(context.Background(), c.stormEnd)
	defer cancel()

	var clients, faults sync.WaitGroup
	for i := range c.plan.producers + c.plan.plain {
		deduplicates := i < c.plan.producers
		clients.Go(func() { c.publisher(i+1, deduplicates).run(ctx) })
	}
	for i := range c.plan.programs {
		clients.Go(func() { c.program(programs + i).run(ctx) })
	}
	if c.plan.standbys {
		clients.Go(func() { c.standbys(ctx) })
	}
	for i := range c.plan.readers {
		filters := filterSets[c.rng("filters", i).IntN(len(filterSets))]
		clients.Go(func() { c.subscriber(i+1, filters).run(ctx) })
	}
	for i := range c.plan.probes {
		clients.Go(func() { c.probe(ctx, i) })
	}
	clients.Go(func() { c.recoverWithMoves(ctx, c.plan.probes) })
	clients.Go(func() { c.pastReader().run(ctx) })
	clients.Go(func() { c.loadEverywhere(ctx) })
	clients.Go(func() { c.readWindows(ctx) })
	clients.Go(func() { c.takeBackups(ctx, backups) })
	consumers, mirror := c.startConsumers(ctx, c.plan.consumers), c.startMirror(ctx)

	// The faults and the operators' changes overlap with each other and with the traffic.
	c.fetchDelay.Store(int64(c.plan.fetchDelay))
	faults.Go(func() { (&nemesis{c, c.rng("nemesis", 0)}).run(ctx) })
	faults.Go(func() { c.harmStore(ctx) })
	if c.plan.replaced {
		c.operating.Go(func() { (&operator{c, c.rng("operator", 0)}).run(ctx) })
	}
	c.operating.Go(func() { c.retain(ctx) })
	c.operating.Go(func() { c.deleteTopics(ctx) })
	faults.Go(func() { c.watchErasures(ctx) })
	for i := range c.plan.tenants {
		c.operating.Go(func() { c.runTenant(ctx, tenants+i, &clients) })
	}

	faults.Wait()
	c.booting.Wait()
	if c.plan.finalCrash {
		for _, m := range c.machines {
			c.crashFor(m, true, 0)
		}
		c.booting.Wait()
	}

	// The random faults are over. From here on, a cluster that makes no progress is a finding.
	c.calm() // repairs the network and the disks
	c.fetchDelay.Store(0)
	c.setDeadline(time.Now().Add(settleWithin))
	c.operating.Wait()
	if c.plan.leaderLeaves {
		c.replaceLeaderOfTwo()
	}
	clients.Wait()
	if c.expired() {
		c.found("stuck", "publishers are still waiting for answers %v after all faults ended", settleWithin)
	}

	c.publishOnEachNode(firstPublisherAfterStorm)
	consumers.await()
	c.finishErasures()
	consumers.end()
	mirror.finish()
	return mirror
}

// publishOnEachNode waits for all packets in flight and then publishes through each node. Afterwards the stream is
// complete, and the cluster is known to work.
func (c *cluster) publishOnEachNode(firstPublisher int) {
	time.Sleep(time.Until(c.net.Arrival()))
	c.setDeadline(time.Now().Add(publishWithin))
	for i := range c.machines {
		p := c.publisher(firstPublisher+i, true)
		p.node = i

		// Publish random messages, and retry until each has an answer.
		for unanswered := p.draw(); len(unanswered) > 0; time.Sleep(50 * time.Millisecond) {
			if unanswered = p.round(unanswered); len(unanswered) > 0 && c.expired() {
				c.found("stuck", "no publish through %s within %v: %s", c.machines[i].name, publishWithin, p.trouble)
				break
			}
		}
	}
}

// readAll reads the whole stream from each node.
func (c *cluster) readAll(firstReader int) [][]history.Message {
	c.sameTrimPoints()
	streams := make([][]history.Message, len(c.machines))
	var all sync.WaitGroup
	for i, m := range c.machines {
		all.Go(func() {
			s := &subscriber{c: c, id: firstReader + i, node: m.name, rng: c.rng("final", i), filters: names.Everything()}
			s.client = c.dial(s.rng, c.net.Find(nodes, i)+apiPort)
			defer s.client.Close()
			s.finish()
		})
	}
	all.Wait()

	for _, r := range c.rec.History().Reads {
		if i := r.Reader - firstReader; i >= 0 && i < nodes {
			streams[i] = append(streams[i], r.Messages...)
		}
	}
	return streams
}

// compareFiles waits until the data files of all nodes are identical.
func (c *cluster) compareFiles() {
	var difference string
	var revealed time.Time
	for deadline := time.Now().Add(settleWithin); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		if time.Since(revealed) > 5*time.Second { // a damaged file may join the manifest later
			c.revealDamage()
			revealed = time.Now()
		}
		if difference = c.difference(); difference == "" {
			return
		}
	}
	c.found("diverged", "the data files still differ %v after all faults ended: %s", settleWithin, difference)
}

// checkCompaction checks that compaction isn't stuck: if a job is active or due, a file must be replaced or the backlog
// must disappear. It doesn't wait for all jobs, because that would take too long.
//
// Only the leader's backlog counts. Each node plans with its own settings.
func (c *cluster) checkCompaction() {
	p := c.machines[0].process()
	if p == nil || !c.plan.compact {
		return
	}

	var s status.Status
	before, rng := p.replica.Catalog().Files(), c.rng("compaction", 0)
	for deadline := time.Now().Add(compactWithin); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		now := segments.Manifest{Files: p.replica.Catalog().Files()}
		if slices.ContainsFunc(before, func(f segments.FileMeta) bool { return now.Index(f) < 0 }) {
			return
		}
		if leader := c.machines[c.leader(rng)].process(); leader != nil {
			if s = leader.replica.Status(); s.Role == status.RoleLeader && s.Job == 0 && s.Backlog == 0 {
				return
			}
		}
	}
	c.found("stuck", "compaction made no progress within %v: job %d, backlog %d", compactWithin, s.Job, s.Backlog)
}

// difference describes a difference between the data files of the nodes, or returns "". It compares each
// node with the next one.
func (c *cluster) difference() string {
	var all [nodes]map[string][]byte
	for i, m := range c.machines {
		var err error
		all[i], err = m.files()
		if err != nil {
			return err.Error()
		}
	}

	for i, m := range c.machines {
		next := c.machines[(i+1)%nodes]
		for _, name := range slices.Sorted(maps.Keys(all[i])) {
			switch other, ok := all[next.index][name]; {
			case !ok && !c.isStored(name):
				return fmt.Sprintf("%s is on %s and not on %s", name, m.name, next.name)
			case ok && !bytes.Equal(all[i][name], other):
				return fmt.Sprintf("%s differs between %s (%d bytes) and %s (%d bytes)",
					name, m.name, len(all[i][name]), next.name, len(other))
			}
		}
	}
	return ""
}

// files returns the machine's data files by name.
func (m *machine) files() (map[string][]byte, error) {
	infos, err := m.disk.List(replica.Dir)
	if err != nil {
		return nil, err
	}
	out := map[string][]byte{}
	for _, info := range infos {
		if !strings.HasSuffix(info.Name(), ".seg") {
			continue // incomplete or quarantined
		}
		out[info.Name()], err = m.disk.ReadFile(replica.Dir + "/" + info.Name())
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}
