package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"slices"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

// This file is Chorale's side of the scenarios crowd, large and services.
//
// A steady stream never ends, so its crowd never finds all merges finished. But the benchmark has to end the stream, in
// order to repeat the measurement with cold caches. If the node simply went on, retention would delete messages and
// merges would combine the sorted runs, and both would make the crowd faster. So it freezes the files.

// choraleArchive is one node with default settings.
type choraleArchive struct {
	security
	binary string
	pace   int // messages per second of a steady stream with retention by age; 0 for a bulk load

	cluster *procs.Cluster
	node    *procs.Node    // the only one
	user    client.Options // see userOptions
	clients []*client.Client
	control *client.Client // one of the clients, which has all rights
	frozen  *frozenFiles   // nil until freeze
}

// frozenFiles describes the history at the end of the stream.
type frozenFiles struct {
	oldestSeq uint64
	names     []string // of the files that have retained messages, oldest first

	bytesPerMessage float64
}

// Start also waits until the node has filled its tip, because those disk reads would count as the crowd's.
func (c *choraleArchive) Start(ctx context.Context, dir string) (err error) {
	if err := c.configure(dir); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := c.node.Start(); err != nil {
		return err
	}
	if err := c.node.AwaitReady(ctx, 0); err != nil {
		return err
	}
	c.user = client.Options{}
	c.control, err = procs.Dial(c.node)
	if err != nil {
		return err
	}
	c.clients = append(c.clients, c.control)

	tipIsFilled := func(s *api.GetStatusResponse) bool { return s.GetTip().GetFillFromSeq() == 0 }
	return awaitStatus(ctx, tipIsFilled, c.control)
}

// configure prepares the next start of the node. The node keeps its addresses and its flags.
func (c *choraleArchive) configure(dir string) (err error) {
	if c.node == nil {
		c.cluster, err = procs.New(c.binary, dir, 1)
	} else {
		err = os.RemoveAll(string(c.cluster.Certs)) // Secure creates a new CA
		if err == nil {
			c.cluster, err = procs.NewAt(c.binary, dir, []procs.Host{c.node.Host}, c.node.Flags...)
		}
	}
	if err != nil {
		return err
	}

	c.node = c.cluster.Nodes[0]
	if c.secure {
		return c.cluster.Secure()
	}
	return nil
}

func (c *choraleArchive) caFile() string { return c.cluster.Certs.Files(c.node.Name).CA }

// userOptions returns the options of an application's client: the defaults, and on a secure node TLS and a token. The
// first call creates the token, so it comes after the history, whose messages must get the first seqs.
func (c *choraleArchive) userOptions(ctx context.Context) (_ client.Options, err error) {
	if !c.secure || c.user.Token != "" {
		return c.user, nil
	}
	c.user.TLS, err = certs.Files{CA: c.caFile()}.ClientConfig()
	if err == nil {
		_, c.user.Token, err = c.cluster.CreateToken(ctx, "bank/**")
	}
	return c.user, err
}

// dial returns a client with an open connection, which lasts until Stop.
func (c *choraleArchive) dial(ctx context.Context) (*client.Client, error) {
	options, err := c.userOptions(ctx)
	if err != nil {
		return nil, err
	}
	conn, err := dialWithToken(c.cluster, c.node, options.Token)
	if err != nil {
		return nil, err
	}
	c.clients = append(c.clients, conn)
	_, err = admin.New(conn).Retention(ctx) // any cheap call opens the connection
	return conn, err
}

func (c *choraleArchive) PID() int { return c.node.PID() }

func (c *choraleArchive) Stop() {
	for _, conn := range c.clients {
		conn.Close()
	}
	c.clients = nil
	if c.node != nil {
		c.node.Stop()
	}
}

// Load publishes the stream from its first message on. On a steady stream, retention keeps about as many messages as
// the history has. After a bulk load, the node finishes its merges, like PostgreSQL, which has finished its indexes.
func (c *choraleArchive) Load(ctx context.Context, h history) error {
	if c.pace > 0 {
		policy := admin.RetentionPolicy{Filter: "**", MaxAge: c.timeFor(h.count())}
		if _, err := admin.New(c.control).SetRetention(ctx, policy); err != nil {
			return err
		}
	}
	if err := c.publish(ctx, h.message, h.last); err != nil || c.pace > 0 {
		return err
	}
	return awaitStatus(ctx, compactionIsIdle, c.control)
}

// copyFrom takes the place of Load. It fills dir with the frozen files of a stopped node, and takes over its addresses,
// which the files name. So the two nodes can only run in turns.
func (c *choraleArchive) copyFrom(original *choraleArchive, dir string) (err error) {
	c.cluster, err = procs.NewAt(c.binary, dir, []procs.Host{original.node.Host}, frozenFlags...)
	if err != nil {
		return err
	}
	c.node, c.frozen = c.cluster.Nodes[0], original.frozen
	_, err = output(exec.Command("cp", "--archive", "--reflink=auto", original.node.Dir, c.node.Dir))
	return err
}

// timeFor returns how long some messages take at the pace.
func (c *choraleArchive) timeFor(messages uint64) time.Duration {
	return time.Duration(messages) * time.Second / time.Duration(c.pace)
}

// publish returns when the node has acknowledged the messages up to a seq.
func (c *choraleArchive) publish(ctx context.Context, message generator, last uint64) error {
	// The node refuses messages while compaction is far behind, and a large merge takes minutes.
	p, err := c.control.Publisher(client.PublisherOptions{GiveUpAfter: time.Hour})
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	// Readers compute the expected message from its seq, so each message must get the seq that it was made for.
	var acknowledged uint64
	done := func(ack client.Ack, err error) {
		acknowledged++
		if err != nil {
			fail(err)
		} else if ack.Seq != acknowledged {
			fail(fmt.Errorf("message %d got seq %d", acknowledged, ack.Seq))
		}
	}

	var m client.Message
	begun := time.Now()
	for seq := uint64(1); seq <= last && ctx.Err() == nil; seq++ {
		if c.pace > 0 && seq%1000 == 0 {
			time.Sleep(time.Until(begun.Add(c.timeFor(seq))))
		}
		if seq%1_000_000 == 0 {
			rate := float64(seq) / time.Since(begun).Seconds()
			log.Printf("  published %s of %s messages, %s per second",
				count(float64(seq)), count(float64(last)), rounded(rate))
		}

		m.Topic, m.Payload = message(m.Payload[:0], seq)
		if err := p.PublishFunc(ctx, m, done); err != nil {
			fail(err)
		}
	}
	return errors.Join(p.Close(ctx), context.Cause(ctx))
}

// frozenFlags keep the files of a node as they are. The first flag prevents new merges. But a merge that was running
// when the node stopped begins again at each start, and no command cancels it. At the lowest rate, that merge would
// take many minutes, so the node stops again long before it replaces a file.
var frozenFlags = []string{"--compact=false", "--compact-rate", "64KiB"}

// freeze kills the node, and makes sure that no later start deletes or merges anything. It returns the seq after which
// the retained messages begin.
//
// It removes the retention policy first, because messages would expire after a restart. But without a policy, the
// planner wants larger runs, and would soon merge the whole week. So the kill follows at once.
func (c *choraleArchive) freeze(ctx context.Context) (after uint64, err error) {
	if _, err := admin.New(c.control).SetRetention(ctx, admin.RetentionPolicy{Filter: "**"}); err != nil {
		return 0, err
	}
	s, errStatus := statusOf(ctx, c.control)
	report, errFiles := admin.New(c.control).VerifyFiles(ctx, false)
	if err := errors.Join(errStatus, errFiles, c.node.Kill()); err != nil {
		return 0, err
	}

	c.node.Flags = frozenFlags
	oldestSeq := max(s.OldestSeq, 1)
	c.frozen = &frozenFiles{oldestSeq, retainedNames(report.Files, oldestSeq), bytesPerMessage(report.Files)}
	log.Printf("  froze %d files; a merge was running: %t", len(c.frozen.names), s.History.Job != 0)
	return oldestSeq - 1, nil
}

// CheckFrozen fails if a merge or retention has changed the history since the end of the stream. Newer files may
// follow the frozen ones, because a node writes its newest messages to a segment when it stops.
func (c *choraleArchive) CheckFrozen(ctx context.Context) error {
	s, errStatus := statusOf(ctx, c.control)
	report, errFiles := admin.New(c.control).VerifyFiles(ctx, false)
	if err := errors.Join(errStatus, errFiles); err != nil {
		return err
	}

	want, names := c.frozen.names, retainedNames(report.Files, c.frozen.oldestSeq)
	switch {
	case s.OldestSeq > c.frozen.oldestSeq:
		return fmt.Errorf("the files aren't frozen: the oldest seq is %d, want %d", s.OldestSeq, c.frozen.oldestSeq)
	case len(names) < len(want) || !slices.Equal(names[:len(want)], want):
		return fmt.Errorf("the files aren't frozen: they are %v, want %v", names, want)
	}
	return nil
}

// retainedNames leaves out the files whose messages have all expired, since a node deletes them some seconds later.
func retainedNames(files []*api.FileCheck, oldestSeq uint64) (names []string) {
	for _, f := range files {
		if f.LastSeq >= oldestSeq {
			names = append(names, f.Name)
		}
	}
	return names
}

// bytesPerMessage divides the size of the files by the messages in them, or returns 0 if there are none. The size of
// the directory would mislead: it lacks the newest messages, which are only in the Raft log, and it includes the inputs
// of a merge for some seconds.
func bytesPerMessage(files []*api.FileCheck) float64 {
	if len(files) == 0 {
		return 0
	}

	var bytes uint64
	first, last := files[0].FirstSeq, files[0].LastSeq
	for _, f := range files {
		bytes += f.Bytes
		first = min(first, f.FirstSeq)
		last = max(last, f.LastSeq)
	}
	return float64(bytes) / float64(last-first+1)
}

// Publisher doesn't wait for acknowledgements. Its function returns the error of an earlier message.
func (c *choraleArchive) Publisher(ctx context.Context) (func(string, []byte) error, error) {
	conn, err := c.dial(ctx)
	if err != nil {
		return nil, err
	}

	p, err := conn.Publisher(client.PublisherOptions{})
	failures := make(chan error, 1)
	done := func(_ client.Ack, err error) {
		if err != nil && len(failures) == 0 { // callbacks don't overlap
			failures <- err
		}
	}
	return func(topic string, payload []byte) error {
		if len(failures) > 0 {
			return <-failures
		}
		return p.PublishFunc(ctx, client.Message{Topic: topic, Payload: payload}, done)
	}, err
}

// Client gives each client a connection of its own.
func (c *choraleArchive) Client(ctx context.Context, connecting bool) (reader, error) {
	if !connecting {
		conn, err := c.dial(ctx)
		return func(ctx context.Context, q query, receive receiver) error { return readHistory(ctx, conn, q, receive) }, err
	}

	options, err := c.userOptions(ctx)
	return func(ctx context.Context, q query, receive receiver) error {
		conn, err := client.Dial([]string{c.node.API}, options)
		if err != nil {
			return err
		}
		defer conn.Close()
		return readHistory(ctx, conn, q, receive)
	}, err
}

func (c *choraleArchive) pythonAccess(subtree) pythonAccess {
	options := map[string]string{"tls_ca": c.caFile(), "token": c.user.Token}
	return pythonAccess{System: "chorale", Address: c.node.HTTP, Options: options}
}

func readHistory(ctx context.Context, conn *client.Client, q query, receive receiver) error {
	history := client.SubscribeOptions{Filters: q.filters, From: client.First(), Until: client.AtTip()}
	if q.after > 0 {
		history.From = client.AfterSeq(q.after)
	}
	s, err := conn.Subscribe(ctx, history)
	if err != nil {
		return err
	}
	defer s.Close()

	for {
		batch, err := s.NextBatch(ctx)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		for m := range batch.All() {
			if err := receive(m.Seq, m.Topic, m.Payload); err != nil {
				return err
			}
		}
		batch.Release()
	}
}

// statusOf returns the status of the only node of a client.
func statusOf(ctx context.Context, conn *client.Client) (*api.GetStatusResponse, error) {
	return admin.New(conn).Status(ctx, "")
}

func compactionIsIdle(s *api.GetStatusResponse) bool {
	return s.GetHistory().GetJob() == 0 && s.GetHistory().GetBacklog() == 0
}

// statusLasts is how long a status must meet a condition. One look isn't enough: while a node writes a segment, its
// status doesn't show the merge that will follow.
const statusLasts = 500 * time.Millisecond

// awaitStatus waits until the status of each client's node has met a condition for statusLasts.
func awaitStatus(ctx context.Context, condition func(*api.GetStatusResponse) bool, nodes ...*client.Client) error {
	for unmet := time.Now(); time.Since(unmet) < statusLasts; {
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
		for _, conn := range nodes {
			s, err := statusOf(ctx, conn)
			if err != nil {
				return err
			}
			if !condition(s) {
				unmet = time.Now()
			}
		}
	}
	return nil
}
