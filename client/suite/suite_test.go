// Package suite runs the same scenarios against every client, and expects the same outcomes.
package suite

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/certs"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// A driver uses one client as its documentation says. It only translates: what the client reports becomes an event.
type driver interface {
	// publisher returns a function that publishes one message and waits for the outcome.
	publisher(o publishing) func(message) event
	// subscribe reports events until it returns the last one, which has the position.
	subscribe(o reading, report func(event)) event
	latest(topic string) event
}

var drivers = map[string]func(*settings) driver{
	"go":         dialGo,
	"http":       dialHTTP,
	"sse":        dialSSE,
	"cli":        dialCLI,
	"python":     func(s *settings) driver { return dialPython(s, "blocking") },
	"asyncio":    func(s *settings) driver { return dialPython(s, "asyncio") },
	"typescript": dialTypeScript,
}

// libraries are the drivers that implement library. The others have no logic of their own for such scenarios.
var libraries = []string{"go", "python", "asyncio", "typescript", "java"}

// settings are what a driver needs. It releases everything when ctx ends.
type settings struct {
	t         *testing.T
	ctx       context.Context
	binary    string
	api, http []string
	token     string
	tokenFile string // replaces token; only for libraries
	tls       certs.Files
	tuning
	// The driver sets these when the client says why it waits.
	throttled, outage atomic.Bool
	service           goService // only for Go
}

// tuning has the settings that only a library knows. The zero value stands for the defaults.
type tuning struct {
	// Deadline limits each call.
	Deadline time.Duration
	// Patient keeps the client from leaving a silent node, so only a deadline ends a wait.
	Patient bool
	// NoCallbacks leaves waits and warnings to the client's log.
	NoCallbacks bool
	// GivenOnly keeps a client that finds other nodes from bypassing the relay.
	GivenOnly bool
	// Watch gives the client a callback for its state.
	Watch bool
	// CloseTimeout limits how long closing waits for pending publishes.
	CloseTimeout time.Duration
}

type publishing struct {
	Producer    string
	FirstNumber uint64
	GiveUpAfter time.Duration
	// Timeout limits each call of a feed.
	Timeout time.Duration
}

type reading struct {
	// Filter can have several filters, separated by " OR ".
	Filter, Where, Position string
	WhereErrors             string
	UntilTip, AllowGaps     bool
	StopAtDeleted           bool
	// Name lets library.catchUp find the subscription.
	Name string
}

func (o reading) filters() []string { return strings.Split(o.Filter, " OR ") }

type message struct {
	Topic   string
	Payload []byte
	Header  []byte // the value of the header h, unless it's empty
	// Unchanged, unless it's empty, is the filter of a condition.
	Unchanged string
	Since     uint64
}

type event struct {
	Kind string
	message
	Seq uint64 // in a gap, that of the last deleted message
	// Scenarios don't compare these.
	Position, Text string
	// Own is the position of a message or a deletion itself. Position is then that of the subscription, while the
	// program handles the event. Only libraries set them.
	Own string
}

// The kinds of events.
const (
	stored    = "stored"
	duplicate = "duplicate"
	delivered = "delivered"
	gap       = "gap"
	replaced  = "replaced"
	deleted   = "deleted"
	retried   = "retried dead letter"
	warning   = "warning"
	end       = "end"

	canceled     = "canceled"
	changed      = "changed"
	closed       = "closed"
	denied       = "denied"
	expired      = "expired"
	fenced       = "fenced"
	invalid      = "invalid"
	noGroup      = "no group"
	noMessage    = "no message"
	numberGap    = "number gap"
	numberReused = "number reused"
	otherCluster = "other cluster"
	outOfRange   = "out of range"
	overQuota    = "over quota"
	partial      = "partial" // some messages of a call have failed
	unavailable  = "unavailable"
	uncertain    = "uncertain"
	unexpected   = "unexpected error"
)

func (e event) String() string {
	return fmt.Sprintf("%s (seq %d, topic %q, payload %q, header %q)",
		e.Kind, e.Seq, e.Topic, e.Payload, e.Header)
}

func ack(seq uint64, isDuplicate bool) event {
	if isDuplicate {
		return event{Kind: duplicate, Seq: seq}
	}
	return event{Kind: stored, Seq: seq}
}

// TestClients runs each scenario against all clients at the same time. Select one with -run TestClients/gaps/cli.
func TestClients(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	binary := build(t)
	shared := startCluster(t, binary, 3)
	drivers["java"] = javaDialer(t)
	log.SetOutput(&logs) // package slog writes there, too
	defer log.SetOutput(os.Stderr)

	// The scenarios mostly wait, so they don't use t.Parallel, which allows only one per core.
	var all sync.WaitGroup
	defer all.Wait()
	turns := make(chan struct{}, slowAtOnce)
	all.Go(func() { t.Run("operation", func(t *testing.T) { operation(t, binary) }) })
	for _, s := range scenarios {
		run := func() {
			t.Run(s.name, func(t *testing.T) {
				cluster := shared
				if s.calm {
					cluster = startCluster(t, binary, 1)
				}
				var clients sync.WaitGroup
				defer clients.Wait()
				for name, dial := range drivers {
					if s.libraries && !slices.Contains(libraries, name) {
						continue
					}
					clients.Go(func() {
						t.Run(name, func(t *testing.T) {
							cluster := cluster
							if s.alone {
								cluster = startCluster(t, binary, 1)
							}
							s.run(newScene(t, binary, cluster, dial))
						})
					})
				}
			})
		}
		if s.slow {
			all.Go(func() {
				turns <- struct{}{}
				defer func() { <-turns }()
				run()
			})
		} else {
			run()
		}
	}
}

const (
	patience   = 8 * time.Minute // for one scenario; it only ends one that hangs
	slowAtOnce = 5               // with more, the scenarios starve each other on two cores
	pollEvery  = 50 * time.Millisecond
	httpPrefix = "/chorale" // the shipped proxies use it; a node also answers without it
)

var prebuilt = flag.String("chorale", "", "for TestClients and TestSeeds: the nodes' binary, instead of a new build")

func build(t *testing.T) (binary string) {
	if *prebuilt != "" {
		return *prebuilt
	}
	return procstest.Build(t)
}

func startCluster(t *testing.T, binary string, nodes int) *procs.Cluster {
	flags := []string{"--election-timeout", "1s", "--tip-size", "16MiB", "--http-prefix", httpPrefix}
	return procstest.Start(t, procstest.Options{Binary: binary, Nodes: nodes, Secure: true, Flags: flags})
}

// command returns a command that ignores the user's settings, and is killed when s.ctx ends.
func (s *settings) command(name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(s.ctx, name, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	return cmd
}

// scene is one scenario's run with one client. It has its own token and subtree.
type scene struct {
	*settings
	cluster   *procs.Cluster
	relay     relay
	newDriver func(*settings) driver
	root      string // of the subtree
	tokenName string
}

func newScene(t *testing.T, binary string, cluster *procs.Cluster, dial func(*settings) driver) *scene {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	s := &scene{cluster: cluster, newDriver: dial, root: rand.Text()}
	s.settings = &settings{t: t, ctx: ctx, binary: binary}
	if cluster.Certs != "" {
		s.tls.CA = cluster.Certs.Files(certs.CAName).CA
	}
	s.api, s.http = s.relay.listenToAll(t, cluster)
	s.grant(s.all())
	return s
}

// grant replaces the token with one that has all rights for a filter.
func (s *scene) grant(filter string) {
	var err error
	s.tokenName, s.token, err = s.cluster.CreateToken(s.ctx, filter)
	must.OK(s.t, err)
}

func (s *scene) dial() driver { return s.newDriver(s.settings) }

func (s *scene) all() string { return s.root + "/**" }

func (s *scene) message(topic, payload string) message {
	return message{Topic: s.root + "/" + topic, Payload: []byte(payload)}
}

// admin calls f with a client that has all rights and bypasses the relay. It retries until f succeeds.
func (s *scene) admin(f func(*client.Client) error) {
	s.t.Helper()
	c, err := procs.Dial(s.cluster.Nodes...)
	must.OK(s.t, err)
	defer c.Close()
	must.OK(s.t, wait.Retry(s.ctx, pollEvery, func() error { return f(c) }))
}

// put publishes a message without the client under test, and returns the event that delivers it.
func (s *scene) put(m message) event {
	s.t.Helper()
	var e event
	s.admin(func(c *client.Client) error {
		e = goDriver{&settings{ctx: s.ctx}, c}.publisher(publishing{})(m)
		return nil
	})
	return s.acked(e, m)
}

// acked expects that e is the outcome of a stored message, and returns the event that delivers it.
func (s *scene) acked(e event, m message) event {
	s.t.Helper()
	s.expect(e, event{Kind: stored, Seq: e.Seq})
	return event{Kind: delivered, Seq: e.Seq, message: m}
}

// publish expects that p stores a message, and returns the event that delivers it.
func (s *scene) publish(p func(message) event, m message) event {
	s.t.Helper()
	return s.acked(p(m), m)
}

func (s *scene) expect(got, want event) {
	s.t.Helper()
	if got.String() != want.String() {
		s.t.Fatalf("got  %.300v %s\nwant %.300v", got, got.Text, want)
	}
}

// follow starts a subscription, and returns its events.
func follow(d driver, o reading) <-chan event {
	events := make(chan event, 100)
	go func() { events <- d.subscribe(o, func(e event) { events <- e }) }()
	return events
}

// start publishes in the background.
func start(p func(message) event, m message) <-chan event {
	outcome := make(chan event, 1)
	go func() { outcome <- p(m) }()
	return outcome
}

// receive expects the next events, and returns the position of the last one.
func (s *scene) receive(events <-chan event, want ...event) (position string) {
	s.t.Helper()
	for _, w := range want {
		got := <-events
		s.expect(got, w)
		position = got.Position
	}
	return position
}

// read expects the events from a position up to the tip.
func (s *scene) read(d driver, position string, want ...event) string {
	s.t.Helper()
	return s.receive(follow(d, reading{Filter: s.all(), Position: position, UntilTip: true}), want...)
}

// holds expects that the subtree has exactly these messages.
func (s *scene) holds(want ...event) {
	s.t.Helper()
	s.admin(func(c *client.Client) error {
		s.t.Helper()
		s.read(goDriver{&settings{ctx: s.ctx}, c}, "", append(want, event{Kind: end})...)
		return nil
	})
}

// quiet expects that no event comes for a while.
func (s *scene) quiet(events <-chan event, period time.Duration) {
	s.t.Helper()
	select {
	case e := <-events:
		s.t.Fatalf("got %.300v %s, want the client to wait", e, e.Text)
	case <-time.After(period):
	}
}

// relay passes the client's connections on to the nodes, and can break them.
type relay struct {
	mu        sync.Mutex
	listeners []net.Listener
	links     []*link
	frozen    bool
	silent    []string     // the addresses of a node whose answers are dropped
	outages   atomic.Int32 // while there are any, it closes new connections
	gate      sync.RWMutex // while it is locked, no bytes pass
}

// gated writes when the gate of its relay is open.
type gated struct {
	relay *relay
	to    io.Writer
}

func (g gated) Write(b []byte) (int, error) {
	g.relay.gate.RLock()
	to := g.to
	g.relay.gate.RUnlock()
	return to.Write(b)
}

type link struct {
	client, node net.Conn
	address      string // of the node
	muted        atomic.Bool
}

// Write sends the node's bytes to the client, or drops them.
func (l *link) Write(b []byte) (int, error) {
	if l.muted.Load() {
		return len(b), nil
	}
	return l.client.Write(b)
}

// listenToAll returns addresses that lead to the nodes of a cluster.
func (r *relay) listenToAll(t *testing.T, cluster *procs.Cluster) (api, http []string) {
	for _, n := range cluster.Nodes {
		api, http = append(api, r.listen(t, n.API)), append(http, r.listen(t, n.HTTP))
	}
	return api, http
}

// listen returns an address that leads to a node's address.
func (r *relay) listen(t *testing.T, address string) string {
	return r.listenAt(t, "127.0.0.1:0", address)
}

// listenAt is listen at a chosen address.
func (r *relay) listenAt(t *testing.T, own, address string) string {
	listener, err := net.Listen("tcp", own)
	must.OK(t, err)
	r.mu.Lock()
	r.listeners = append(r.listeners, listener)
	r.mu.Unlock()
	t.Cleanup(r.close)

	go func() {
		for front, err := listener.Accept(); err == nil; front, err = listener.Accept() {
			if r.outages.Load() > 0 {
				front.Close()
				continue
			}
			back, err := net.Dial("tcp", address)
			if err != nil {
				front.Close()
				continue
			}
			l := &link{client: front, node: back, address: address}
			r.mu.Lock()
			l.muted.Store(r.frozen || slices.Contains(r.silent, address))
			r.links = append(r.links, l)
			r.mu.Unlock()
			go func() { io.Copy(gated{r, back}, front); back.Close() }()
			go func() { io.Copy(gated{r, l}, back); front.Close() }()
		}
	}()
	return listener.Addr().String()
}

func (r *relay) each(f func(*link)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.links {
		f(l)
	}
}

// mute drops all further answers on the connections that are open.
func (r *relay) mute() { r.each(func(l *link) { l.muted.Store(true) }) }

// freeze also mutes all future connections. To the client, that looks like frozen nodes.
func (r *relay) freeze() {
	r.mu.Lock()
	r.frozen = true
	r.mu.Unlock()
	r.mute()
}

// hold keeps back all bytes until release is called. As with a frozen node, a request can then arrive after its sender
// has given up.
func (r *relay) hold() (release func()) {
	r.gate.Lock()
	return sync.OnceFunc(r.gate.Unlock)
}

// refuse closes all connections, and also new ones until restore is called.
func (r *relay) refuse() (restore func()) {
	r.outages.Add(1)
	r.cut()
	return func() { r.outages.Add(-1) }
}

// silence freezes one node. The one that was silent before works again, but has lost its connections.
func (r *relay) silence(n *procs.Node) {
	r.mu.Lock()
	r.silent = []string{n.API, n.HTTP}
	r.mu.Unlock()

	r.each(func(l *link) {
		if slices.Contains(r.silent, l.address) {
			l.muted.Store(true)
		} else if l.muted.Load() {
			l.client.Close()
		}
	})
}

// close also refuses all future connections.
func (r *relay) close() {
	r.mu.Lock()
	for _, l := range r.listeners {
		l.Close()
	}
	r.mu.Unlock()
	r.cut()
}

// cut closes the connections that are open.
func (r *relay) cut() { r.each(func(l *link) { l.client.Close(); l.node.Close() }) }
