package mirror

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

var (
	duration = flag.Duration("for", 0, "how long TestFaults injects faults (default: each fault once)")
	rate     = flag.Int("rate", 1000, "messages per second in TestFaults")
	pause    = flag.Duration("pause", 400*time.Millisecond, "the longest pause between two steps of TestFaults")
	seed     = flag.Uint64("seed", 1, "seed of the random choices")
)

// patience limits each wait. It is long enough for a machine that runs many other tests.
const patience = 5 * time.Minute

// TestFaults kills the nodes of both clusters and the mirror, while atomic groups are published. Afterwards, the target
// must have exactly the matching messages, in order, and no group may be divided.
func TestFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	r := &run{t: t, random: rand.New(rand.NewPCG(*seed, 1)), counts: map[string]int{}}
	r.source, r.target, r.chorale = startSites(t, "--election-timeout", "500ms", "--tip-size", "16MiB",
		"--segment-size", "4MiB", "--snapshot-size", "16MiB")
	publishing, stop := context.WithCancel(t.Context())
	defer stop()
	published := make(chan error, 1)
	go func() { published <- publish(publishing, r.source.client) }()

	r.start()
	r.awaitProgress()
	end := time.Now().Add(*duration)
	for once := true; once || time.Now().Before(end); once = false {
		faults := r.faults()
		names := slices.Sorted(maps.Keys(faults))
		r.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		for _, name := range names {
			r.counts[name]++
			faults[name]()
			r.sleep()
			r.supervise()
		}
		r.awaitProgress()
		t.Logf("%v before the end: %v", time.Until(end).Round(time.Second), r.counts)
	}
	stop()
	must(t, <-published)
	r.finish()
	compare(t, r.source.client, r.target.client)
}

// run is the state of TestFaults.
type run struct {
	t              *testing.T
	random         *rand.Rand
	source, target site
	chorale        string
	mirrors        []*process // those that haven't been seen to exit, the newest last
	counts         map[string]int
}

func (r *run) faults() map[string]func() {
	faults := map[string]func(){
		"kill the mirror": func() {
			for _, p := range r.mirrors {
				p.kill()
			}
			r.mirrors = nil
			r.start()
		},
		"start a second mirror": r.start,
		"pause the mirror while another takes over": func() {
			old := r.mirrors[len(r.mirrors)-1]
			old.Process.Signal(syscall.SIGSTOP)
			r.start()
			r.sleep()
			old.Process.Signal(syscall.SIGCONT)
		},
	}
	for name, s := range map[string]site{"source": r.source, "target": r.target} {
		faults["kill the leader of the "+name] = func() { r.restart(r.leader(s)) }
		if *duration > 0 {
			faults["kill a node of the "+name] = func() { r.restart(s.Nodes[r.random.IntN(len(s.Nodes))]) }
			faults["kill all nodes of the "+name] = func() { r.restart(s.Nodes...) }
		}
	}
	return faults
}

func (r *run) sleep() { time.Sleep(time.Duration(r.random.Int64N(int64(*pause)))) }

func (r *run) leader(s site) *procs.Node {
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	n, err := s.Leader(ctx)
	must(r.t, err)
	return n
}

// restart kills nodes and starts them again. It doesn't wait until they are ready, so faults overlap.
func (r *run) restart(nodes ...*procs.Node) {
	for _, n := range nodes {
		r.kill(n)
	}
	r.sleep()
	for _, n := range nodes {
		must(r.t, n.Start())
	}
}

// kill kills a node. The node may only have exited by itself if the machine is so busy that its disk seemed to hang.
func (r *run) kill(n *procs.Node) {
	if n.Kill() == nil {
		return
	}
	log, err := n.Log()
	must(r.t, err)
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	if !strings.Contains(lines[len(lines)-1], "disk hangs") {
		r.t.Fatalf("node %s has exited", n.Dir)
	}
	r.counts["(nodes that stopped for a slow disk)"]++
}

// start starts a mirror, which runs near one of the two clusters.
func (r *run) start() { r.mirrors = append(r.mirrors, r.startWith()) }

func (r *run) startWith(flags ...string) *process {
	source, target := r.source.near, r.target.far
	if r.random.IntN(2) == 0 {
		source, target = r.source.far, r.target.near
	}
	args := []string{"copy/mirror", "shop/**", "--prefix", "copy", "--source", source, "--target", target}
	return startMirror(r.t, r.chorale, append(args, flags...)...)
}

// supervise restarts nodes that have exited, and starts a mirror if none runs. A mirror may only exit because it was
// fenced, or because it has found no node when it started.
func (r *run) supervise() {
	for _, n := range slices.Concat(r.source.Nodes, r.target.Nodes) {
		if wait.Closed(n.Exited()) {
			r.restart(n)
		}
	}
	r.mirrors = slices.DeleteFunc(r.mirrors, func(p *process) bool {
		if !wait.Closed(p.exited) {
			return false
		}
		switch code, text := p.ProcessState.ExitCode(), p.output(); {
		case code == 3 && strings.Contains(text, "has taken over"):
			r.counts["(mirrors that were fenced)"]++
		case code == 1 && strings.Contains(text, "no node was reached") && !strings.Contains(text, "started:"):
			r.counts["(mirrors that found no node)"]++
		default:
			r.t.Fatalf("a mirror has exited with %d:\n%s", code, text)
		}
		return true
	})
	if len(r.mirrors) == 0 {
		r.start()
	}
}

// awaitProgress waits until a running mirror has stored more messages.
func (r *run) awaitProgress() {
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	var first *uint64
	if !wait.Until(ctx, 50*time.Millisecond, func() bool {
		r.supervise()
		for m, err := range r.target.client.Mirrors(ctx) {
			if err == nil && first == nil {
				first = &m.Messages
			}
			return err == nil && m.Messages > *first
		}
		return false
	}) {
		r.t.Fatalf("no progress for %v:\n%s", patience, r.mirrors[len(r.mirrors)-1].output())
	}
}

// finish copies the rest.
func (r *run) finish() {
	for _, p := range r.mirrors {
		p.kill()
	}
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	for {
		p := r.startWith("--until-tip")
		if !wait.For(ctx, p.exited) && ctx.Err() != nil {
			r.t.Fatalf("the last mirror doesn't finish:\n%s", p.output())
		}
		if p.ProcessState.Success() {
			return
		}
		if !strings.Contains(p.output(), "has taken over") { // the request of a killed mirror can arrive late
			r.t.Fatalf("the last mirror has failed:\n%s", p.output())
		}
	}
}

// publish publishes atomic groups until ctx ends. Each message has the number of its group as a header. Some groups are
// larger than a response of a subscription, and some messages don't match the mirror's filter.
func publish(ctx context.Context, c *client.Client) error {
	p, err := c.Publisher(client.PublisherOptions{GiveUpAfter: patience})
	if err != nil {
		return err
	}
	random := rand.New(rand.NewPCG(*seed, 2))
	for group := 0; ctx.Err() == nil; group++ {
		unit, payloadBytes := make([]client.Message, 1+random.IntN(10)), 200
		if group%200 == 20 {
			unit, payloadBytes = make([]client.Message, 100), 12_000
		}
		for i := range unit {
			root := []string{"shop", "shop", "shop", "other"}[random.IntN(4)]
			unit[i] = client.Message{
				Topic:   fmt.Sprintf("%s/%d", root, random.IntN(1000)),
				Headers: []client.Header{{Key: "group", Value: []byte(strconv.Itoa(group))}},
				Payload: append(fmt.Appendf(nil, "%d ", random.Uint64()), make([]byte, random.IntN(payloadBytes))...),
			}
		}
		p.PublishAtomic(ctx, unit...)
		wait.Sleep(ctx, time.Duration(len(unit))*time.Second/time.Duration(*rate))
	}
	return p.Close(context.WithoutCancel(ctx))
}

// compare reads both clusters side by side. The messages of one commit have the same time in the target, so a group
// with two times was divided.
func compare(t *testing.T, source, target *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	originals, err := source.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"shop/**"}, UntilTip: true})
	must(t, err)
	copies, err := target.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"copy/**", "other/**"}, UntilTip: true})
	must(t, err)
	var before client.Delivery
	for count := 0; ; count++ {
		want, wantErr := originals.Next(ctx)
		got, err := copies.Next(ctx)
		if wantErr == io.EOF && err == io.EOF && count > 0 {
			t.Logf("the copy is exact: %d messages", count)
			return
		}
		if wantErr != nil || err != nil {
			t.Fatalf("after %d messages, the source says %v, and the target %v", count, wantErr, err)
		}
		origin, _ := got.Origin()
		if got.Topic != "copy/"+want.Topic || !bytes.Equal(got.Payload, want.Payload) || len(got.Headers) != 2 ||
			!bytes.Equal(got.Headers[0].Value, want.Headers[0].Value) ||
			origin.Seq != want.Seq || !origin.Time.Equal(want.Time) {
			t.Fatalf("seq %d of the target is %s %q, want the copy of seq %d in %s",
				got.Seq, got.Topic, got.Headers, want.Seq, want.Topic)
		}
		sameGroup := count > 0 && bytes.Equal(got.Headers[0].Value, before.Headers[0].Value)
		if sameGroup && (!got.Time.Equal(before.Time) || got.Seq != before.Seq+1) {
			t.Fatalf("group %s was divided before seq %d of the target", got.Headers[0].Value, got.Seq)
		}
		before = got
	}
}
