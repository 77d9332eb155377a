package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
	"chorale/jepsen/remains"
)

// An index stores only the part of a name that the previous name doesn't have, so the markers in names come after that.
const (
	inName, inHeader, inPayload = "QZ-name-4711", "QZ-header-4711", "QZ-payload-4711"

	erasedRoot   = "customers/7/" + inName
	expiredTopic = "trials/" + inName
	deletedTopic = erasedRoot + "/deleted"
)

// erasureTest is a secured cluster with an object store and a backup.
type erasureTest struct {
	*cluster
	client         *client.Client
	bucket, backup string
	kept           []string // the topics and payloads of the messages that must stay
}

// TestErase erases a customer whose messages are in memory, in segments, in stores, in the object store and its caches,
// in snapshots and in the log. Some have expired or were deleted before. One node is down meanwhile.
func TestErase(t *testing.T) {
	t.Parallel()
	x := &erasureTest{bucket: t.TempDir(), backup: t.TempDir()}
	x.cluster = start(t, procstest.Options{Binary: chorale, Secure: true, Flags: []string{
		"--segment-size", "64KiB", "--compact-fan-out", "4", "--store-size", "16KiB", "--tip-size", "1MiB",
		"--snapshot-size", "1MiB", "--object-store", "file://" + x.bucket, "--local-history", "64KiB", "--log-level", "debug",
		"--election-timeout", "2s", // each command runs once, so a busy machine must not cost the leader its lease
	}})
	ctx, cancel := context.WithTimeout(t.Context(), 5*timeout)
	defer cancel()
	x.client = x.dial(x.Nodes...)
	defer x.client.Close()
	x.fill(ctx)

	leader := x.leader()
	running := slices.DeleteFunc(slices.Clone(x.Nodes), func(n *procs.Node) bool { return n == leader })
	down := running[0]
	running[0] = leader
	x.must(down.Kill())
	x.run(ctx, running[1], "delete", erasedRoot+"/**", "--erase", "--yes")
	x.eventually("the first erasure begins", func(ctx context.Context) error {
		if b, err := admin.New(x.client).Erasure(ctx, 1); err != nil || b.State == api.ErasureBatch_WAITING {
			return fmt.Errorf("%+v: %w", b, err)
		}
		return nil
	})
	x.run(ctx, running[1], "delete", expiredTopic, "--erase", "--yes")
	x.says(x.run(ctx, running[1], "erasures", "list", "2"), "Erasure 2: waiting until", expiredTopic)
	x.run(ctx, running[1], "erasures", "begin")
	x.eventually("only the node that is down is missing", func(ctx context.Context) error {
		b, err := admin.New(x.client).Erasure(ctx, 2)
		if err == nil && (b.State != api.ErasureBatch_PURGING || len(b.Nodes) != 1 || !b.Nodes[0].Down) {
			err = fmt.Errorf("%+v", b)
		}
		return err
	})
	x.clean(running[0].Dir, running[1].Dir, x.bucket)
	x.says(x.run(ctx, running[1], "erasures", "list"), "node "+down.Name+" is down", x.backup)
	x.dirty(down.Dir, "")

	x.must(down.Start())
	x.awaitReady(down)
	x.clean(down.Dir)
	x.says(x.run(ctx, down, "erasures", "list", "--wait"), "Erasure 1: done", "Erasure 2: done", x.backup)
	x.dirty(x.backup, "")
	x.run(ctx, down, "backup", x.backup)
	if out := x.run(ctx, down, "erasures", "list"); strings.Contains(out, x.backup) {
		t.Errorf("the status still names the backup after it was taken again:\n%s", out)
	}
	for _, n := range x.Nodes {
		x.hasTheRest(ctx, n)
	}
	x.clean(x.backup, x.bucket, filepath.Dir(down.Dir)) // with the logs of the nodes
}

// fill publishes, and checks that the markers have reached all places.
func (x *erasureTest) fill(ctx context.Context) {
	x.publish(ctx, 40, expiredTopic, deletedTopic, erasedRoot+"/orders")
	x.eventually("files leave the disks", func(ctx context.Context) error {
		for _, n := range x.Nodes {
			x.hasTheRest(ctx, n) // this fills the cache
			if len(remains.Find(remains.Dir(n.Dir), "cache", inPayload)) == 0 {
				return fmt.Errorf("the cache of %s doesn't have the marker", n.Name)
			}
		}
		return nil
	})
	x.publish(ctx, 3, erasedRoot+"/orders", erasedRoot)
	// These commands don't name the topics, because the audit log keeps their filters.
	x.run(ctx, x.leader(), "delete", "customers/*/*/deleted", "--yes")
	x.run(ctx, x.leader(), "retention", "set", "trials/**", "--age", "1s", "--yes")
	x.eventually("the trial expires", func(ctx context.Context) error {
		if due, err := admin.New(x.client).PreviewDeletion(ctx, expiredTopic); err != nil || due.Topics > 0 {
			return fmt.Errorf("%d topics: %w", due.GetTopics(), err)
		}
		return nil
	})
	x.run(ctx, x.leader(), "backup", x.backup)
	x.dirty(x.bucket, "")
	for _, n := range x.Nodes {
		x.dirty(n.Dir, "segments")
		x.dirty(n.Dir, "raft")
		x.eventually("a snapshot", func(context.Context) error {
			if len(remains.Find(remains.Dir(n.Dir), "raft/snapshots", inName)) == 0 {
				return errors.New("no snapshot has the marker")
			}
			return nil
		})
	}
}

// publish publishes rounds of about 50 KiB. Each has a message with the markers for each of the given topics.
func (x *erasureTest) publish(ctx context.Context, rounds int, secret ...string) {
	p, err := x.client.Publisher(client.PublisherOptions{})
	x.must(err)
	defer p.Close(ctx)
	for range rounds {
		var all []client.Message
		for i := range 50 {
			noise := make([]byte, 500)
			for k := range noise {
				noise[k] = 'a' + byte(x.rng.IntN(16))
			}
			m := client.Message{Topic: fmt.Sprintf("customers/%d/orders", i), Payload: slices.Repeat(noise, 2)}
			all, x.kept = append(all, m), append(x.kept, m.Topic+" "+string(m.Payload))
		}
		for _, name := range secret { // they come last, so that they often end a range
			all = append(all, client.Message{
				Topic: name, Headers: []client.Header{{Key: "who", Value: []byte(inHeader)}},
				Payload: []byte(strings.Repeat(inPayload, 20)),
			})
		}
		_, err := p.PublishAtomic(ctx, all...).Wait(ctx)
		x.must(err)
	}
}

// hasTheRest checks that a node delivers all other customers' messages.
func (x *erasureTest) hasTheRest(ctx context.Context, n *procs.Node) {
	x.t.Helper()
	c := x.dial(n)
	defer c.Close()
	o := client.SubscribeOptions{Filters: []string{"customers/**"}, From: client.First(), Until: client.AtTip()}
	sub, err := c.Subscribe(ctx, o)
	x.must(err)
	defer sub.Close()
	var got []string
	for m, err := sub.Next(ctx); err != io.EOF; m, err = sub.Next(ctx) {
		x.must(err)
		if !strings.HasPrefix(m.Topic, erasedRoot) {
			got = append(got, m.Topic+" "+string(m.Payload))
		}
	}
	if !slices.Equal(got, x.kept) {
		x.t.Errorf("%s has %d messages of other customers, want %d, or they differ", n.Name, len(got), len(x.kept))
	}
}

// run runs a command of chorale, and returns its output.
func (x *erasureTest) run(ctx context.Context, n *procs.Node, args ...string) string {
	x.t.Helper()
	out, err := x.Command(ctx, n, x.dialer.Token, args...).CombinedOutput()
	x.t.Logf("chorale %s\n%s", strings.Join(args, " "), out)
	if err != nil {
		x.t.Fatal(err)
	}
	return string(out)
}

func (x *erasureTest) says(out string, wants ...string) {
	x.t.Helper()
	for _, want := range wants {
		if !strings.Contains(out, want) {
			x.t.Errorf("the output lacks %q", want)
		}
	}
}

// dirty checks that the search finds each marker in a directory.
func (x *erasureTest) dirty(root, dir string) {
	x.t.Helper()
	for _, marker := range []string{inName, inHeader, inPayload} {
		if len(remains.Find(remains.Dir(root), filepath.Join(".", dir), marker)) == 0 {
			x.t.Fatalf("%s doesn't have %s, so the test proves nothing", filepath.Join(root, dir), marker)
		}
	}
}

func (x *erasureTest) clean(dirs ...string) {
	x.t.Helper()
	for _, dir := range dirs {
		for _, marker := range []string{inName, inHeader, inPayload} {
			if found := remains.Find(remains.Dir(dir), ".", marker); len(found) > 0 {
				x.t.Errorf("%s still has %s, in %v", dir, marker, found)
			}
		}
	}
}
