package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"chorale/client"
	clientmirror "chorale/client/mirror"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
)

// mirror runs one instance of a mirror after the other. It copies the main cluster into a second one.
//
// The embedded history.Mirror records its progress and its gaps. After the run, a checker compares both streams with
// that record. An instance accepts gaps only if the previous one has stopped at one, so that both modes are tested.
type mirror struct {
	history.Mirror
	c, target *cluster
	rng       *rand.Rand
	created   bool
	stopped   bool // an instance has stopped at a gap, so an operator lets the next one pass gaps
	running   sync.WaitGroup
	stop      context.CancelFunc
}

// startMirror starts the target and the mirror. Both crash now and then, until ctx ends.
func (c *cluster) startMirror(ctx context.Context) *mirror {
	m := &mirror{Mirror: c.plan.mirror, c: c, target: c.cluster("target", 1, c.plan.forTarget()), rng: c.rng("mirror", 0)}
	m.target.machines[0].start()

	calm, stop := context.WithCancel(context.Background())
	m.stop = stop
	m.running.Go(func() {
		for works := true; works && ctx.Err() == nil; wait.Sleep(ctx, upTo(m.rng, 3*time.Second)) {
			length := upTo(m.rng, 4*time.Second)
			if m.rng.IntN(6) == 0 {
				m.target.endAfter(length/2, func() { m.target.crashFor(m.target.machines[0], true, length/8) })
			}
			life, kill := context.WithTimeout(ctx, length)
			works = m.run(life, m.rng.IntN(3) == 0)
			kill()
		}

		// After the faults, instances run undisturbed until finish is called.
		for calm.Err() == nil && m.run(calm, false) {
		}
	})
	return m
}

// open opens an instance. It first creates the mirror, until one attempt at that is known to have succeeded.
func (m *mirror) open(
	ctx context.Context, source, target *client.Client, o clientmirror.Options,
) (*clientmirror.Mirror, error) {
	if !m.created {
		config := clientmirror.Config{Filters: m.Filters, Prefix: strings.TrimSuffix(m.Prefix, "/"), From: client.AfterSeq(0)}
		err := clientmirror.Create(ctx, source, target, history.MirrorName, config)
		if err != nil && !errors.Is(err, clientmirror.ErrExists) {
			return nil, err
		}
		m.created = true
	}
	return clientmirror.Open(ctx, source, target, history.MirrorName, o)
}

// run runs an instance, and kills it when ctx ends. It returns false after a finding.
func (m *mirror) run(ctx context.Context, untilTip bool) bool {
	source, target := m.c.dial(m.rng), m.target.dial(m.rng)
	defer source.Close()
	defer target.Close()

	o := clientmirror.Options{UntilTip: untilTip, OnWarning: func(clientmirror.Warning) {}}
	if m.stopped {
		o.OnExpired = func(e client.Gap) { m.Gaps = append(m.Gaps, record.Expired(e)) }
		o.OnReplaced = func(client.Gap) {}
	}

	instance, err := m.open(ctx, source, target, o)
	if err == nil {
		err = instance.Run(ctx)
		m.Done = max(m.Done, instance.Status().Position.Seq())
	}

	switch gap := record.Gap(err); {
	case gap != nil && !m.stopped:
		m.c.saw("a mirror stopped at a gap")
		m.Gaps = append(m.Gaps, *gap)
		m.stopped = true
	case err != nil && ctx.Err() == nil:
		m.c.found("bad-mirror", "%v", err)
		return false
	default:
		m.stopped = false
	}
	return true
}

// finish lets the mirror copy the rest.
func (m *mirror) finish() {
	m.stop()
	m.running.Wait()

	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	for m.run(ctx, true) && m.stopped {
	}
	if ctx.Err() != nil {
		m.c.found("stuck", "the mirror is at seq %d, %v after all faults ended", m.Done, settleWithin)
	}
	m.target.booting.Wait()
}

// refuses checks that the mirror doesn't take a restored cluster for its source.
func (m *mirror) refuses(ctx context.Context, restored *cluster) {
	source, target := restored.dial(m.rng), m.target.dial(m.rng)
	defer source.Close()
	defer target.Close()
	if _, err := m.open(ctx, source, target, clientmirror.Options{}); !errors.Is(err, client.ErrOtherCluster) {
		restored.found("bad-mirror", "got %v, want the refusal of another cluster", err)
	}
}
