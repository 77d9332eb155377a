package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"chorale/internal/wait"
	"chorale/membership/voters"
)

// nemesis injects random faults. Use it from one goroutine.
//
// c.fault only records a fault, and c.saw notes that a run has reached a situation. c.endAfter undoes a fault later, in
// a goroutine. Most other faults of the network and the disks last until calm.
type nemesis struct {
	c   *cluster
	rng *rand.Rand
}

// run alternates between overlapping faults and quiet periods until ctx ends.
func (n *nemesis) run(ctx context.Context) {
	for ctx.Err() == nil {
		for range 1 + n.rng.IntN(4) {
			n.strike()
			n.sleep(ctx, 1500*time.Millisecond)
		}
		n.c.calm()
		n.sleep(ctx, 3*time.Second)
	}
}

func (n *nemesis) sleep(ctx context.Context, most time.Duration) {
	wait.Sleep(ctx, time.Duration(n.rng.Int64N(int64(most))))
}

// calm repairs the network and the disks.
func (c *cluster) calm() {
	c.note("calm")
	c.net.Heal()
	for _, m := range c.machines {
		m.disk.ClearFaults()
		m.garbled.Store(false)
	}
}

// strike injects one fault. The chance of each kind is proportional to its weight.
func (n *nemesis) strike() {
	harms := []struct {
		weight int
		do     func()
	}{
		{4, func() { n.isolate(n.c.leader(n.rng)) }},
		{3, n.halfIsolateLeader},
		{3, func() { n.someLinks(3, "cut", n.c.net.Cut) }},
		{2, func() {
			n.someLinks(2, "slow", func(from, to int) {
				n.c.net.Slow(from, to, time.Duration(n.rng.Int64N(int64(800*time.Millisecond))))
			})
		}},
		{4, func() { n.crash(n.c.leader(n.rng)) }},
		{4, func() { n.crash(n.rng.IntN(nodes)) }},
		{2, func() { i := n.rng.IntN(nodes); n.crash(i, (i+1)%nodes) }},
		{2, func() { n.crash(0, 1, 2) }},
		{2, n.restart},
		{3, n.exchange},
		{2, n.stallDisk},
		{1, n.partThenKill},
		{1, n.failDisk},
		{1, n.hangDisk},
		{2, n.fillDisks},
		{2, n.failJobs},
		{2, n.damageFile},
		{1, n.garbleEntries},
		{5, n.setClock},
	}

	total := 0
	for _, h := range harms {
		total += h.weight
	}
	draw := n.rng.IntN(total)
	for _, h := range harms {
		if draw -= h.weight; draw < 0 {
			h.do()
			return
		}
	}
}

// harmOneNode crashes, restarts or isolates a node. It repairs the network within two seconds.
func (n *nemesis) harmOneNode(ctx context.Context) {
	victim := n.rng.IntN(nodes)
	pick(n.rng, func() { n.crash(victim) }, func() { n.isolate(victim) }, n.restart)()
	n.sleep(ctx, 2*time.Second)
	n.c.calm()
}

func (n *nemesis) isolate(i int) {
	n.c.fault("isolate %s", n.c.machines[i].name)
	for j := range nodes {
		if j != i {
			n.c.net.Cut(i, j)
			n.c.net.Cut(j, i)
		}
	}
}

// halfIsolateLeader drops either all outgoing or all incoming traffic between the leader and the other nodes.
func (n *nemesis) halfIsolateLeader() {
	i, deaf := n.c.leader(n.rng), n.rng.IntN(2) == 0
	n.c.fault("half isolate %s, deaf: %v", n.c.machines[i].name, deaf)
	for j := range nodes {
		switch {
		case j == i:
		case deaf:
			n.c.net.Cut(j, i)
		default:
			n.c.net.Cut(i, j)
		}
	}
}

// someLinks applies a fault to each link with probability 1/oneIn. This includes the links to and from the clients.
func (n *nemesis) someLinks(oneIn int, what string, fault func(from, to int)) {
	names := [nodes + 1]string{nodes: "the clients"}
	for i, m := range n.c.machines {
		names[i] = m.name
	}

	var links []string
	for i := range names {
		for j := range names {
			if i != j && n.rng.IntN(oneIn) == 0 {
				links = append(links, names[i]+" to "+names[j])
				fault(i, j)
			}
		}
	}
	if len(links) > 0 {
		n.c.fault("%s %s", what, strings.Join(links, ", "))
	}
}

// crash cuts the power of machines or kills their processes. Each machine restarts within two seconds.
func (n *nemesis) crash(machines ...int) {
	for _, i := range machines {
		n.c.crashFor(n.c.machines[i], n.rng.IntN(3) > 0, time.Duration(n.rng.Int64N(int64(2*time.Second))))
	}
}

func (c *cluster) crashFor(m *machine, power bool, pause time.Duration) {
	if m.process() == nil {
		return
	}
	c.fault("crash %s for %v, power cut: %v", m.name, pause, power)
	m.crash(power)
	c.endAfter(pause, m.start)
}

// setClock sets a machine's clock to the correct time, to the future, to the past, or to 1970. With oneClock, it always
// picks the same machine, so that most clocks stay correct. With anyClock, it sometimes makes all clocks wrong for a
// few seconds, as a faulty time server would.
func (n *nemesis) setClock() {
	leader, machines := n.c.leader(n.rng), []int{n.rng.IntN(nodes)}
	ahead := pick(n.rng, 0, 5*time.Second, time.Hour, 400*24*time.Hour, -time.Hour, -time.Duration(time.Now().UnixNano()))
	switch n.c.plan.clocks {
	case noClock:
		return
	case skewedClocks:
		n.skewClocks()
		return
	case oneClock:
		machines[0] = int(n.c.seed % nodes)
	case anyClock:
		if n.rng.IntN(2) == 0 {
			machines = []int{0, 1, 2}
			repaired := time.Duration(n.rng.Int64N(int64(4 * time.Second)))
			n.c.endAfter(repaired, func() {
				for _, m := range n.c.machines {
					m.ahead.Store(0)
				}
			})
		}
	}

	if ahead.Abs() > voters.Tolerance {
		n.c.rec.WrongClock()
	}
	for _, i := range machines {
		m := n.c.machines[i]
		n.c.fault("set the clock of %s %v ahead", m.name, ahead)
		m.ahead.Store(int64(ahead))
		n.c.sawIf(i == leader && ahead.Abs() > time.Minute, "the clock of a leader became wrong")
	}
}

// skewClocks sets each clock up to five seconds ahead. The cluster's time then steps back and forth, now and at each
// change of the leader, but every answer about a time must stay true.
func (n *nemesis) skewClocks() {
	for _, m := range n.c.machines {
		ahead := upTo(n.rng, 5*time.Second)
		n.c.fault("set the clock of %s %v ahead", m.name, ahead)
		m.ahead.Store(int64(ahead))
	}
}

// restart restarts a node gracefully.
func (n *nemesis) restart() {
	m := n.c.machines[n.rng.IntN(nodes)]
	n.c.fault("restart %s", m.name)
	if m.process() != nil {
		m.stop()
		m.start()
	}
}

// exchange kills two nodes and restarts each at the other's address. Peers learn the new addresses at different times.
func (n *nemesis) exchange() {
	i := n.rng.IntN(nodes)
	k := (i + 1 + n.rng.IntN(nodes-1)) % nodes
	n.c.fault("%s and %s exchange their addresses", n.c.machines[i].name, n.c.machines[k].name)

	// Both must stay down during the exchange. Sending to m.starting takes the lock for booting a machine.
	pair := []*machine{n.c.machines[min(i, k)], n.c.machines[max(i, k)]}
	for _, m := range pair {
		m.starting <- struct{}{}
		m.crash(false)
	}
	n.c.net.Exchange(i, k)
	for _, m := range pair {
		<-m.starting
	}

	for _, m := range pair {
		pause := time.Duration(n.rng.Int64N(int64(3 * time.Second)))
		n.c.endAfter(pause, m.start)
	}
	n.c.saw("nodes exchanged their addresses")
}

// stallDisk makes a disk hang for a while during a sync.
func (n *nemesis) stallDisk() {
	n.stall(n.c.machines[n.rng.IntN(nodes)], "sync", time.Duration(n.rng.Int64N(int64(4*time.Second))))
}

// stall blocks one operation of a disk, such as "sync".
func (n *nemesis) stall(m *machine, op string, pause time.Duration) {
	n.c.fault("stall each %s on the disk of %s for %v", op, m.name, pause)
	if err := m.disk.Fault("on " + op + " * stall"); err != nil {
		panic(fmt.Sprintf("the stall was refused: %v", err))
	}
	n.c.endAfter(pause, m.disk.Release)
}

// partThenKill replays a sequence that lost data in another system. It isolates node A while clients write, and crashes
// node B. Then it reconnects A and isolates node C, so that A and B must form the majority.
func (n *nemesis) partThenKill() {
	i := n.rng.IntN(nodes)
	n.isolate(i)
	time.Sleep(time.Duration(n.rng.Int64N(int64(2 * time.Second))))
	n.crash((i + 1) % nodes)
	n.c.net.Heal()
	n.isolate((i + 2) % nodes)
}
