package node_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/membership"
	. "chorale/node"
	"chorale/node/internal/nodetest"
	"chorale/node/replica/datadir"
	"chorale/raftfsm"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// TestMain looks for goroutine leaks. memberlist doesn't wait for its last probe, which ends by itself.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "4"); err != nil { // the tests mostly wait for elections
		panic(err)
	}
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"),
		// Raft never answers the entries that a killed node was about to apply; see 27 in node/consensus/DESIGN.md.
		goleak.IgnoreAnyFunction("chorale/node/consensus.(*committer).await.func1"))
}

// patience is long enough for a busy machine.
const patience = time.Minute

// refused runs a node that must end by itself, and returns its error.
func refused(t *testing.T, c Config) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	err := Run(ctx, c)
	if err == nil {
		t.Fatal("the node ran")
	}
	return err.Error()
}

func wants(t *testing.T, got string, parts ...string) {
	t.Helper()
	for _, p := range parts {
		if !strings.Contains(got, p) {
			t.Errorf("%q does not say %q", got, p)
		}
	}
}

// TestRestart checks that a node has all messages after a restart, with and without --bootstrap-expect.
func TestRestart(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	a, stop := boot(t, c)
	publish(t, dial(t, a.API), "a", "x")
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	a, stop = boot(t, c)
	publish(t, dial(t, a.API), "a", "y")
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	// A node must start with a damaged list of peers.
	if err := os.WriteFile(filepath.Join(c.Dir, "peers.json"), []byte("[\"127.0"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.BootstrapExpect = 0
	a, _ = boot(t, c)
	if got := recoverAll(t, dial(t, a.API)); len(got) != 2 || got[0] != "x" || got[1] != "y" {
		t.Errorf("got %q", got)
	}
}

// TestUnfinishedFiles checks that a start removes the temporary files of a killed process.
func TestUnfinishedFiles(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	left := []string{
		"identity.json.tmp", "scrub.json.tmp", "raft/snapshots/2-100-1700000000000.tmp/state.bin",
		"segments/00000000000000000001-00000000000000000009.seg.tmp",
		"segments/00000000000000000001-00000000000000000009.0.tmp",
	}
	for _, name := range left {
		path := filepath.Join(c.Dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte("half"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	boot(t, c)
	for _, name := range left {
		if _, err := os.Stat(filepath.Join(c.Dir, name)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s was not removed: %v", name, err)
		}
	}
}

// TestForeignFiles checks that a node starts although its directories have files of other programs, and that one
// warning names them all.
func TestForeignFiles(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	log := &testLog{t: t}
	c.LogOutput, c.LogLevel = log, "info"
	foreign := []string{"lost+found/x", ".nfs0001", ".DS_Store", "notes.bak", "notes.tmp", ".0001.seg.Ab12Cd"}
	put := func() {
		for _, dir := range []string{".", "raft", "raft/snapshots", "segments", "downloads"} {
			for _, name := range foreign {
				file := filepath.Join(c.Dir, dir, name)
				if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	put()
	for range 2 {
		_, stop := boot(t, c)
		if err := stop(); err != nil {
			t.Fatal(err)
		}
	}
	if n := strings.Count(log.String(), "[WARN]"); n != 2 || strings.Count(log.String(), "notes.bak") != 2*5 {
		t.Errorf("%d warnings in two starts:\n%s", n, log.String())
	}
}

// TestPortInUse checks that the error names the flag and the address.
func TestPortInUse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := l.Addr().String()
	for key, set := range map[string]func(*Config){
		"api-addr":    func(c *Config) { c.API = taken },
		"http-addr":   func(c *Config) { c.HTTP = taken },
		"raft-addr":   func(c *Config) { c.Raft = taken },
		"gossip-addr": func(c *Config) { c.Gossip = taken },
	} {
		c := single(t, t.TempDir())
		set(&c)
		wants(t, refused(t, c), key, taken, "address already in use")
	}
}

// TestWrongDirectory starts nodes whose flags don't fit the data directory.
func TestWrongDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := single(t, dir)
	_, stop := boot(t, c)
	wants(t, refused(t, c), dir, "in use by another process")
	if err := stop(); err != nil {
		t.Fatal(err)
	}

	other := c
	other.ID = "other"
	wants(t, refused(t, other), `id = "other"`, `belongs to node "solo"`)

	edit(t, dir, func(i *membership.Identity) { i.Features = 99 })
	wants(t, refused(t, c), dir, "uses feature level 99", "install the version that the other nodes run")

	edit(t, dir, func(i *membership.Identity) { i.Features, i.Cluster = 1, raftfsm.ClusterID{0xab, 0xab} })
	wants(t, refused(t, c), dir, "belongs to cluster abab")

	if err := os.Remove(filepath.Join(dir, "identity.json")); err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, c), dir, "no identity.json")
}

func edit(t *testing.T, dir string, how func(*membership.Identity)) {
	t.Helper()
	path := filepath.Join(dir, "identity.json")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var i membership.Identity
	if err := json.Unmarshal(b, &i); err != nil {
		t.Fatal(err)
	}
	how(&i)
	if err := os.WriteFile(path, datadir.EncodeIdentity(i), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestUnusableDirectory starts nodes with a file as data directory, and with a damaged identity.
func TestUnusableDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, single(t, file)), file, "not a directory")

	c := single(t, filepath.Join(dir, "data"))
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(c.Dir, "identity.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, c), "identity.json", "damaged")
	if err := os.WriteFile(filepath.Join(c.Dir, "identity.json"), []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, c), "identity.json", "has no node_id")
	for _, id := range []string{"abc", strings.Repeat("ab", 15), strings.Repeat("ab", 17), strings.Repeat("xy", 16)} {
		if err := os.WriteFile(filepath.Join(c.Dir, "identity.json"),
			fmt.Appendf(nil, `{"node_id":"solo","incarnation":1,"cluster_id":%q}`, id), 0o600); err != nil {
			t.Fatal(err)
		}
		wants(t, refused(t, c), "identity.json", "damaged", id)
	}
}

// TestRefusedFirstStart checks that another node can use a data directory after the first start was refused.
func TestRefusedFirstStart(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.ID, c.NonVoter = "hostname", true
	wants(t, refused(t, c), "non-voter", "bootstrap-expect")
	c.ID, c.NonVoter = "solo", false
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	c.ID = "hostname"
	wants(t, refused(t, c), `belongs to node "solo"`)
}

// TestLogLost checks that a node that has lost its Raft log never bootstraps a second cluster. It must also stop if it
// is still waiting for other initial members to get data.
func TestLogLost(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(c.Dir, "raft")); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		wants(t, refused(t, c), c.Dir, "Raft log is lost", "chorale reset")
	}
	edit(t, c.Dir, func(id *membership.Identity) { id.Founders[0], id.Registered = 1, 5 })
	wants(t, refused(t, c), "Raft log is lost")
}

// TestLostDirectory empties data directories and keeps all settings. A majority takes a node back. A minority keeps its
// data, says what to do, and continues when a disk is back.
func TestLostDirectory(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := threeNodes(t)
	publish(t, w["n1"].Stream(), "a", "x")
	restartOn := func(id, dir string) {
		shutDown(t, w[id])
		w[id].Config.Dir = dir
		w[id].Start()
	}
	restartOn("n1", t.TempDir())
	nodetest.AwaitReady(w["n1"])
	awaitRole(t, w["n3"], "n1", api.Member_VOTER)
	if got := recoverAll(t, w["n1"].Stream()); len(got) != 1 {
		t.Errorf("the node that is back delivers %q", got)
	}
	if testing.Short() {
		return
	}

	late := w["n2"].Config.Dir
	shutDown(t, w["n1"], w["n2"])
	restartOn("n1", t.TempDir())
	restartOn("n2", t.TempDir())
	within(t, "the survivor names the cause and the remedy", func() bool {
		st, _ := w["n3"].Stream().GetStatus(t.Context(), &api.GetStatusRequest{})
		return slices.ContainsFunc(st.GetProblems(), func(p *api.Problem) bool {
			return p.Kind == "empty_voter" && strings.Contains(p.Text, "no majority")
		})
	})
	restartOn("n2", late)
	nodetest.AwaitReady(w["n1"])
	if got := recoverAll(t, w["n1"].Stream()); len(got) != 1 {
		t.Errorf("after the disk came back, the cluster has %q", got)
	}
}

// TestConcurrentInit asks two nodes for a cluster at once.
func TestConcurrentInit(t *testing.T) {
	if testing.Short() {
		t.Skip("starts several nodes, and waits for an election")
	}
	t.Parallel()
	var nodes []*nodetest.Node
	seeds := freeAddresses(t, 3)
	results := make(chan error, 2)
	for i, address := range freeAddresses(t, 3) {
		n := newcomer(t, firstNodes[i], seeds, func(c *Config) { c.API, c.Gossip = address, seeds[i] })
		n.Start()
		nodes = append(nodes, n)
		if i == 0 {
			continue // so the successful call must have been forwarded
		}
		conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		go func() {
			results <- settled(func() error {
				_, err := api.NewAdminClient(conn).Init(t.Context(), &api.InitRequest{Nodes: 3})
				return err
			})
		}()
	}
	if a, b := <-results, <-results; a != nil && b != nil || api.Reason(cmp.Or(a, b)) != "CLUSTER_EXISTS" {
		t.Fatalf("want one success and one refusal, got %v and %v", a, b)
	}
	nodetest.AwaitReady(nodes...)
}

// TestGarbage sends garbage to every port, and invalid requests. The node must keep working and return the right
// codes.
func TestGarbage(t *testing.T) {
	t.Parallel()
	a, _ := boot(t, single(t, t.TempDir()))
	for _, address := range []string{a.API, a.HTTP, a.Raft, a.Gossip} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		conn.Write([]byte(strings.Repeat("\x00\xffgarbage\r\n", 1000)))
		conn.Close()
	}
	c := dial(t, a.API)
	publish(t, c, "a", "x")
	for _, bad := range []struct {
		q    *api.SubscribeRequest
		code codes.Code
		says string
	}{
		{&api.SubscribeRequest{}, codes.InvalidArgument, "filter"},
		{&api.SubscribeRequest{Filters: []string{"a//b"}}, codes.InvalidArgument, "a//b"},
		{&api.SubscribeRequest{Filters: []string{"a"}, ClusterId: "xyz"}, codes.InvalidArgument, "32 hexadecimal digits"},
		{&api.SubscribeRequest{
			Filters: []string{"a"}, ClusterId: strings.Repeat("00", 15) + "01",
		}, codes.FailedPrecondition, "another cluster"},
		{&api.SubscribeRequest{
			Filters: []string{"a"}, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: 99},
		}, codes.OutOfRange, "the newest message is 1, so start at 2 or earlier"},
	} {
		stream, err := c.Subscribe(t.Context(), bad.q)
		if err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) != bad.code || !strings.Contains(err.Error(), bad.says) {
			t.Errorf("%v: %v, want %v and %q", bad.q, err, bad.code, bad.says)
		}
	}
	stream, err := c.Publish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for i, b := range [][]byte{nil, []byte("x"), make([]byte, 1000)} {
		if err := stream.Send(&api.PublishRequest{Id: uint64(i), Batch: b}); err != nil {
			t.Fatal(err)
		}
		r, err := stream.Recv()
		if err != nil || r.Id != uint64(i) || r.Error.GetKind() != api.PublishError_INVALID {
			t.Errorf("batch %q: %v, %v", b, r, err)
		}
	}
	for _, id := range [][]byte{nil, []byte("short"), make([]byte, 17)} {
		if _, err := c.GetProducer(t.Context(),
			&api.GetProducerRequest{ProducerId: id}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("producer id %x: %v", id, err)
		}
	}
	both := &api.GetProducerRequest{ProducerId: make([]byte, 16), Producer: "p"}
	if _, err := c.GetProducer(t.Context(), both); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a producer with an ID and a name: %v", err)
	}
	publish(t, c, "a", "y")
}

// TestValidate checks that the error for an invalid setting names it and the allowed values.
func TestValidate(t *testing.T) {
	t.Parallel()
	for want, set := range map[string]func(*Config){
		`id = ""`:                func(c *Config) { c.ID = "" },
		`id = "a b"`:             func(c *Config) { c.ID = "a b" },
		`data = ""`:              func(c *Config) { c.Dir = "" },
		`api-addr = "7070"`:      func(c *Config) { c.API = "7070" },
		`http-addr = "x:y"`:      func(c *Config) { c.HTTP = "x:y" },
		`raft-addr = "x:65536"`:  func(c *Config) { c.Raft = "x:65536" },
		`advertise = ""`:         func(c *Config) { c.Gossip = ":7073" },
		`join = "b"`:             func(c *Config) { c.Join = []string{"a:1", "b"} },
		`bootstrap-expect = "10`: func(c *Config) { c.BootstrapExpect = 10 },
		`tip-size = "5"`:         func(c *Config) { c.TipBytes = 5 },
		`segment-size = "5"`:     func(c *Config) { c.SegmentBytes = 5 },
		`snapshot-size = "5"`:    func(c *Config) { c.SnapshotBytes = 5 },
		`compact-rate = "1"`:     func(c *Config) { c.CompactRate = 1 },
		`store-size = "1"`:       func(c *Config) { c.StoreBytes = 1 },
		`run-size = "1"`:         func(c *Config) { c.RunBytes = 1 },
		`compact-fan-out = "1"`:  func(c *Config) { c.FanOut = 1 },
		`fetch-rate = "-1"`:      func(c *Config) { c.FetchRate = -1 },
		`scrub-every = "1ms"`:    func(c *Config) { c.ScrubEvery = time.Millisecond },
		`remove-dead-after = "1`: func(c *Config) { c.RemoveDead = time.Second },
		`payload-limit = "0"`:    func(c *Config) { c.PayloadLimit = 0 },
		`log-level = "loud"`:     func(c *Config) { c.LogLevel = "loud" },
		`tls-mode = "on"`:        func(c *Config) { c.TLSMode = "on" },
		`tls-ca = ""`:            func(c *Config) { c.TLSMode = "require" },
		`tls-ca = "system"`:      func(c *Config) { c.TLS.CA = "system" },
		`gossip-key-file = ""`:   func(c *Config) { c.TLS.CA, c.TLS.Cert, c.TLS.Key = "a", "b", "c" },
		`raft-addr = "a:1"`:      func(c *Config) { c.Raft = "a:1" },
	} {
		c := single(t, "somewhere")
		set(&c)
		var bad *ConfigError
		if err := c.Validate(); !errors.As(err, &bad) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%v, want %s ...", err, want)
		}
	}
	c := single(t, "somewhere")
	c.API, c.Advertise = "0.0.0.0:7070", "node.example.org"
	c.Insecure = true
	if err := c.Validate(); err != nil {
		t.Error(err)
	}
	if got := c.Advertised(&net.TCPAddr{IP: net.IPv4zero, Port: 7070}); got != "node.example.org:7070" {
		t.Errorf("advertised %s", got)
	}
}

// TestStopDespiteClients checks that silent connections, unfinished handshakes and open calls don't block the shutdown.
func TestStopDespiteClients(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.ShutdownTimeout = patience
	a, stop := boot(t, c)
	publish(t, dial(t, a.API), "a", "x")
	for _, address := range []string{a.API, a.HTTP, a.Raft, a.Gossip} {
		for _, says := range []string{"", "P", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "GET /metrics HTTP/1.1\r\n"} {
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := conn.Write([]byte(says)); err != nil {
				t.Fatal(err)
			}
		}
	}

	// No timeout ends this call, so the node reaches its ShutdownTimeout unless it closes the connections itself.
	health := grpc_health_v1.NewHealthClient(conn(t, a.API))
	watch := must.Get(health.Watch(t.Context(), &grpc_health_v1.HealthCheckRequest{}))
	must.Get(watch.Recv())

	if err := stop(); err != nil {
		t.Error(err)
	}
}
