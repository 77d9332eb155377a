package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chorale/jepsen/procs"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// This file implements the interface system for NATS JetStream, so that the scenarios can give it the same work as
// Chorale. Where NATS offers several ways, it uses the faster one, to keep the comparison fair.

const (
	stream = "compare"
	// maxPending limits a publisher's messages in flight. A higher limit makes JetStream slower.
	maxPending = 4096
)

// batchFlow lets a batch publisher have about as many messages in flight as maxPending.
var batchFlow = jetstreamext.FastPublishFlowControl{Flow: 500, MaxOutstandingAcks: 8, AckTimeout: 30 * time.Second}

// jetStream is NATS JetStream with a stream of three replicas.
type jetStream struct {
	binary string
	fsync  bool // sync before each acknowledgement; by default, JetStream syncs every two minutes
	batch  bool // use the batch publisher of orbit.go
	secure bool // clients need TLS and a token, and the servers use TLS between them

	// perSubtree gives each subtree of the workload its own stream. A reader of a subtree then needs no filter, which is
	// JetStream's best case for recovery, but the messages of different subtrees have no common order.
	perSubtree bool

	dir   string
	login []nats.Option // what a client of a secure cluster needs
	urls  []string
	procs []*exec.Cmd
}

// startServers doesn't wait for the servers. A single one belongs to no cluster.
func (j *jetStream) startServers(dir string, n int) error {
	ports, err := procs.FreePorts(2 * n)
	if err != nil {
		return err
	}
	clients, routes := ports[:n], ports[n:]

	var forClients, forRoutes string
	if j.secure {
		forClients, forRoutes, j.login, err = secureNATS(dir)
		if err != nil {
			return err
		}
	}

	j.dir, j.urls, j.procs = dir, nil, nil
	for i := range n {
		config := fmt.Sprintf("server_name: n%d\nlisten: %q\nmax_payload: 8MB\njetstream {\n  store_dir: %q\n",
			i, clients[i], filepath.Join(dir, fmt.Sprint(i)))
		if j.fsync {
			config += "  sync_interval: always\n"
		}
		config += "}\n" + forClients
		if n > 1 {
			config += fmt.Sprintf("cluster {\n  name: compare\n  listen: %q\n  routes: [ nats://%s ]\n%s}\n",
				routes[i], strings.Join(routes, ", nats://"), forRoutes)
		}
		file := filepath.Join(dir, fmt.Sprintf("n%d.conf", i))
		if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
			return err
		}

		server := exec.Command(j.binary, "-c", file, "-l", filepath.Join(dir, fmt.Sprintf("n%d.log", i)))
		if err := server.Start(); err != nil {
			return err
		}
		j.urls = append(j.urls, "nats://"+clients[i])
		j.procs = append(j.procs, server)
	}
	return nil
}

func (j *jetStream) Start(ctx context.Context, dir string) error {
	if err := j.startServers(dir, nodes); err != nil {
		return err
	}

	if !j.perSubtree {
		return j.createStream(ctx, stream, "app/**")
	}
	for i := range subtrees {
		if err := j.createStream(ctx, subtreeStream(i), subtreeFilter(i)); err != nil {
			return err
		}
	}
	return j.createStream(ctx, stream, liveSubtree+"/**")
}

// startSingle starts one server without streams, or with those that dir has. It returns a connection to that server.
func (j *jetStream) startSingle(ctx context.Context, dir string) (js jetstream.JetStream, err error) {
	if err := j.startServers(dir, 1); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err = await(ctx, func(context.Context) (err error) { // the server listens after it has opened its streams
		_, js, err = j.connect(0)
		return err
	})
	return js, err
}

func subtreeStream(i int) string { return fmt.Sprint(stream, i) }

// createStream retries, because creating a stream fails until the servers have formed a cluster.
func (j *jetStream) createStream(ctx context.Context, name, filter string) error {
	return await(ctx, func(ctx context.Context) error {
		conn, js, err := j.connect(0)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
			Name:              name,
			Subjects:          []string{subject(filter)},
			Replicas:          nodes,
			Storage:           jetstream.FileStorage,
			AllowBatchPublish: j.batch,
		})
		return err
	})
}

func (j *jetStream) Stop() {
	for _, p := range j.procs {
		_ = kill(p)
	}
	j.procs = nil
}

func (j *jetStream) PIDs() (out []int) {
	for _, p := range j.procs {
		if p.ProcessState == nil {
			out = append(out, p.Process.Pid)
		}
	}
	return out
}

func (j *jetStream) Address(node int) string { return j.urls[node] }

func (j *jetStream) connect(node int, o ...jetstream.JetStreamOpt) (*nats.Conn, jetstream.JetStream, error) {
	retrySoon := []nats.Option{nats.MaxReconnects(-1), nats.ReconnectWait(20 * time.Millisecond)}
	conn, err := nats.Connect(j.urls[node], slices.Concat(retrySoon, j.login)...)
	if err != nil {
		return nil, nil, err
	}
	js, err := jetstream.New(conn, o...)
	return conn, js, err
}

// leader returns the node that leads a stream.
func (j *jetStream) leader(ctx context.Context, stream string) (node int, err error) {
	running := slices.IndexFunc(j.procs, func(p *exec.Cmd) bool { return p.ProcessState == nil })
	conn, js, err := j.connect(running)
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	s, err := js.Stream(ctx, stream)
	if err != nil {
		return 0, err
	}
	return leaderOf(s.CachedInfo().Cluster)
}

func leaderOf(replicas *jetstream.ClusterInfo) (node int, err error) {
	_, err = fmt.Sscanf(replicas.Leader, "n%d", &node)
	return node, err
}

func (j *jetStream) KillLeader(ctx context.Context) error {
	leader, err := j.leader(ctx, stream)
	if err != nil {
		return err
	}
	return kill(j.procs[leader])
}

// subject translates a topic or a filter for NATS: app/07/** becomes app.07.>.
func subject(topic string) string {
	return strings.ReplaceAll(strings.ReplaceAll(topic, "/", "."), "**", ">")
}

func (j *jetStream) Publisher(ctx context.Context) (publisher, error) {
	leader, err := j.leader(ctx, stream)
	if err != nil {
		return nil, err
	}
	return j.publisherAt(leader)
}

func (j *jetStream) pythonAccess(ctx context.Context) (pythonAccess, error) {
	leader, err := j.leader(ctx, stream)
	options := map[string]string{"tls_ca": filepath.Join(j.dir, "ca.crt"), "token": appPassword}
	return pythonAccess{System: "nats", Address: j.urls[leader], Options: options}, err
}

func (j *jetStream) publisherAt(node int) (_ publisher, err error) {
	p := &natsPublisher{}
	p.conn, p.js, err = j.connect(node, jetstream.WithPublishAsyncMaxPending(maxPending),
		jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) {
			p.failed.CompareAndSwap(nil, &err)
		}))
	p.inBatches = j.batch
	return p, err
}

type natsPublisher struct {
	conn      *nats.Conn
	js        jetstream.JetStream
	inBatches bool
	batch     jetstreamext.FastPublisher // created on first use, because an empty batch can't be closed
	failed    atomic.Pointer[error]
}

func (p *natsPublisher) Publish(topic string, payload []byte, acknowledged func()) (err error) {
	if p.inBatches && acknowledged == nil { // a batch is acknowledged as a whole
		if p.batch == nil {
			p.batch, err = jetstreamext.NewFastPublisher(p.js, batchFlow)
			if err != nil {
				return err
			}
		}
		_, err = p.batch.Add(subject(topic), payload)
		return err
	}

	m := &nats.Msg{Subject: subject(topic), Data: bytes.Clone(payload)}
	future, err := p.js.PublishMsgAsync(m, jetstream.WithStallWait(30*time.Second))
	if err == nil && acknowledged != nil {
		go func() {
			select {
			case <-future.Ok():
				acknowledged()
			case <-future.Err():
			}
		}()
	}
	return err
}

func (p *natsPublisher) PublishAndWait(ctx context.Context, topic string, payload []byte) error {
	_, err := p.js.Publish(ctx, subject(topic), payload)
	return err
}

func (p *natsPublisher) Close() (err error) {
	defer p.conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	if p.batch != nil {
		if _, err := p.batch.Close(ctx); err != nil {
			return err
		}
	}

	select {
	case <-p.js.PublishAsyncComplete():
	case <-ctx.Done():
		err = errors.New("some messages aren't acknowledged after a minute")
	}
	if failed := p.failed.Load(); failed != nil {
		err = errors.Join(err, *failed)
	}
	return err
}

// Subscribe uses a push consumer for new messages, and a pull consumer for old messages, because those are faster.
func (j *jetStream) Subscribe(
	ctx context.Context, node int, filter string, all bool, receive func([]byte),
) (stop func(), err error) {
	if all {
		return j.replay(ctx, node, filter, receive)
	}

	conn, _, err := j.connect(node)
	if err != nil {
		return nil, err
	}
	push, err := conn.JetStream()
	if err == nil {
		// A new cluster sometimes doesn't answer the request that creates the consumer.
		err = await(ctx, func(context.Context) error {
			_, err := push.Subscribe(subject(filter), func(m *nats.Msg) {
				receive(m.Data)
			}, nats.OrderedConsumer(), nats.DeliverNew(), nats.BindStream(stream))
			return err
		})
	}
	return conn.Close, err
}

// replay reads from the first message with the cheapest kind of consumer: one replica, in memory, and without
// acknowledgements.
//
// JetStream places such a consumer on a random server. The client connects to that server, because every message would
// otherwise pass through a second one, whereas a node of Chorale serves its clients from its own files. An ordered
// consumer of nats.go has the same settings, but it stays on the connection that has created it.
func (j *jetStream) replay(ctx context.Context, node int, filter string, receive func([]byte)) (func(), error) {
	source, wantsAll, err := j.streamOf(filter)
	if err != nil {
		return nil, err
	}
	config := jetstream.ConsumerConfig{
		AckPolicy:         jetstream.AckNonePolicy,
		MemoryStorage:     true,
		Replicas:          1,
		InactiveThreshold: time.Minute,
	}
	if !wantsAll { // even a filter that matches everything costs time
		config.FilterSubject = subject(filter)
	}

	conn, js, err := j.connect(node)
	if err != nil {
		return nil, err
	}
	consumer, err := js.CreateConsumer(ctx, source, config)
	conn.Close()
	if err != nil {
		return nil, err
	}

	host, err := leaderOf(consumer.CachedInfo().Cluster)
	if err != nil {
		return nil, err
	}
	conn, js, err = j.connect(host)
	if err != nil {
		return nil, err
	}
	consumer, err = js.Consumer(ctx, source, consumer.CachedInfo().Name)
	if err == nil {
		_, err = consumer.Consume(func(m jetstream.Msg) { receive(m.Data()) }, jetstream.PullMaxMessages(10_000))
	}
	return conn.Close, err
}

// streamOf returns the stream that has the messages of a filter, and whether the filter matches all of that stream.
func (j *jetStream) streamOf(filter string) (name string, wantsAll bool, err error) {
	if filter == "out/**" { // the scenario groups publishes its outputs to a second stream
		return outputStream, true, nil
	}
	if !j.perSubtree {
		return stream, filter == "app/**", nil
	}

	for i := range subtrees {
		if strings.HasPrefix(filter, strings.TrimSuffix(subtreeFilter(i), "**")) {
			return subtreeStream(i), filter == subtreeFilter(i), nil
		}
	}
	return "", false, fmt.Errorf("%s needs several streams, which have no common order: %w", filter, errors.ErrUnsupported)
}
