package interop

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

const groupKeys = 40

// crew is a group whose members copy in/* to the topic out, while inputs keep coming.
type crew struct {
	t      *testing.T
	ctx    context.Context
	client *client.Client
	env    []string
	nodes  []string // their HTTP addresses
	out    *client.Subscription

	outputs int
	next    map[string]int    // the number that each key must have next
	leases  map[string]uint64 // the highest of each slot
}

func (c *crew) startPython(name, mode string) *exec.Cmd {
	cmd := exec.CommandContext(c.ctx, "python3", append([]string{"-B", "testdata/member.py", name, mode}, c.nodes...)...)
	inherited := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	cmd.Env, cmd.Stderr = slices.Concat(inherited, c.env, []string{"PYTHONPATH=../python"}), os.Stderr
	must.OK(c.t, cmd.Start())
	c.t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	return cmd
}

func (c *crew) runGo(ctx context.Context) error {
	o := client.ConsumeOptions{Group: client.GroupOptions{Name: "group", Member: "go"}}
	return c.client.Consume(ctx, o, func(_ context.Context, in client.Input) ([]client.Message, error) {
		return []client.Message{{Topic: "out", Payload: in.Payload, Headers: []client.Header{
			{Key: "by", Value: []byte("go")},
			{Key: "slot", Value: fmt.Append(nil, in.Slot)},
			{Key: "lease", Value: fmt.Append(nil, in.Lease)},
		}}}, nil
	})
}

// feed publishes inputs until stop ends, and returns their number.
func (c *crew) feed(stop context.Context) (count int, err error) {
	p, err := c.client.Publisher(client.PublisherOptions{})
	for tick := time.Tick(10 * time.Millisecond); err == nil && wait.For(stop, tick); count++ {
		key := fmt.Sprint("in/", count%groupKeys)
		_, err = p.Publish(c.ctx, client.Message{Topic: key, Payload: fmt.Append(nil, key, " ", count/groupKeys)}).Wait(c.ctx)
	}
	return count, err
}

// read checks the next output, and returns its seq and the name of the member that has made it.
func (c *crew) read() (seq uint64, by string) {
	c.t.Helper()
	m, err := c.out.Next(c.ctx)
	must.OK(c.t, err)
	key, number, _ := strings.Cut(string(m.Payload), " ")
	by, slot := string(m.Headers[0].Value), string(m.Headers[1].Value)
	lease, _ := strconv.ParseUint(string(m.Headers[2].Value), 10, 64)
	if number != strconv.Itoa(c.next[key]) || lease < c.leases[slot] {
		c.t.Fatalf("%s has stored %q with lease %d: want number %d, and at least lease %d",
			by, m.Payload, lease, c.next[key], c.leases[slot])
	}
	c.next[key]++
	c.leases[slot] = lease
	c.outputs++
	return m.Seq, by
}

// expect waits until the group has exactly these members, and each of them has then stored an output.
func (c *crew) expect(names ...string) {
	c.t.Helper()
	var members []string
	if !wait.Until(c.ctx, 50*time.Millisecond, func() bool {
		g, _ := c.client.Group(c.ctx, "group", client.DescribeOptions{})
		members = nil
		for _, m := range g.Members {
			members = append(members, m.Name)
		}
		return slices.Equal(slices.Sorted(slices.Values(members)), slices.Sorted(slices.Values(names)))
	}) {
		c.t.Fatalf("the members are %v, want %v", members, names)
	}
	last, _ := c.client.Get(c.ctx, "out", client.GetOptions{}) // there may be none yet
	for silent := maps.Collect(slices.All(names)); len(silent) > 0; {
		if seq, by := c.read(); seq > last.Seq {
			delete(silent, slices.Index(names, by))
		}
	}
}

// TestMixedGroup has Go and Python members in one group. While members are killed and paused, and the leader is killed,
// each input must have one output, in the order of its key, and from the newest lease.
func TestMixedGroup(t *testing.T) {
	needPython(t)
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cluster, env := startCluster(ctx, t)
	c := &crew{t: t, ctx: ctx, env: env, next: map[string]int{}, leases: map[string]uint64{}}
	for _, n := range cluster.Nodes {
		c.nodes = append(c.nodes, n.HTTP)
	}
	var err error
	c.client, err = procs.Dial(cluster.Nodes...)
	must.OK(t, err)
	t.Cleanup(func() { c.client.Close() })
	_, err = c.client.CreateGroup(ctx, client.GroupOptions{Name: "group", Filters: []string{"in/*"}, Slots: 8})
	must.OK(t, err)
	c.out, err = c.client.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"out"}})
	must.OK(t, err)
	feeding, stopFeeding := context.WithCancel(ctx)
	defer stopFeeding()
	inputs := make(chan int, 1)
	running.Go(func() {
		count, err := c.feed(feeding)
		if inputs <- count; err != nil {
			t.Error(err)
		}
	})
	running.Go(func() {
		if err := c.runGo(ctx); err != nil && ctx.Err() == nil {
			t.Error(err)
		}
	})

	a, b := c.startPython("a", "blocking"), c.startPython("b", "asyncio")
	c.expect("go", "a", "b")
	must.OK(t, a.Process.Kill())
	must.OK(t, b.Process.Kill())
	c.expect("go")

	// These two connect to the leader first.
	leader, err := cluster.Leader(ctx)
	must.OK(t, err)
	c.nodes = append([]string{leader.HTTP}, slices.DeleteFunc(c.nodes, func(n string) bool { return n == leader.HTTP })...)
	members := []*exec.Cmd{c.startPython("c", "blocking"), c.startPython("d", "asyncio")}
	c.expect("go", "c", "d")
	must.OK(t, leader.Kill())
	c.expect("go", "c", "d")

	for _, m := range members {
		must.OK(t, m.Process.Signal(syscall.SIGSTOP))
	}
	c.expect("go")
	for _, m := range members {
		must.OK(t, m.Process.Signal(syscall.SIGCONT))
	}
	c.expect("go", "c", "d")
	for _, m := range members {
		must.OK(t, m.Process.Signal(syscall.SIGTERM))
		must.OK(t, m.Wait())
	}
	c.expect("go")
	stopFeeding()
	for count := <-inputs; c.outputs < count; {
		c.read()
	}
	t.Logf("%d outputs", c.outputs)
}
