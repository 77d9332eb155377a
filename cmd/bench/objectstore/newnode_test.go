package objectstore

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/bench/accounts"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

// This file adds non-voters to a cluster, and lets crowds recover from them. Each client reads one account of the
// stream of package accounts.

var (
	clients  = flag.Int("clients", 1000, "clients in a crowd")
	messages = flag.Uint64("messages", 6_000_000, "TestColdCrowd: length of the history")
	kept     = flag.Int("kept", 128, "TestCrowdDuringFailures: MiB that the retention policy keeps")
	downFor  = flag.Duration("outage", time.Minute, "TestCrowdDuringFailures: how long the store is down")
)

// publishAccounts publishes the next messages of a stream while more returns true.
func (r *run) publishAccounts(c *client.Client, stream *accounts.Stream, more func(seq uint64) bool) error {
	p, err := c.Publisher(client.PublisherOptions{})
	for err == nil && more(r.sent.Load()+1) {
		topic, payload := stream.Message(nil, r.sent.Add(1))
		err = p.PublishFunc(r.Context(), client.Message{Topic: topic, Payload: payload}, func(client.Ack, error) {})
	}
	if err != nil {
		return err
	}
	return p.Close(r.Context())
}

func upTo(last uint64) func(uint64) bool { return func(seq uint64) bool { return seq <= last } }

// crowd is clients that recover the messages (after, last] from one node.
type crowd struct {
	errgroup.Group
	node        *procs.Node
	history     *accounts.History
	step        int // client i reads the account i*step
	after, last uint64

	received, waits atomic.Int64
}

func newCrowd(n *procs.Node, stream *accounts.Stream, step int, after, last uint64) *crowd {
	return &crowd{node: n, history: stream.Between(after, last), step: step, after: after, last: last}
}

// start starts the clients with the numbers [from, to).
func (c *crowd) start(ctx context.Context, from, to int) {
	for i := from; i < to; i++ {
		c.Go(func() error { return c.recover(ctx, c.history.Check(i*c.step)) })
	}
}

// recover returns an error unless a new client gets exactly the messages of an account.
func (c *crowd) recover(ctx context.Context, check *accounts.Check) error {
	conn, err := client.Dial([]string{c.node.API}, client.Options{Nodes: client.GivenOnly})
	if err != nil {
		return err
	}
	defer conn.Close()

	s, err := conn.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{check.Filter()},
		From:    client.AfterSeq(c.after),
		Until:   client.AtSeq(c.last),
		OnWait: func(w client.Wait) {
			if w.Err == nil { // the wait is over
				c.waits.Add(1)
			}
		},
		// The start is far enough from the expired messages, and check notices if one is missing.
		OnExpired: func(client.Gap) {},
	})
	if err != nil {
		return err
	}
	defer s.Close()

	for m, err := range s.Messages(ctx) {
		if err == nil {
			err = check.Next(m.Seq, m.Topic, m.Payload)
		}
		if err != nil {
			return err
		}
	}
	c.received.Add(int64(check.Received))
	return check.End()
}

// addNonVoter starts an empty node, and waits until it is ready. It returns how many bytes the node has copied by then:
// data files, the snapshot and the Raft log.
func (r *run) addNonVoter(name string, flags ...string) (n *procs.Node, copied int64) {
	n, err := r.NewNode(name)
	r.check(err)
	n.Flags = slices.Concat(n.Flags, []string{"--non-voter"}, flags)
	r.Nodes = append(r.Nodes, n)

	begin := time.Now()
	r.check(n.Start())
	r.check(n.AwaitReady(r.Context(), r.sent.Load()))
	took := time.Since(begin)

	s := r.status(n)
	copied = int64(s.GetFetch().GetReceivedBytes())
	_ = filepath.Walk(filepath.Join(n.Dir, "raft"), func(_ string, info fs.FileInfo, err error) error {
		if err == nil { // the node may have deleted the file
			copied += info.Size()
		}
		return nil
	})
	r.Logf("%s is ready after %.1f s, and has copied %d MB. The history has %d MB",
		name, took.Seconds(), copied/1e6, s.History.Bytes/1e6)
	return n, copied
}

// removeNewest removes the node that was added last.
func (r *run) removeNewest() {
	n := r.Nodes[len(r.Nodes)-1]
	r.Nodes = r.Nodes[:len(r.Nodes)-1]
	n.Stop()
	r.check(r.command("members", "remove", n.Name, "--yes"))
	r.check(os.RemoveAll(n.Dir))
}

// coldRuns returns how many sorted runs a node reads from the store.
func (r *run) coldRuns(n *procs.Node) (runs int) {
	all := client.SubscribeOptions{Filters: []string{"**"}}
	for plan, err := range admin.New(r.dial(n)).Explain(r.Context(), all) {
		r.check(err)
		for _, part := range plan.Parts {
			runs += min(int(part.ColdFiles), 1)
		}
	}
	return runs
}

// In TestColdCrowd, the clients read one account in accountsPerClient, so that they share no blocks.
const accountsPerClient = 100

// measureCrowds lets crowds recover from a new node: one at once, and one after each of several restarts.
func (r *run) measureCrowds(n *procs.Node, stream *accounts.Stream) {
	c := newCrowd(n, stream, accountsPerClient, 0, r.sent.Load())
	recoverAll := func() (took time.Duration, requests int64) {
		files(n, true)
		r.take()
		begin := time.Now()
		c.start(r.Context(), 0, *clients)
		r.check(c.Wait())
		took = time.Since(begin)
		requests, _, _ = r.take()
		return took, requests
	}

	took, requests := recoverAll()
	runs := r.coldRuns(n)
	r.Logf("%s has %d cold runs. A crowd at once: %d ms, %d requests", n.Name, runs, took.Milliseconds(), requests)

	var untilIndexed, untilRecovered []time.Duration
	for range *rounds {
		r.restart(n)
		begin := time.Now()
		r.awaitIndexes(n)
		untilIndexed = append(untilIndexed, time.Since(begin))
		cached := r.status(n).GetObjectStore().GetCacheBytes()

		took, requests := recoverAll()
		untilRecovered = append(untilRecovered, took)
		r.Logf("with %.1f MB in the cache, a crowd needs %d requests", float64(cached)/1e6, requests)
		if most := int64(1.3 * float64(*clients*runs)); runs > 0 && requests > most {
			r.Errorf("want at most %d, which is 1.3 for each client and run", most)
		}
	}
	r.Logf("after a restart, %s has cached the indexes in %s, and then serves a crowd in %s. Clients waited %d times",
		n.Name, summary(untilIndexed), summary(untilRecovered), c.waits.Load())
}

// TestColdCrowd compares a new node that has only its disk with one that keeps as little as it can. Both join after a
// quarter of the history and at its end, where they also serve crowds. Files and runs are smaller than by default, so
// that a short history has several runs.
func TestColdCrowd(t *testing.T) {
	r := newRun(t, 1, "--segment-size", "2MiB", "--store-size", "4MiB", "--run-size", "96MiB",
		"--tip-size", "32MiB", "--snapshot-size", "32MiB")
	r.startWith("--object-store", r.url) // the voter uploads its files, but also keeps them
	stream := accounts.NewStream(*clients * accountsPerClient)

	for _, length := range []uint64{*messages / 4, *messages} {
		t.Logf("up to %d messages, a node with the store copies %d MB on average",
			length, r.meanCopied(stream, length)/1e6)

		for _, kind := range []struct {
			name  string
			flags []string
		}{{"local", nil}, {"cold", r.storeFlags(1)}} {
			n, _ := r.addNonVoter(fmt.Sprint(kind.name, length), kind.flags...)
			if length == *messages {
				r.measureCrowds(n, stream)
			}
			r.removeNewest()
		}
	}
}

// meanCopied publishes up to a length, and returns how many bytes a new node with the store copies meanwhile.
//
// The node must copy what isn't uploaded yet, which grows to a whole run and then falls to nothing. So one moment says
// little, and nodes join at several moments while about one run is published.
func (r *run) meanCopied(stream *accounts.Stream, length uint64) (bytes int64) {
	const moments, messagesPerRun = 6, 1_200_000
	step := min(messagesPerRun, length) / moments
	voter := r.Nodes[0]
	for left := uint64(moments); left > 0; left-- {
		last := length - (left-1)*step
		r.check(r.publishAccounts(r.dial(voter), stream, upTo(last)))
		r.awaitUploads(voter)

		_, copied := r.addNonVoter(fmt.Sprint("at", last), r.storeFlags(1)...)
		r.removeNewest()
		bytes += copied
	}
	return bytes / moments
}

// awaitUploads waits until the leader has stopped merging and uploading.
func (r *run) awaitUploads(leader *procs.Node) {
	idle := 0
	var requests uint64
	r.until("the merges and uploads end", func() bool {
		s := r.status(leader)
		if s.History.Job != 0 || s.History.Backlog > 0 || s.ObjectStore.Requests != requests {
			idle = 0
		}
		requests = s.ObjectStore.Requests
		idle++
		return idle > 10
	})
}

// TestCrowdDuringFailures adds a non-voter to three nodes that publish, merge, upload and expire messages, and lets a
// crowd recover from it. Meanwhile 1 % of all requests fail, and the store is down once.
func TestCrowdDuringFailures(t *testing.T) {
	r := newRun(t, 3, "--segment-size", "256KiB", "--store-size", "1MiB", "--tip-size", "4MiB",
		"--snapshot-size", "2MiB")
	flags := r.storeFlags(*kept / 8)
	r.startWith(flags...)
	voters := r.dial(r.Nodes...)
	policy := admin.RetentionPolicy{Filter: "**", MaxBytes: uint64(*kept) << 20}
	_, err := admin.New(voters).SetRetention(r.Context(), policy)
	r.check(err)
	oldest := func() uint64 {
		retention, err := admin.New(voters).Retention(r.Context())
		r.check(err)
		return retention.OldestSeq
	}

	// The crowd's messages must not expire, however slow it is. No file needs more than maxBytesPerMessage, so the
	// policy keeps at least the last "safe" messages. The crowd reads three quarters of them, and the steady stream ends
	// before it has added the fourth.
	const maxBytesPerMessage = 200
	safe := policy.MaxBytes / maxBytesPerMessage
	stream := accounts.NewStream(*clients) // so the crowd checks every message
	for oldest() <= 1 {
		r.check(r.publishAccounts(voters, stream, upTo(r.sent.Load()+safe/4)))
	}
	leader, err := r.Leader(r.Context())
	r.check(err)
	r.awaitUploads(leader)
	last, oldestBefore := r.sent.Load(), oldest()

	var steady errgroup.Group
	streaming, endStream := context.WithCancel(r.Context())
	defer steady.Wait()
	defer endStream()
	begin, pause := time.Now(), (*downFor+15*time.Second)/time.Duration(safe/4)
	steady.Go(func() error {
		return r.publishAccounts(voters, stream, func(seq uint64) bool {
			due := begin.Add(time.Duration(seq-last) * pause)
			return seq <= last+safe/4 && wait.For(streaming, time.After(time.Until(due)))
		})
	})

	r.proxy.flaky.Store(true)
	n, _ := r.addNonVoter("n4", flags...)

	// The outage interrupts one half of the crowd, and the other half arrives during it.
	ctx, cancel := context.WithTimeout(r.Context(), *downFor+5*time.Minute)
	defer cancel()
	c := newCrowd(n, stream, 1, last-safe*3/4, last)
	c.start(ctx, 0, *clients/2)
	r.until("the crowd reads from the store", func() bool { return r.status(n).ObjectStore.FetchedBytes > 0 })
	if *bucket != "" { // the suite can't make it fail
		c.start(ctx, *clients/2, *clients)
		r.check(c.Wait())
		r.Logf("%d clients have their %d messages, and waited %d times", *clients, c.received.Load(), c.waits.Load())
	} else {
		r.proxy.down.Store(true)
		c.start(ctx, *clients/2, *clients)
		<-time.After(*downFor)
		r.proxy.down.Store(false)
		back := time.Now()
		r.check(c.Wait())
		r.Logf("%d clients have their %d messages %.1f s after the outage, and waited %d times. %d single requests failed",
			*clients, c.received.Load(), time.Since(back).Seconds(), c.waits.Load(), r.proxy.failed())
	}

	endStream()
	r.check(steady.Wait())
	r.Logf("meanwhile, %d messages were published and %d expired", r.sent.Load()-last, oldest()-oldestBefore)
	r.awaitIndexes(n)
	r.until("verify finds no differences", func() bool { return r.command("verify") == nil })
}
