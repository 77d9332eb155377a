package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/compactor"
	"chorale/internal/access"
	"chorale/internal/disk"
	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/jepsen/check"
	"chorale/node/replica"
)

// This file checks the liveness of a cluster with finite disks: if what the policies keep fits the disks by the formula
// of docs/how-to/sizing.md, publishing resumes without an operator.
//
// The disks of the main cluster have no size, and its policies change at random. So some runs have a diskDrill on a new
// cluster. A bank publishes trades, which have a limit by bytes, age or count. Between them are balances and contracts,
// which must stay, so that space can be freed only by writing files again.
//
// Only the data files count toward a disk's size. The Raft log pads its writes and keeps a minimum of entries, so it
// doesn't shrink with the other sizes.

const (
	// resumeWithin is how long publishing may stop. It allows for several of the leader's polls for expired messages.
	resumeWithin = 90 * time.Second

	drillReserve = 128 << 10
	// Each round of the load publishes tradesPerRound trades, and then pauses for roundPause.
	tradeBytes     = 1000
	tradesPerRound = 16
	roundPause     = 200 * time.Millisecond

	tradesFilter   = "bank/trades/**"
	balancesFilter = "bank/balances/**"
)

type diskDrill struct {
	c   *cluster
	rng *rand.Rand

	accounts   int // each has a topic for its trades
	keptTrades int // how many trades the limit keeps
	limit      retention.Rule
	// limitIsLate makes the operator set the policies only when the disks are full, as in the runbook.
	limitIsLate bool
	// spareBytes is how much larger than the formula's size the disks begin. Other programs take that space when the data
	// files have nearly that size. Until then, merges can build runs for which they would otherwise lack the space.
	spareBytes int64
}

// forDisks returns the plan of a diskDrill. As with the default sizes, a sorted run can be larger than the history, and
// several stores fit into half of the reserve.
func (p plan) forDisks() plan {
	p = p.forTarget()
	p.diskReserve = drillReserve
	p.segmentBytes = 12 << 10
	p.tipBytes = 96 << 10
	p.compact, p.compactRate = true, 64<<20
	p.compaction = compactor.DefaultSettings()
	p.compaction.StoreBytes = 12 << 10
	return p
}

// space returns the machine's replica.Environment.Space.
func (m *machine) space() func() (disk.Space, error) {
	if m.c.plan.diskReserve == 0 {
		return nil
	}
	return func() (disk.Space, error) { return m.disk.Space(), nil }
}

// drillDisks runs a diskDrill on a new cluster.
func (c *cluster) drillDisks() {
	d := &diskDrill{c: c.cluster("disks", nodes, c.plan.forDisks()), rng: c.rng("disk drill", 0)}
	d.choose()
	for _, m := range d.c.machines {
		m.disk.Limit(replica.Dir, d.diskBytes()+d.spareBytes)
		m.start()
	}
	d.c.awaitFormation()

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { d.operate(ctx) })
	running.Go(func() { d.injectFaults(ctx) })
	if err := d.publish(); err != nil {
		d.c.found("stuck", "publishing doesn't resume within %v, although the policies keep less than half of the disks. "+
			"The limit is %+v, with %d accounts, set late: %v. %s: %v",
			resumeWithin, d.limit, d.accounts, d.limitIsLate, d.describeDisks(), err)
	}
	cancel()
	running.Wait()
	d.c.booting.Wait()

	d.checkStream()
}

// choose draws the load and the limit of the trades.
func (d *diskDrill) choose() {
	d.accounts = pick(d.rng, 16, 64)
	d.keptTrades = pick(d.rng, 256, 320, 384)
	d.limitIsLate = d.rng.IntN(3) > 0
	d.spareBytes = pick(d.rng, 0, d.diskBytes(), 2*d.diskBytes())

	byBytes := retention.Rule{Bytes: int64(d.keptTrades * tradeBytes)}
	byAge := retention.Rule{Age: int64(d.keptTrades/tradesPerRound) * int64(roundPause)}
	byCount := retention.Rule{KeepLast: int64(d.keptTrades / d.accounts)}
	d.limit = pick(d.rng, byBytes, byBytes, byAge, byCount)
	d.limit.Filter = tradesFilter
}

// diskBytes returns the size of a disk by the formula of the guide.
func (d *diskDrill) diskBytes() int64 {
	// The factor covers the indexes, the balances and the contracts. These stores are too small for a projection.
	const factor = 1.2
	history := factor * float64(d.keptTrades*tradeBytes)
	return 2*int64(history) + drillReserve
}

// operate sets the policies once, and does nothing else. Until ctx ends, it notes whether a disk is full.
func (d *diskDrill) operate(ctx context.Context) {
	isFull := func() bool {
		full := d.c.anyNode(func(p *process) bool { return p != nil && p.replica.Status().Disk.Low })
		d.c.sawIf(full, "a disk filled up")
		return full
	}
	if d.limitIsLate && !wait.Until(ctx, time.Second, isFull) {
		d.c.found("overfull", "publishing went on without retention: %s", d.describeDisks())
		return
	}

	rules := []retention.Rule{d.limit, {Filter: balancesFilter, KeepLast: 1}}
	d.c.setDeadline(time.Now().Add(settleWithin))
	d.c.insist("the policies of the bank", setRules(access.Root.Credential(), nil, rules))
	wait.Until(ctx, 500*time.Millisecond, isFull)
}

// injectFaults harms up to two nodes, one after the other.
func (d *diskDrill) injectFaults(ctx context.Context) {
	n := &nemesis{d.c, d.c.rng("nemesis of the disks", 0)}
	for range n.rng.IntN(3) {
		if wait.Sleep(ctx, 2*time.Second+upTo(n.rng, 12*time.Second)) {
			n.harmOneNode(ctx)
		}
	}
}

// publish publishes half as much again as a disk holds. It returns an error if publishing stops for resumeWithin.
func (d *diskDrill) publish() error {
	cl := d.c.dialAll()
	defer cl.Close()
	p, err := cl.Publisher(client.PublisherOptions{GiveUpAfter: resumeWithin})
	if err != nil {
		return err
	}

	random := rand.NewChaCha8([32]byte{})
	draw := func(topic string, bytes int) client.Message {
		payload := make([]byte, bytes)
		_, _ = random.Read(payload) // so that it doesn't compress
		return client.Message{Topic: topic, Payload: payload}
	}

	ctx := context.Background()
	for published := 0; published*tradeBytes < int(d.diskBytes()*3/2); published += tradesPerRound {
		// The odd accounts become dormant, so a limit by count keeps a part of each store of the oldest run.
		account := func() int {
			n := d.rng.IntN(d.accounts)
			if published > d.keptTrades {
				n -= n % 2
			}
			return n
		}

		round := []client.Message{
			draw("bank/contracts", 16),
			draw(fmt.Sprint("bank/balances/", account()), 16),
		}
		for range tradesPerRound {
			round = append(round, draw(fmt.Sprint("bank/trades/", account()), tradeBytes))
		}

		if _, err := p.PublishAtomic(ctx, round...).Wait(ctx); err != nil {
			return err
		}
		time.Sleep(roundPause)
		d.takeSpareSpace()
	}
	return nil
}

// takeSpareSpace shrinks the disks to the formula's size, if the files of the manifest need all of it but the reserve.
// It leaves the reserve free, because a node needs half of it to write a file again.
func (d *diskDrill) takeSpareSpace() {
	needsAll := func(p *process) bool {
		return p != nil && p.replica.Status().History.Bytes >= d.diskBytes()-drillReserve
	}
	if !d.c.anyNode(needsAll) {
		return
	}
	for _, m := range d.c.machines {
		s := m.disk.Space()
		takeable := max(s.Free-drillReserve, 0)
		m.disk.Limit(replica.Dir, max(s.Total-takeable, d.diskBytes()))
	}
}

// describeDisks says how much space each node has, for a finding.
func (d *diskDrill) describeDisks() string {
	var all []string
	for _, m := range d.c.machines {
		s := m.disk.Space()
		all = append(all, fmt.Sprintf("%s has %d of %d bytes free", m.name, s.Free, s.Total))
	}
	return strings.Join(all, ", ")
}

// checkStream stops the cluster, after it has checked that each node delivers what the policies keep.
func (d *diskDrill) checkStream() {
	d.c.setDeadline(time.Now().Add(settleWithin))
	d.c.readAll(firstFinalReader)
	for _, m := range d.c.machines {
		m.stop()
	}

	if truth, ok := d.c.truth(); ok {
		d.c.lookAtLog(truth)
		d.c.report(check.Reads(d.c.rec.History().Reads, truth.Stream))
	}
}
