package netns

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/internal/must"
)

const (
	timeout = 30 * time.Second
	// silence is how long a test waits for a packet that must not arrive.
	silence = 300 * time.Millisecond
)

func TestMain(m *testing.M) {
	code, ran := Enter()
	if !ran {
		code = m.Run()
	}
	os.Exit(code)
}

// network creates a network.
func network(t *testing.T, hosts int) (*Network, []*Host) {
	t.Helper()
	if Missing() != nil {
		t.Skip(Missing())
	}
	n := New(t.Fatal)
	t.Cleanup(func() { must.OK(t, n.Close()) })
	var out []*Host
	for range hosts {
		h := n.Host()
		out = append(out, h)
	}
	return n, out
}

// listen accepts connections on a host and ignores them.
func listen(t *testing.T, h *Host) (address string, l net.Listener) {
	t.Helper()
	var err error
	h.Do(func() { l, err = net.Listen("tcp4", h.Addr().String()+":7000") })
	must.OK(t, err)
	t.Cleanup(func() { l.Close() })
	return l.Addr().String(), l
}

func reaches(t *testing.T, from *Host, address string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := from.Reaches(ctx, address); err != nil {
		t.Errorf("%s to %s: got %v, want a connection", from, address, err)
	}
}

// unreachable checks that there is no answer, not even a refusal.
func unreachable(t *testing.T, from *Host, address string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), silence)
	defer cancel()
	var e net.Error
	if err := from.Reaches(ctx, address); !errors.As(err, &e) || !e.Timeout() {
		t.Errorf("%s to %s: got %v, want a timeout", from, address, err)
	}
}

// TestDelay checks that a delayed packet arrives, but not early, and that loss and its end take effect.
func TestDelay(t *testing.T) {
	n, hosts := network(t, 2)
	if f, err := os.OpenFile(TapDevice, os.O_RDWR, 0); err != nil || f.Close() != nil {
		t.Skip(err)
	}
	a, b := hosts[0], hosts[1]
	address, _ := listen(t, b)
	const delay = 100 * time.Millisecond
	n.Delay(a, b, Quality{Delay: delay})
	begin := time.Now()
	reaches(t, a, address)
	if time.Since(begin) < delay*9/10 {
		t.Errorf("connecting took %v, want at least %v", time.Since(begin), delay*9/10)
	}
	n.Delay(b, a, Quality{Loss: 1})
	unreachable(t, a, address)
	reaches(t, n.Clients(), address)
	n.Delay(b, a, Quality{})
	reaches(t, a, address)
}

// TestNetwork checks that exactly the disconnected hosts and clients can't reach each other.
func TestNetwork(t *testing.T) {
	n, hosts := network(t, 3)
	a, b, c := hosts[0], hosts[1], hosts[2]
	all := append(hosts, n.Clients())
	var at []string
	for _, h := range all {
		address, _ := listen(t, h)
		at = append(at, address)
	}
	check := func(what string, cut func(from, to *Host) bool) {
		for _, from := range all {
			for j, to := range all {
				switch {
				case from != to && (cut(from, to) || cut(to, from)):
					unreachable(t, from, at[j])
				default:
					reaches(t, from, at[j])
				}
			}
		}
		if t.Failed() {
			t.Fatal(what)
		}
	}
	check("new", func(from, to *Host) bool { return false })
	n.Partition([]*Host{a}, []*Host{b, c})
	check("parted", func(from, to *Host) bool { return from == a && (to == b || to == c) })
	n.Heal()
	n.Cut(b, c)
	check("cut in one direction", func(from, to *Host) bool { return from == b && to == c })
	n.Heal()
	n.Unplug(b)
	check("unplugged", func(from, to *Host) bool { return from == b })
	n.Heal()
	check("healed", func(from, to *Host) bool { return false })
}

// TestNetworks checks that two networks don't affect each other.
func TestNetworks(t *testing.T) {
	one, a := network(t, 2)
	two, b := network(t, 2)
	inOne, _ := listen(t, a[0])
	inTwo, _ := listen(t, b[0])
	one.Unplug(a[0])
	for _, from := range []*Host{a[1], one.Clients()} {
		unreachable(t, from, inOne)
	}
	for _, from := range []*Host{b[1], two.Clients()} {
		reaches(t, from, inTwo)
	}
	one.Heal()
	reaches(t, a[1], inOne)
}

// packets opens a UDP port on a host.
func packets(t *testing.T, h *Host) net.PacketConn {
	t.Helper()
	var c net.PacketConn
	var err error
	h.Do(func() { c, err = net.ListenPacket("udp4", h.Addr().String()+":7001") })
	must.OK(t, err)
	t.Cleanup(func() { c.Close() })
	must.OK(t, c.SetDeadline(time.Now().Add(timeout)))
	return c
}

// TestOneWay checks that packets in one direction are lost, not delayed, and that those in the other direction arrive.
func TestOneWay(t *testing.T) {
	n, hosts := network(t, 2)
	a, b := packets(t, hosts[0]), packets(t, hosts[1])
	send := func(from, to net.PacketConn, text string) {
		t.Helper()
		_, err := from.WriteTo([]byte(text), to.LocalAddr())
		must.OK(t, err)
	}
	receive := func(to net.PacketConn, text string) {
		t.Helper()
		buf := make([]byte, 100)
		k, _, err := to.ReadFrom(buf)
		must.OK(t, err)
		if string(buf[:k]) != text {
			t.Fatalf("got %q, want %q", buf[:k], text)
		}
	}
	n.Cut(hosts[0], hosts[1])
	send(a, b, "lost")
	send(b, a, "the other way")
	receive(a, "the other way")
	n.Heal()
	send(a, b, "healed")
	receive(b, "healed")
}

// TestConnection checks that a connection survives a cut.
func TestConnection(t *testing.T) {
	n, hosts := network(t, 1)
	address, l := listen(t, hosts[0])
	here, err := net.Dial("tcp4", address)
	must.OK(t, err)
	defer here.Close()
	there, err := l.Accept()
	must.OK(t, err)
	defer there.Close()
	n.Unplug(hosts[0])
	_, err = here.Write([]byte("late\n"))
	must.OK(t, err)
	must.OK(t, there.SetReadDeadline(time.Now().Add(silence)))
	if _, err := there.Read(make([]byte, 10)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("during the cut: got %v, want a timeout", err)
	}
	n.Heal()
	must.OK(t, there.SetReadDeadline(time.Now().Add(timeout)))
	if line, err := bufio.NewReader(there).ReadString('\n'); line != "late\n" {
		t.Fatalf("got %q, %v, want the line", line, err)
	}
}

// TestMove checks that a host that moved can be reached only at its new address, also after a cut.
func TestMove(t *testing.T) {
	n, hosts := network(t, 2)
	old, _ := listen(t, hosts[0])
	hosts[0].Move()
	address, _ := listen(t, hosts[0])
	if address == old {
		t.Fatalf("got the old address %s", old)
	}
	for _, from := range []*Host{hosts[1], n.Clients()} {
		reaches(t, from, address)
		unreachable(t, from, old)
	}
	n.Unplug(hosts[0])
	unreachable(t, hosts[1], address)
	n.Heal()
	reaches(t, hosts[1], address)
}

// TestCloseKills checks that processes end with the network.
func TestCloseKills(t *testing.T) {
	if Missing() != nil {
		t.Skip(Missing())
	}
	n := New(t.Fatal)
	h := n.Host()
	sleeper := exec.Command("sleep", "1000")
	must.OK(t, h.Start(sleeper))
	must.OK(t, n.Close())
	var exit *exec.ExitError
	if err := sleeper.Wait(); !errors.As(err, &exit) || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		t.Errorf("got %v, want SIGKILL", err)
	}
}

// orphans makes a copy of this program start a process on a host and wait to be killed.
const orphans = "CHORALE_TEST_ORPHANS"

// TestKilled checks that processes on hosts end when the program is killed.
func TestKilled(t *testing.T) {
	if os.Getenv(orphans) != "" {
		_, hosts := network(t, 1)
		sleeper := exec.Command("sleep", "1000")
		must.OK(t, hosts[0].Start(sleeper))
		fmt.Printf("pid %d\n", sleeper.Process.Pid)
		sleeper.Wait()
		return
	}
	if Missing() != nil {
		t.Skip(Missing())
	}
	program := exec.Command("/proc/self/exe", "-test.run", "^TestKilled$", "-test.v")
	program.Env = append(os.Environ(), orphans+"=1", variable+"=") // so that it calls Enter like this one
	out, err := program.StdoutPipe()
	must.OK(t, err)
	must.OK(t, program.Start())
	var sleeper int
	lines := bufio.NewScanner(out)
	for sleeper == 0 && lines.Scan() {
		fmt.Sscanf(lines.Text(), "pid %d", &sleeper)
	}
	name := func() string {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", sleeper))
		return string(b)
	}
	for limit := time.Now().Add(timeout); !strings.HasPrefix(name(), "sleep"); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(limit) {
			t.Fatalf("process %d: got %q, want sleep", sleeper, name())
		}
	}
	must.OK(t, program.Process.Kill())
	for lines.Scan() { // until all processes have closed the pipe
	}
	program.Wait()
	for limit := time.Now().Add(timeout); strings.HasPrefix(name(), "sleep"); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(limit) {
			t.Fatalf("process %d wasn't killed", sleeper)
		}
	}
}
