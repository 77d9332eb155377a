// Package mirror measures a mirror between two clusters of real processes, with a delay between them. Run it
// with make bench NAME=mirror.
package mirror

import (
	"flag"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// patience limits each wait.
const patience = 5 * time.Minute

var (
	binary = flag.String("chorale", "", "the `binary` to test (default: build it)")
	delay  = flag.Duration("delay", 50*time.Millisecond, "delay between the clusters, in each direction")
)

// site is a cluster with the addresses under which a mirror reaches it.
type site struct {
	*procs.Cluster
	client    *client.Client
	near, far string // without and with the delay
}

// startSites starts two clusters, and returns the binary.
func startSites(t testing.TB, flags ...string) (source, target site, chorale string) {
	if chorale = *binary; chorale == "" {
		chorale = procstest.Build(t)
	}
	start := func() site {
		s := site{Cluster: procstest.Start(t, procstest.Options{Binary: chorale, Flags: flags})}
		var err error
		s.client, err = procs.Dial(s.Nodes...)
		must.OK(t, err)
		t.Cleanup(func() { s.client.Close() })
		var near, far []string
		for _, n := range s.Nodes {
			link, err := net.Listen("tcp", "127.0.0.1:0")
			must.OK(t, err)
			t.Cleanup(func() { link.Close() })
			go procs.Delay(link, n.API, *delay)
			near, far = append(near, n.API), append(far, link.Addr().String())
		}
		s.near, s.far = strings.Join(near, ","), strings.Join(far, ",")
		return s
	}
	return start(), start(), chorale
}

// process is a running program.
type process struct {
	*exec.Cmd
	log    string
	exited chan struct{}
}

// startMirror starts chorale mirrors run. It is killed when the test ends.
func startMirror(t testing.TB, chorale string, args ...string) *process {
	p := &process{
		Cmd: exec.Command(chorale, append([]string{"mirrors", "run"}, args...)...),
		log: filepath.Join(t.TempDir(), "log"), exited: make(chan struct{}),
	}
	log, err := os.Create(p.log)
	must.OK(t, err)
	defer log.Close() // the process has its own file descriptor
	p.Stdout, p.Stderr = log, log
	p.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	must.OK(t, p.Start())
	go func() {
		_ = p.Wait() // see ProcessState
		close(p.exited)
	}()
	t.Cleanup(p.kill)
	return p
}

func (p *process) kill() {
	p.Process.Kill()
	<-p.exited
}

func (p *process) output() string {
	b, _ := os.ReadFile(p.log)
	return string(b)
}
