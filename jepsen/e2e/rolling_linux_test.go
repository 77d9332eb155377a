package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/procs"

	"github.com/prometheus/procfs"
)

const (
	// learnTime is how long clients need to learn the new address of a node.
	learnTime = 20 * time.Second
	// probeEvery is how often a starting node is asked whether it serves.
	probeEvery = 20 * time.Millisecond
	// probeID is the ID of the first client that checks a restarted node.
	probeID = 200
)

// progress matches the numbers in the reason why a node isn't ready. They change all the time.
var progress = regexp.MustCompile(`: [0-9.]+ %.*`)

// TestRolling restarts one node after the other under load. Each comes back at a new address. If there are network
// namespaces, the old address drops packets. Each node must serve again, and no client may get an error.
//
// The test logs how long each start takes. That depends on the machine, so only -serve sets a limit. Tests in virtual
// time check that a node doesn't wait for a backoff, such as TestBackAfterOutage in package replica.
func TestRolling(t *testing.T) {
	if *down == 0 {
		t.Skip("use make suite NAME=rolling")
	}
	r := newRolling(t)
	r.dialer.FindsNodes = true
	r.rec.SetDialer(r.dialer)
	tr := r.startTraffic(float64(*rate), recoverers, r.Nodes...)
	tr.phase("three nodes", func() { time.Sleep(2 * time.Second) })
	var slowest *restart
	for i, n := range slices.Clone(r.Nodes) {
		tr.phase("restart "+n.Name, func() {
			role := "follower"
			if n == r.leader() {
				role = "leader"
			}
			r.stop(n)
			time.Sleep(*down)
			moved := r.relocate(n)
			s := r.startAndProbe(moved, probeID+i)
			tr.Learn(moved)
			t.Logf("%s (was %s) serves %.2f s after its start, and has used %.2f s of CPU time",
				n.Name, role, s.took.Seconds(), r.cpuSeconds(moved))
			if *serve > 0 && s.took > *serve {
				t.Errorf("%s needed more than %v", n.Name, *serve)
			}
			if slowest == nil || s.took > slowest.took {
				slowest = s
			}
			if i == 0 {
				time.Sleep(learnTime - *down) // the last node with a known address stops after one more downtime
			}
		})
	}
	t.Logf("the slowest start, of %s:\n%s", slowest.node.Name, r.timeline(slowest))
	tr.end()
}

// rolling is a cluster whose nodes move. Without network namespaces, it runs on loopback, and the
// nodes move to other ports.
type rolling struct {
	*cluster
	onHosts *hostCluster // nil on loopback
}

func newRolling(t *testing.T) rolling {
	if err := netns.Missing(); err != nil {
		t.Logf("old addresses will refuse connections instead of dropping packets: %v", err)
		return rolling{cluster: newCluster(t, chorale)}
	}
	c := newHostCluster(t)
	return rolling{c.cluster, c}
}

// stop stops a node, and gives up its address.
func (r rolling) stop(n *procs.Node) {
	r.t.Helper()
	if !*kill {
		n.Stop()
	}
	if r.onHosts != nil {
		r.onHosts.hosts[n.Name].Move() // before the kill, so that no connection is closed
	}
	if *kill {
		r.must(n.Kill())
	}
}

// relocate replaces a stopped node by a copy that has its new addresses. Its --join still has the
// addresses of the first start.
func (r rolling) relocate(n *procs.Node) *procs.Node {
	r.t.Helper()
	moved := *n
	if r.onHosts != nil {
		h := r.onHosts.hosts[n.Name]
		moved.Host = procs.HostAt(h.Addr().String(), h.Start)
	} else {
		elsewhere, err := r.NewNode(n.Name)
		r.must(err)
		moved.Host = elsewhere.Host
	}
	r.Nodes[slices.Index(r.Nodes, n)] = &moved
	r.all = append(r.all, &moved)
	return &moved
}

// restart is what happened between the start of a node and the moment when it served.
type restart struct {
	node   *procs.Node
	begin  time.Time
	took   time.Duration
	events []event
}

type event struct {
	at   time.Time
	text string
}

// startAndProbe starts a node, and waits until it is ready, has taken a publish, and has delivered that message.
func (r rolling) startAndProbe(n *procs.Node, clientID int) *restart {
	r.t.Helper()
	ctx, cancel := r.context()
	defer cancel()
	s := &restart{node: n, begin: time.Now()}
	note := func(text string) {
		if len(s.events) == 0 || s.events[len(s.events)-1].text != "probe: "+text {
			s.events = append(s.events, event{time.Now(), "probe: " + text})
		}
	}
	r.must(n.Start())
	if !wait.Until(ctx, probeEvery, func() bool {
		why := notReady(ctx, n)
		note(progress.ReplaceAllString(why, ""))
		return why == "ready"
	}) {
		r.t.Fatalf("%s isn't ready:\n%s", n.Name, r.timeline(s))
	}
	p, err := r.rec.NewPublisher(clientID, 0, n)
	r.must(err)
	m := p.Draw()
	answer := p.Publish(ctx, m)
	r.close(p)
	seq := (<-answer).Seq
	note("a publish is acknowledged")
	r.must(delivers(ctx, n, m.Topic, seq))
	note("a read to the end of the stream has that message")
	s.took = time.Since(s.begin)
	return s
}

// cpuSeconds returns the CPU time of a node's process. It shows whether a slow start was work or waiting.
func (r rolling) cpuSeconds(n *procs.Node) float64 {
	r.t.Helper()
	process, err := procfs.NewProc(n.PID())
	r.must(err)
	stat, err := process.Stat()
	r.must(err)
	return stat.CPUTime()
}

// notReady returns why a node isn't ready, or "ready". It uses a new client, which has no backoff.
func notReady(ctx context.Context, n *procs.Node) string {
	c, err := procs.Dial(n)
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	switch s, err := admin.New(c).Status(ctx, n.API); {
	case err != nil:
		return "no answer"
	case s.NotReady != "":
		return s.NotReady
	}
	return "ready"
}

// delivers reads a topic from a node, up to the end of the cluster's stream. It returns an error
// unless that includes seq.
func delivers(ctx context.Context, n *procs.Node, topic string, seq uint64) error {
	c, err := procs.Dial(n)
	if err != nil {
		return err
	}
	defer c.Close()
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{topic}, From: client.AfterSeq(seq - 1), Until: client.AtTip(),
	})
	if err != nil {
		return err
	}
	defer sub.Close()
	d, err := sub.Next(ctx)
	if errors.Is(err, io.EOF) || err == nil && d.Seq != seq {
		return fmt.Errorf("%s doesn't deliver seq %d, which it has acknowledged", n.Name, seq)
	}
	return err
}

// timeline merges the probes of a start with what all nodes logged meanwhile.
func (r rolling) timeline(s *restart) string {
	events := slices.Clone(s.events)
	for _, n := range r.Nodes {
		log, err := n.Log()
		r.must(err)
		for line := range strings.Lines(string(log)) {
			stamp, text, _ := strings.Cut(strings.TrimSpace(line), " ")
			at, err := time.Parse("2006-01-02T15:04:05.000Z0700", stamp)
			if err == nil && at.After(s.begin) && (s.took == 0 || at.Before(s.begin.Add(s.took))) {
				events = append(events, event{at, text})
			}
		}
	}
	slices.SortStableFunc(events, func(a, b event) int { return a.at.Compare(b.at) })
	var out strings.Builder
	for _, e := range events {
		fmt.Fprintf(&out, "%6.3f s  %.170s\n", e.at.Sub(s.begin).Seconds(), e.text)
	}
	return out.String()
}
