package suite

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/java/javatest"
	"chorale/client/typescript"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"

	"github.com/vishvananda/netlink"
)

// TestMain moves the tests into namespaces of their own, if the system allows that. TestDNS needs them.
func TestMain(m *testing.M) {
	flag.Parse()
	if !testing.Short() {
		// Download the modules of the command, because the namespace has no internet. Its build reports a failure.
		_ = exec.Command("go", "list", "-deps", "chorale/cmd/chorale").Run()
		_, _ = javatest.Libraries("../java") // the same for Java and TypeScript, whose tests report a failure
		_, _ = typescript.Build()

		if code, ran := netns.Enter(); ran {
			os.Exit(code)
		}
	}
	os.Exit(m.Run())
}

// hosts is the content of /etc/hosts during TestDNS.
var hosts = map[string][]string{
	"localhost": {"127.0.0.1"},

	// There are two clusters. Their nodes advertise their own names, as they do in Kubernetes. Nothing answers at the
	// first address of a cluster's name.
	"four.test":    {"127.0.0.10", "127.0.0.11", "127.0.0.12", "127.0.0.13"},
	"n1.four.test": {"127.0.0.11"},
	"n2.four.test": {"127.0.0.12"},
	"n3.four.test": {"127.0.0.13"},
	"six.test":     {"fd00::10", "fd00::11", "fd00::12", "fd00::13"},
	"n1.six.test":  {"fd00::11"},
	"n2.six.test":  {"fd00::12"},
	"n3.six.test":  {"fd00::13"},

	// These names lead to relays, so a client can't get around a fault by learning the members.
	"ipv4.test":  {"127.0.0.2", "127.0.0.3"},
	"ipv6.test":  {"fd00::2", "fd00::3"},
	"mixed.test": {"127.0.0.2", "fd00::3"},

	// The certificates lack this name, but they have its second address.
	"forged.test": {"127.0.0.2", "127.0.0.1"},
}

// aliases are in the certificates of all nodes. The names below moving.test get their addresses during the test.
var aliases = []string{"four.test", "six.test", "ipv4.test", "ipv6.test", "mixed.test", "*.moving.test"}

// A fault is what a client meets at the bad address of a name.
type fault string

const (
	drops        fault = "drops packets"
	refuses      fault = "refuses"
	frozen       fault = "is frozen"
	freezesLater fault = "freezes later"
	notReady     fault = "is not ready"
)

// TestDNS gives each client one name for all nodes. The nodes use TLS, and find each other by such a name, too.
func TestDNS(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	file := installHosts(t)
	binary := procstest.Build(t)
	cluster := startNamedCluster(t, binary, "six.test")
	stray := startStray(t, cluster)

	dialers := maps.Clone(drivers)
	dialers["java"] = javaDialer(t)
	var all sync.WaitGroup
	defer all.Wait()
	run := func(name string, clients []string, scenario func(*scene)) {
		for _, client := range clients {
			all.Go(func() {
				t.Run(name+"/"+client, func(t *testing.T) { scenario(newScene(t, binary, cluster, dialers[client])) })
			})
		}
	}

	// Processes are costly, so the command and asyncio get only some cases. They share the code of Go and Python.
	languages := []string{"go", "python", "typescript", "java"}
	everyClient := append([]string{"cli"}, libraries...)
	for _, c := range []struct {
		name    string
		bad     int // the index of the address
		fault   fault
		clients []string
	}{
		{"ipv4.test", 0, drops, everyClient},
		{"ipv4.test", 0, refuses, languages},
		{"ipv4.test", 0, freezesLater, languages},
		{"ipv4.test", 0, notReady, everyClient},
		{"ipv6.test", 0, drops, languages},
		{"mixed.test", 0, frozen, languages}, // resolvers differ in which family they put first
		{"mixed.test", 1, frozen, languages},
	} {
		bad, good := hosts[c.name][c.bad], hosts[c.name][1-c.bad]
		run(fmt.Sprint(bad, " ", c.fault), c.clients, func(s *scene) {
			freeze := s.useName(c.name, bad, good, c.fault, stray)
			d := s.dial()
			s.expect(d.latest(s.root), event{Kind: noMessage})
			freeze()
			s.expect(d.latest(s.root), event{Kind: noMessage})
		})
	}

	run("forged name", languages, func(s *scene) {
		s.useName("forged.test", "127.0.0.2", "127.0.0.1", refuses, stray)
		s.Deadline = 3 * time.Second
		if got := s.dial().latest(s.root); got.Kind == noMessage {
			s.t.Error("the client has accepted a certificate that lacks the name")
		}
	})
	run("IPv6 literal", languages, func(s *scene) {
		n := cluster.Nodes[0]
		s.api = []string{s.relay.listenAt(s.t, "[::1]:0", n.API)}
		s.http = []string{s.relay.listenAt(s.t, "[::1]:0", n.HTTP)}
		s.expect(s.dial().latest(s.root), event{Kind: noMessage})
	})
	run("addresses change", languages, func(s *scene) { followsNewAddresses(s, file) })
	run("spreading over IPv6", []string{"go", "python"}, func(s *scene) { spreadsFromOneName(s, "six.test") })

	t.Run("IPv4 cluster", func(t *testing.T) {
		cluster := startNamedCluster(t, binary, "four.test")
		spreadsFromOneName(newScene(t, binary, cluster, dialGo), "four.test")
		drainsThroughOneName(newScene(t, binary, cluster, dialCLI), "four.test")
	})
}

// followsNewAddresses replaces all addresses of a name while a client uses it. The first new one is dead, too.
func followsNewAddresses(s *scene, file *hostsFile) {
	name := strings.ToLower(s.root) + ".moving.test"
	file.set(s.t, name, "127.0.0.2", "127.0.0.3")

	var old relay
	serve := func(node string) []string {
		port := freePort(s.t)
		old.listenAt(s.t, "127.0.0.2:"+port, node)
		dropPackets(s.t, "127.0.0.4:"+port)
		s.relay.listenAt(s.t, "127.0.0.5:"+port, node)
		return []string{name + ":" + port}
	}
	n := s.cluster.Nodes[0]
	s.api, s.http = serve(n.API), serve(n.HTTP)
	s.GivenOnly = true

	events := follow(s.dial(), reading{Filter: s.all()})
	s.receive(events, s.put(s.message("t", "before")))

	file.set(s.t, name, "127.0.0.4", "127.0.0.5")
	old.close()
	s.receive(events, s.put(s.message("t", "after")))
}

// drainsThroughOneName drains the first node that answers at a name. Afterwards, another node answers there, and the
// command must not take that for a restart.
func drainsThroughOneName(s *scene, name string) {
	s.grant("**")
	shared := &procs.Node{Name: "n1", Host: procs.HostAt(name, nil)}
	output, err := s.cluster.Command(s.ctx, shared, s.token, "drain", "n1", "--wait", "1m").CombinedOutput()
	if err != nil || !strings.Contains(string(output), "has stopped. It is still a member") {
		s.t.Errorf("chorale drain: %v\n%s", err, output)
	}
}

// spreadsFromOneName opens subscriptions until each node has one.
func spreadsFromOneName(s *scene, name string) {
	shared := procs.HostAt(name, nil)
	s.api, s.http = []string{shared.API}, []string{shared.HTTP}
	d, m := s.dial(), s.put(s.message("t", "a"))

	// On a busy machine, a client rightly avoids a slow node for a while, so no number of subscriptions is enough.
	used := map[string]bool{}
	for opened := 0; len(used) < len(s.cluster.Nodes); opened++ {
		if !wait.Sleep(s.ctx, time.Duration(opened)*pollEvery) {
			s.t.Fatalf("%d subscriptions use only the nodes %v", opened, used)
		}

		s.receive(follow(d, reading{Filter: s.all()}), m)
		s.admin(func(c *client.Client) error {
			q := &api.ListSubscriptionsRequest{Search: s.root}
			list, err := api.NewAdminClient(c.Conn()).ListSubscriptions(s.ctx, q)
			for _, one := range list.GetSubscriptions() {
				used[one.NodeId] = true
			}
			return err
		})
	}
}

// useName replaces the client's addresses by a name that has a bad and a good IP address. The returned function starts
// the fault freezesLater.
func (s *scene) useName(name, bad, good string, f fault, stray *procs.Node) (freeze func()) {
	faulty := &relay{frozen: f == frozen}
	serve := func(healthy, unready string) []string {
		port := freePort(s.t)
		s.relay.listenAt(s.t, net.JoinHostPort(good, port), healthy)
		switch at := net.JoinHostPort(bad, port); f {
		case drops:
			dropPackets(s.t, at)
		case frozen, freezesLater:
			faulty.listenAt(s.t, at, healthy)
		case notReady:
			faulty.listenAt(s.t, at, unready)
		}
		return []string{net.JoinHostPort(name, port)}
	}

	n := s.cluster.Nodes[0]
	s.api, s.http = serve(n.API, stray.API), serve(n.HTTP, stray.HTTP)
	s.GivenOnly = true
	return faulty.freeze
}

func freePort(t *testing.T) string {
	free, err := procs.FreePorts(1)
	must.OK(t, err)
	_, port, _ := net.SplitHostPort(free[0])
	return port
}

// startNamedCluster starts three nodes that have only the cluster's name in --join.
func startNamedCluster(t *testing.T, binary, name string) *procs.Cluster {
	dead := procs.HostAt(hosts[name][0], nil)
	for _, address := range []string{dead.API, dead.HTTP, dead.Gossip} {
		dropPackets(t, address)
	}

	return procstest.Start(t, procstest.Options{
		Binary: binary,
		Hosts:  []procs.Host{procs.HostAt("n1."+name, nil), procs.HostAt("n2."+name, nil), procs.HostAt("n3."+name, nil)},
		Secure: true,
		Flags:  []string{"--election-timeout", "1s", "--tip-size", "16MiB"},
		Prepare: func(n *procs.Node) {
			n.Aliases = aliases
			n.Flags = append(n.Flags, "--advertise", n.Name+"."+name)
			n.Join(&procs.Node{Host: procs.HostAt(name, nil)})
		},
	})
}

// startStray starts a node that has the cluster's certificates, but never finds it, and so never gets ready.
func startStray(t *testing.T, cluster *procs.Cluster) *procs.Node {
	stray, err := cluster.NewNode("stray")
	must.OK(t, err)
	stray.Aliases = aliases
	stray.Join(&procs.Node{Host: procs.Host{Gossip: "127.0.0.1:1"}})

	must.OK(t, stray.Start())
	t.Cleanup(func() { procs.Stop(stray) })
	return stray
}

// hostsFile stands in for /etc/hosts.
type hostsFile struct {
	path string

	mu    sync.Mutex
	lines []string
}

// set replaces the addresses of a name. Other clients read the file meanwhile, so it never gets shorter, and the lines
// of other names stay in their places.
func (f *hostsFile) set(t *testing.T, name string, ips ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for i, line := range f.lines {
		if strings.HasSuffix(line, " "+name+"\n") {
			f.lines[i] = "#" + line[1:]
		}
	}
	for _, ip := range ips {
		f.lines = append(f.lines, ip+" "+name+"\n")
	}

	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_CREATE, 0o600)
	must.OK(t, err)
	_, err = file.WriteString(strings.Join(f.lines, ""))
	must.OK(t, errors.Join(err, file.Close()))
}

// installHosts replaces /etc/hosts until the test ends, and gives its addresses to the loopback device.
func installHosts(t *testing.T) *hostsFile {
	if err := netns.Missing(); err != nil {
		t.Skip(err)
	}
	probe, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skip("the system has no IPv6: ", err)
	}
	probe.Close()

	loopback, err := netlink.LinkByName("lo")
	must.OK(t, err)
	file := &hostsFile{path: filepath.Join(t.TempDir(), "hosts")}
	for name, ips := range hosts {
		file.set(t, name, ips...)
		for _, ip := range ips {
			if ip != "127.0.0.1" { // Node.js resolves only the families of which the machine has another address
				own := &netlink.Addr{IPNet: netlink.NewIPNet(net.ParseIP(ip)), Flags: syscall.IFA_F_NODAD}
				must.OK(t, netlink.AddrReplace(loopback, own))
			}
		}
	}

	must.OK(t, syscall.Mount(file.path, "/etc/hosts", "", syscall.MS_BIND, ""))
	t.Cleanup(func() { must.OK(t, syscall.Unmount("/etc/hosts", syscall.MNT_DETACH)) })
	return file
}

// dropPackets makes an address behave like a machine without power. It needs no firewall, because Linux ignores
// attempts to connect while a listen backlog is full.
func dropPackets(t *testing.T, address string) {
	listener, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)))
	must.OK(t, err)
	t.Cleanup(func() { listener.Close() })

	socket, err := listener.SyscallConn()
	must.OK(t, err)
	var shrinkErr error
	err = socket.Control(func(fd uintptr) { shrinkErr = syscall.Listen(int(fd), 0) }) // room for one connection
	must.OK(t, errors.Join(err, shrinkErr))

	filler, err := net.Dial("tcp", address)
	must.OK(t, err)
	t.Cleanup(func() { filler.Close() })
}
