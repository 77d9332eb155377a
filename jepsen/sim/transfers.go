package sim

import (
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file bounds how long publishing pauses if the leader fails while it sends a snapshot or a data file to a voter.
// The next leader needs that voter for its election and for each commit.
//
// The storm can't show that: its transfers take a millisecond, and its faults only seconds. Some runs therefore have a
// transferDrill on a new cluster.

const (
	maxTransferPause = 10 * time.Second
	// The history has three segments and most of a fourth. So the snapshot, which contains the memtable, takes several
	// writes of 256 KiB.
	transferSegmentBytes, transferMessageBytes, transferMessages = 640 << 10, 16 << 10, 158
	// lastTransferStep is the latest step that each kind of transfer reaches.
	lastTransferStep = 3
)

// transferKind is what a leader sends to a voter that returns.
type transferKind string

const (
	snapshotTransfer transferKind = "a snapshot"
	fileTransfer     transferKind = "a data file"
)

// senderFault is how the leader fails.
type senderFault string

const (
	senderKilled   senderFault = "is killed"
	senderPowerCut senderFault = "loses power"
	senderFreezes  senderFault = "freezes"
	senderCutOff   senderFault = "is cut off"
)

var (
	transferKinds = []transferKind{snapshotTransfer, fileTransfer}
	senderFaults  = []senderFault{senderKilled, senderPowerCut, senderFreezes, senderCutOff}
)

// transferDrill lets a voter return after a long outage, and makes the leader fail at one step of a transfer.
type transferDrill struct {
	kind  transferKind
	fault senderFault
	// step counts from 0. Those of a snapshot are the sender's reads of it. Those of files are the receiver's requests,
	// and the arrivals of their parts.
	step int64

	c      *cluster
	leader *machine
	steps  atomic.Int64
	failed chan struct{} // closed when the leader has failed
	thawed chan struct{} // closed at the end of the fault
}

// forTransfers returns the plan of a transferDrill. The log is too short for a voter that was away.
func (p plan) forTransfers() plan {
	p.stored, p.compact = false, false
	p.tipBytes, p.segmentBytes = 256<<10, transferSegmentBytes
	p.trailing, p.threshold = 2, 8
	return p
}

// drillTransfers runs a random transferDrill.
func (c *cluster) drillTransfers() {
	rng := c.rng("transfer drill", 0)
	d := &transferDrill{
		kind: pick(rng, transferKinds...), fault: pick(rng, senderFaults...), step: rng.Int64N(lastTransferStep + 1),
	}
	d.run(c)
}

// run runs the drill on a new cluster. It reports whether the transfer has reached the step.
func (d *transferDrill) run(main *cluster) (reached bool) {
	d.c = main.cluster("transfers", nodes, main.plan.forTransfers())
	d.failed, d.thawed = make(chan struct{}), make(chan struct{})
	for _, m := range d.c.machines {
		m.start()
		defer m.stop()
	}
	d.c.awaitFormation()
	(&loadDrill{c: d.c}).awaitLoads()

	i := d.c.leader(d.c.rng("leader of the transfer", 0))
	d.leader = d.c.machines[i]
	other, away := d.c.machines[(i+1)%nodes], d.c.machines[(i+2)%nodes]

	away.stop()
	random := rand.NewChaCha8([32]byte{})
	for range transferMessages {
		payload := make([]byte, transferMessageBytes)
		_, _ = random.Read(payload)
		other.store(payload)
	}
	time.Sleep(3 * time.Second) // for the last snapshot

	d.c.transferDrill.Store(d)
	away.start()
	select {
	case <-d.failed:
		reached = true
		d.c.saw("a leader failed while it sent " + string(d.kind))
		d.checkPause(other)
	case <-time.After(settleWithin):
	}

	d.c.transferDrill.Store(nil)
	close(d.thawed)
	d.c.net.Heal()
	return reached
}

// store publishes a message through a machine, and reports whether it was stored.
func (m *machine) store(payload []byte) bool {
	p := m.process()
	if p == nil {
		return false
	}

	var b message.Builder
	b.Add(0, message.Entry{Topic: drillTopic, Draft: message.Draft{Payload: payload}})
	stored := make(chan bool, 1)
	p.replica.Submit(context.Background(), replica.Root, b.Encode(nil, message.ProducerID{}),
		func(outcomes []raftfsm.Outcome, err error) {
			stored <- err == nil && outcomes[0].Kind == raftfsm.Stored
		})
	return <-stored
}

// checkPause publishes through a machine until a pause that is too long must have shown.
func (d *transferDrill) checkPause(through *machine) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*maxTransferPause)
	defer cancel()

	publisher := new(timedClient)
	publisher.succeed() // the pause begins with the fault
	var calls sync.WaitGroup
	for wait.Sleep(ctx, callPause) {
		calls.Go(func() {
			if through.store(nil) {
				publisher.succeed()
			}
		})
	}

	pause := publisher.longestPause()
	d.c.note("publishing has paused for %v", pause)
	if pause > maxTransferPause {
		d.c.found("long-pause", "the leader %s at step %d of %s, and publishing pauses for %v, but at most %v are allowed",
			d.fault, d.step, d.kind, pause, maxTransferPause)
	}
	calls.Wait()
}

// withholdsFiles reports whether a node must act as if it had no files, so that the leader sends them all.
func (c *cluster) withholdsFiles(node string) bool {
	d := c.transferDrill.Load()
	return d != nil && node != d.leader.name && !wait.Closed(d.failed)
}

// transferStep is called before each step of a transfer. If the drill waits for that step, the sender fails.
func (c *cluster) transferStep(kind transferKind, sender string) {
	d := c.transferDrill.Load()
	if d == nil || kind != d.kind || sender != d.leader.name || d.steps.Add(1)-1 != d.step {
		return
	}

	time.Sleep(time.Until(c.net.Arrival()) + time.Microsecond) // the receiver gets the earlier steps
	c.fault("%s %s while it sends %s", sender, d.fault, kind)
	switch d.fault {
	case senderKilled, senderPowerCut:
		d.leader.crash(d.fault == senderPowerCut)
	default:
		(&nemesis{c: c}).isolate(d.leader.index)
	}
	close(d.failed)

	// The simulation can't stop all goroutines of a node. Those that go on can't reach the others.
	if d.fault == senderFreezes && kind == snapshotTransfer {
		<-d.thawed
	}
}

// stepReader calls a function before each read.
type stepReader struct {
	io.Reader
	step func()
}

// Read implements io.Reader.
func (r stepReader) Read(b []byte) (int, error) {
	r.step()
	return r.Reader.Read(b)
}

// stepWriter calls a function before each write.
type stepWriter struct {
	io.Writer
	step func()
}

// Write implements io.Writer.
func (w stepWriter) Write(b []byte) (int, error) {
	w.step()
	return w.Writer.Write(b)
}
