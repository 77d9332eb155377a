package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"chorale/client/admin"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/procs"
)

const (
	// In each section, every publisher sends 120 messages of 4 KiB. That is less than minRetention, so nothing expires
	// that readAll hasn't read.
	sectionMessages = 120
	payloadBytes    = 4 << 10

	minRetention   = 3 << 20
	usualRetention = 12 << 20
	maxRetention   = 1 << 30
	// subtree can have a limit of its own, which is higher than what one section adds.
	subtree          = "app/p1/**"
	subtreeRetention = 1 << 20

	// maxSections is how long a round waits for its step.
	maxSections = 12
)

// targets are the nodes that are killed. With all, any node can show the step.
var targets = []string{"the leader", "a follower", "all"}

// stepTest kills nodes at given steps.
type stepTest struct {
	*cluster
	watchers   map[*procs.Node]*watcher
	publishers []*traffic.Publisher
	readers    []*traffic.Reader // through all nodes
	finals     []*traffic.Reader // one for each node
	retention  uint64
}

// TestSteps kills nodes at each step of their work on files. After each kill, all nodes must get the same files again,
// undamaged, without leftovers. Run as many rounds as there are steps to reach each.
func TestSteps(t *testing.T) {
	t.Parallel()
	s := newStepTest(t)
	type kill struct {
		step   step
		target string
	}
	var kills []kill
	first := s.rng.Perm(len(steps))
	for turn := range targets {
		for _, i := range s.rng.Perm(len(steps)) {
			if *onlyStep == "" || steps[i].name == *onlyStep {
				kills = append(kills, kill{steps[i], targets[(first[i]+turn)%len(targets)]})
			}
		}
	}
	if len(kills) == 0 {
		t.Fatalf("there is no step %q", *onlyStep)
	}
	for round := 0; round < *rounds && !t.Failed(); round++ {
		k := kills[round%len(kills)]
		s.logf("round %d: kill %s when %s", round, k.target, k.step.name)
		s.round(k.step, k.target)
	}
	for _, p := range s.publishers {
		s.close(p)
	}
	s.readNew()
	s.check()
}

func newStepTest(t *testing.T) *stepTest {
	c := newCluster(t, chorale, "--segment-size", "64KiB", "--store-size", "64KiB", "--tip-size", "1MiB",
		"--snapshot-size", "1MiB", "--compact-rate", "4MiB", "--fetch-rate", "1MiB", "--compact-fan-out", "4")
	s := &stepTest{cluster: c, watchers: map[*procs.Node]*watcher{}}
	for i, n := range c.Nodes {
		s.watchers[n] = watch(t, n)
		s.finals = append(s.finals, c.rec.FinalReader(finalReaders+i))
	}
	for i, filters := range [][]string{{"**"}, {"app/shared/**", "app/p1/*"}} {
		s.readers = append(s.readers, &traffic.Reader{ID: i + 1, Filters: filters})
	}
	for i := range traffic.Publishers {
		// With few messages in flight, segments become small.
		p, err := c.rec.NewPublisher(i+1, 4, c.shuffled()...)
		c.must(err)
		p.Payload = payloadBytes
		s.publishers = append(s.publishers, p)
	}
	return s
}

// round runs sections until the nodes were killed at the step.
func (s *stepTest) round(st step, target string) {
	s.t.Helper()
	for i := range maxSections {
		skip := 0 // the first store of a run may behave differently from the third
		if i < maxSections/2 {
			skip = s.rng.IntN(3)
		}
		if s.section(st, target, skip) || s.t.Failed() {
			return
		}
	}
	s.t.Errorf("no node came to the step %q", st.name)
}

// section publishes some messages and waits until all nodes are idle. It returns whether the step was reached.
func (s *stepTest) section(st step, target string, skip int) (killed bool) {
	s.t.Helper()
	watched, nodes := s.choose(target)
	s.setRetention(st.setup)
	tr := &trigger{step: st.name, skip: skip, fired: make(chan struct{})}
	for _, n := range nodes {
		tr.pids = append(tr.pids, n.PID())
	}
	w := s.watchers[watched]
	w.trigger.Store(tr)
	reading, stopReading := context.WithCancel(s.t.Context())
	defer stopReading()
	var readers sync.WaitGroup
	for _, r := range s.readers {
		nodes := s.shuffled()
		readers.Go(func() {
			if _, err := s.rec.Session(reading, r, false, nodes...); err != nil {
				s.rec.Fail(err)
			}
		})
	}
	if st.setup == loseFiles {
		s.loseFiles(watched)
	}
	published := s.publish()
	select {
	case <-tr.fired:
		killed = true
		s.restart(nodes)
		<-published
	case <-published:
	}
	s.eventually("idle nodes", func(ctx context.Context) error {
		if !killed && w.trigger.Load() != tr { // it fires now
			<-tr.fired
			killed = true
			s.restart(nodes)
		}
		if err := s.checkIdle(ctx); err != nil {
			return err
		}
		if !killed && !w.trigger.CompareAndSwap(tr, nil) {
			return errors.New("the step was just reached")
		}
		return nil
	})
	s.verifyAll()
	stopReading()
	readers.Wait()
	s.readNew()
	return killed
}

// choose returns the node to watch and the nodes to kill.
func (s *stepTest) choose(target string) (watched *procs.Node, kill []*procs.Node) {
	leader, nodes := s.leader(), s.shuffled()
	switch target {
	case "all":
		return nodes[0], nodes
	case "a follower":
		i := slices.IndexFunc(nodes, func(n *procs.Node) bool { return n != leader })
		return nodes[i], nodes[i : i+1]
	}
	return leader, []*procs.Node{leader}
}

// setRetention sets the policies that a step needs.
func (s *stepTest) setRetention(st setup) {
	s.t.Helper()
	limit := max(s.retention, usualRetention)
	switch st {
	case keepAll:
		limit = maxRetention
	case lowerLimit: // a little more in each section
		limit = max(min(max(s.retention, minRetention), usualRetention)*3/4, minRetention)
	}
	rule := admin.RetentionPolicy{Filter: subtree}
	if st == limitSubtree {
		rule.MaxBytes = subtreeRetention
	}
	s.eventually("retention", func(ctx context.Context) error {
		c, err := procs.Dial(s.Nodes...)
		if err != nil {
			return err
		}
		defer c.Close()
		if _, err := admin.New(c).SetRetention(ctx, rule); err != nil {
			return err
		}
		if limit == s.retention {
			return nil
		}
		_, err = admin.New(c).SetRetention(ctx, admin.RetentionPolicy{Filter: "**", MaxBytes: limit})
		return err
	})
	s.retention = limit
}

// loseFiles deletes two files of a running node, and lets the node check its files.
func (s *stepTest) loseFiles(n *procs.Node) {
	s.t.Helper()
	ctx, cancel := s.context()
	defer cancel()
	list, err := verify(ctx, n, false)
	s.must(err)
	for _, f := range list[len(list)/2:][:min(2, len(list)-len(list)/2)] {
		s.logf("delete %s of %s", f.Name, n.Name)
		s.must(os.Remove(filepath.Join(n.Dir, segmentsDir, f.Name)))
	}
	_, _ = verify(ctx, n, false) // it may be killed meanwhile
}

// publish sends the messages of a section. The channel is closed after all answers.
func (s *stepTest) publish() <-chan struct{} {
	var all sync.WaitGroup
	for _, p := range s.publishers {
		all.Go(func() {
			for range sectionMessages {
				p.Publish(s.t.Context(), p.Draw())
			}
			p.Wait()
		})
	}
	done := make(chan struct{})
	go func() {
		all.Wait()
		close(done)
	}()
	return done
}

// restart starts nodes that the trigger killed.
func (s *stepTest) restart(nodes []*procs.Node) {
	s.t.Helper()
	for _, n := range nodes {
		s.logf("%s was killed", n.Name)
		if err := n.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) { // waits for the process
			s.t.Fatal(err)
		}
	}
	for _, n := range nodes {
		s.pause(500 * time.Millisecond)
		s.must(n.Start())
	}
}

// readNew reads what is new, before it may expire.
func (s *stepTest) readNew() {
	s.t.Helper()
	ctx, cancel := s.context()
	defer cancel()
	for i, n := range s.Nodes {
		s.must(n.AwaitReady(ctx, s.rec.Acknowledged()))
		s.read(s.finals[i], n)
	}
	for _, r := range s.readers {
		s.read(r, s.shuffled()...)
	}
}
