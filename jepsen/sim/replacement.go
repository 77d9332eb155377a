package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/membership/voters"
)

// This file replaces all nodes of a cluster in turn, while each copy of the history outlasts merges and faults.
//
// The storm is too short for that, so some runs have a replacementDrill on a new cluster. Its operator is as hasty as
// the cluster lets it be. If anything took a copying voter for a copy, the last complete disk would go too early.

const (
	// oldMessages is the size of the history before the first replacement.
	oldMessages = 100
	// replaceWithin limits one replacement, which may have to wait for the copy of the previous one.
	replaceWithin = 5 * time.Minute
)

type replacementDrill struct {
	c        *cluster
	operator *operator
	// acknowledged has the payloads of the stream. Only one goroutine publishes at a time.
	acknowledged [][]byte
}

// forReplacements returns the plan of a replacementDrill. It has many small files, and a log that is too short to
// rebuild them.
func (p plan) forReplacements() plan {
	p.stored = false
	p.segmentBytes = 2 << 10
	p.trailing, p.threshold = 8, 24
	p.compact = true
	p.compaction.RangeBytes, p.compaction.MaxStores = 8<<10, 2
	return p
}

// drillReplacements runs a replacementDrill on a new cluster.
func (c *cluster) drillReplacements() {
	d := &replacementDrill{c: c.cluster("replacements", nodes, c.plan.forReplacements())}
	d.operator = &operator{d.c, c.rng("hasty operator", 0)}
	for _, m := range d.c.machines {
		m.start()
		defer m.stop()
	}
	d.c.awaitFormation()

	d.publish(context.Background(), oldMessages, 10*time.Millisecond)
	d.c.fetchDelay.Store(int64(3 * time.Second))

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { d.publish(ctx, oldMessages, 400*time.Millisecond) })
	running.Go(func() { d.injectFaults(ctx) })
	d.replaceAll()
	cancel()

	d.c.fetchDelay.Store(0)
	running.Wait()
	d.c.booting.Wait()
	for _, m := range d.c.machines {
		if err := d.checkStream(m); err != nil {
			d.c.found("lost", "%s after all nodes were replaced: %v", m.name, err)
		}
	}
}

// publish publishes up to n messages that don't compress, until ctx ends.
func (d *replacementDrill) publish(ctx context.Context, n int, pause time.Duration) {
	cl := d.c.dialAll()
	defer cl.Close()
	p, err := cl.Publisher(client.PublisherOptions{})

	random := rand.NewChaCha8([32]byte{byte(len(d.acknowledged))})
	for i := 0; err == nil && i < n && wait.Sleep(ctx, pause); i++ {
		m := client.Message{Topic: fmt.Sprint("app/", i%5), Payload: make([]byte, 500)}
		_, _ = random.Read(m.Payload)

		patient, cancel := context.WithTimeout(context.Background(), replaceWithin)
		if _, err = p.Publish(patient, m).Wait(patient); err == nil {
			d.acknowledged = append(d.acknowledged, m.Payload)
		}
		cancel()
	}
	if err != nil {
		d.c.found("stuck", "publish during the replacements: %v", err)
	}
}

// injectFaults crashes, restarts or isolates one node at a time, until ctx ends.
func (d *replacementDrill) injectFaults(ctx context.Context) {
	n := &nemesis{d.c, d.c.rng("nemesis of the replacements", 0)}
	for wait.Sleep(ctx, 2*time.Second+upTo(n.rng, 6*time.Second)) {
		d.c.sawIf(d.c.anyNode(isCopyingVoter), "a fault hit while a voter was copying")
		n.harmOneNode(ctx)
	}
}

// replaceAll gives each machine an empty disk. It turns to the next one as soon as the last one votes.
func (d *replacementDrill) replaceAll() {
	rng := d.operator.rng
	byCommand, secondDiskFails := rng.IntN(3) > 0, rng.IntN(3) == 0

	for turn, i := range rng.Perm(nodes) {
		m := d.c.machines[i]
		d.c.setDeadline(time.Now().Add(replaceWithin))
		ctx, cancel := context.WithTimeout(context.Background(), replaceWithin)

		switch {
		case turn == 1 && secondDiskFails:
			// A cluster of two voters can't lose a disk, so this accident waits until all know of the third.
			d.awaitAll(ctx, func(p *process) bool { return len(voters.Of(p.replica.Raft().Servers())) == nodes })
			d.c.sawIf(d.c.anyNode(isCopyingVoter), "a second disk was lost during a copy")
			d.operator.wipe(m)
		case byCommand:
			d.operator.replace(ctx, m)
		default: // as a supervisor does
			d.awaitAll(ctx, func(p *process) bool { return p.replica.Status().Readiness.Ready() })
			d.operator.wipe(m)
		}

		if ctx.Err() != nil {
			d.c.found("stuck", "%s couldn't be replaced within %v", m.name, replaceWithin)
		}
		cancel()
	}
}

// awaitAll waits until all nodes run and meet a condition, or ctx ends.
func (d *replacementDrill) awaitAll(ctx context.Context, meets func(*process) bool) {
	wait.Until(ctx, operatorPause, func() bool {
		return !d.c.anyNode(func(p *process) bool { return p == nil || !meets(p) })
	})
}

func isCopyingVoter(p *process) bool {
	return p != nil && !p.replica.HasHistory() && slices.Contains(voters.Of(p.replica.Raft().Servers()), p.replica.ID())
}

// checkStream returns an error unless a node delivers exactly the acknowledged messages.
func (d *replacementDrill) checkStream(m *machine) error {
	cl := d.c.dial(nil, d.c.net.Find(nodes, m.index)+apiPort)
	defer cl.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*settleWithin)
	defer cancel()

	complete := func() bool {
		p := m.process()
		return p != nil && p.replica.Status().Readiness.Ready()
	}
	if !wait.Until(ctx, operatorPause, complete) {
		return errors.New("it doesn't become ready: " + m.newest.Load().replica.Status().Readiness.Text)
	}

	s, err := cl.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"app/**"}, Until: client.AtTip()})
	if err != nil {
		return err
	}
	defer s.Close()

	for i := 0; ; i++ {
		got, err := s.Next(ctx)
		switch {
		case errors.Is(err, io.EOF) && i == len(d.acknowledged):
			return nil
		case err != nil:
			return fmt.Errorf("after %d of %d messages: %w", i, len(d.acknowledged), err)
		case i == len(d.acknowledged) || !bytes.Equal(got.Payload, d.acknowledged[i]):
			return fmt.Errorf("message %d isn't the one that was acknowledged", i+1)
		}
	}
}
