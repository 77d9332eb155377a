package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/jepsen/procs"

	"github.com/prometheus/procfs"
)

// heapShare is the part of its memory that a node gets as GOMEMLIMIT.
const heapShare = 0.7

// fortress is the cluster under attack. Its nodes require TLS and have a memory limit.
type fortress struct {
	*procs.Cluster
	root    *client.Client // has all rights
	tls     *tls.Config    // without a client certificate
	cgroups []string
}

func (f *fortress) start(ctx context.Context) (err error) {
	if err := f.Secure(); err != nil {
		return err
	}

	for _, n := range f.Nodes {
		n.Launch = func(cmd *exec.Cmd) error {
			cmd.Env = append(cmd.Env, fmt.Sprintf("GOMEMLIMIT=%.0fMiB", heapShare*float64(*memoryMiB)))
			if err := cmd.Start(); err != nil {
				return err
			}
			f.confine(cmd.Process.Pid)
			return nil
		}
	}

	files := f.Certs.Files(f.Nodes[0].Name)
	files.Cert, files.Key = "", ""
	f.tls, err = files.ClientConfig()
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := f.Start(ctx); err != nil {
		return err
	}
	f.root, err = procs.Dial(f.Nodes...)
	return err
}

// restart kills all nodes, and waits until they are ready again.
func (f *fortress) restart(ctx context.Context) error {
	for _, n := range f.Nodes {
		n.Kill() // report has said if it had ended before
	}
	ctx, cancel := context.WithTimeout(ctx, finishWait)
	defer cancel()
	return f.Start(ctx)
}

// confine moves a process into a new cgroup below that of this program, with the memory limit. It does nothing if the
// system doesn't allow that.
func (f *fortress) confine(pid int) {
	own, _ := os.ReadFile("/proc/self/cgroup")
	for _, version := range []struct{ line, mount, limit string }{
		{`(?m)^\d+:memory:(.*)$`, "/sys/fs/cgroup/memory", "memory.limit_in_bytes"},
		{`(?m)^0::(.*)$`, "/sys/fs/cgroup", "memory.max"},
	} {
		path := regexp.MustCompile(version.line).FindSubmatch(own)
		if path == nil {
			continue
		}

		dir := filepath.Join(version.mount, string(path[1]), fmt.Sprint("siege-", pid))
		if os.Mkdir(dir, 0o755) != nil {
			continue
		}
		if set(dir, version.limit, *memoryMiB<<20) == nil && set(dir, "cgroup.procs", int64(pid)) == nil {
			f.cgroups = append(f.cgroups, dir)
			return
		}
		os.Remove(dir)
	}
}

// set writes to a control file. It creates none, so it fails in an ordinary directory.
func set(dir, name string, value int64) error {
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = fmt.Fprint(file, value)
	return errors.Join(err, file.Close())
}

func (f *fortress) enforcement() string {
	if len(f.cgroups) == len(f.Nodes) {
		return "a cgroup and GOMEMLIMIT"
	}
	return "GOMEMLIMIT; no cgroup is available"
}

func (f *fortress) close() {
	if f.root != nil {
		f.root.Close()
	}
	f.Stop()
	for _, dir := range f.cgroups {
		os.Remove(dir)
	}
}

// token creates a token that has all rights for the filters.
func (f *fortress) token(ctx context.Context, name string, filters ...string) (secret string, err error) {
	rights := admin.Rights{Publish: filters, Subscribe: filters, Admin: filters}
	return admin.New(f.root).CreateToken(ctx, name, admin.TokenOptions{Rights: rights})
}

func (f *fortress) dial(token string, nodes ...*procs.Node) (*client.Client, error) {
	var addresses []string
	for _, n := range nodes {
		addresses = append(addresses, n.API)
	}
	o := client.Options{TLS: f.tls, Token: token, Nodes: client.GivenOnly, ConnectTimeout: -1, CloseTimeout: -1}
	o.OnWait = func(client.Wait) {} // attacks cause waits
	return client.Dial(addresses, o)
}

// stuckBytes is the only quota of the tenant "stuck", per second and node. Without it, the test would fill the disk.
const stuckBytes = 2 << 20

// plan prepares what the attackers need: tokens for the tenants whose clients misbehave, and costly messages for them
// to ask for.
func (f *fortress) plan(ctx context.Context) (p plan, err error) {
	p = plan{Duration: *duration, Sources: *sources, Only: *only, Secrets: map[string]string{}}
	for _, n := range f.Nodes {
		p.Nodes = append(p.Nodes, ports{n.API, n.HTTP, n.Raft, n.Gossip})
	}

	for _, tenant := range stuckTenants {
		p.Secrets[tenant], err = f.token(ctx, tenant, tenant+"/**", costlyFilter)
		if err != nil {
			return p, err
		}
	}

	p.UserTokens, err = f.userTokens(ctx)
	if err != nil {
		return p, err
	}

	publisher, err := f.root.Publisher(client.PublisherOptions{})
	if err != nil {
		return p, err
	}
	for _, m := range costlyMessages() {
		if _, err := publisher.Publish(ctx, m).Wait(ctx); err != nil {
			return p, err
		}
	}

	quota := admin.Quota{Token: "stuck", BytesPerSecond: stuckBytes}
	_, err = admin.New(f.root).SetQuota(ctx, quota)
	return p, errors.Join(publisher.Close(ctx), err)
}

// term returns the highest term of Raft that a node reports.
func (f *fortress) term(ctx context.Context) (term int64) {
	for _, n := range f.Nodes {
		s, _ := admin.New(f.root).Status(ctx, n.API) // report says if a node has ended
		term = max(term, int64(s.GetRaftTerm()))
	}
	return term
}

var closedLine = regexp.MustCompile(`(?m)^chorale_connections_closed_total\{reason="(\w+)"\} ([1-9]\S*)$`)

// report prints what the siege has cost each node. It fails if a node has ended, exceeded its memory, or had a panic.
func (f *fortress) report(ctx context.Context) (failed error) {
	for _, n := range f.Nodes {
		if err := f.reportNode(ctx, n); err != nil {
			failed = errors.Join(failed, fmt.Errorf("node %s: %w", n.Name, err))
		}
	}
	return failed
}

func (f *fortress) reportNode(ctx context.Context, n *procs.Node) error {
	select {
	case <-n.Exited():
		return errors.New("it has ended")
	default:
	}

	process, err := procfs.NewProc(n.PID())
	if err != nil {
		return err
	}
	status, statusErr := process.NewStatus()
	stat, statErr := process.Stat()
	metrics, metricsErr := f.metrics(ctx, n)
	if err := errors.Join(statusErr, statErr, metricsErr); err != nil {
		return err
	}

	peak := int64(status.VmHWM >> 20)
	closed := ""
	for _, m := range closedLine.FindAllStringSubmatch(metrics, -1) {
		closed += fmt.Sprintf(" %s=%s", m[1], m[2])
	}
	fmt.Printf("node %s: peak RSS %d MiB, %.0f s of CPU, connections closed:%s\n", n.Name, peak, stat.CPUTime(), closed)

	switch {
	case peak > *memoryMiB:
		return fmt.Errorf("it took %d MiB", peak)
	case !strings.Contains(metrics, "\nchorale_handler_panics_total 0\n"):
		return errors.New("a request caused a panic")
	}
	return nil
}

func (f *fortress) metrics(ctx context.Context, n *procs.Node) (string, error) {
	o, err := n.ClientOptions()
	if err != nil {
		return "", err
	}
	return request(ctx, o.TLS, "", "GET", "https://"+n.HTTP+"/metrics", "")
}

// request makes an HTTP request on a new connection, and returns the body of a successful response.
func request(ctx context.Context, config *tls.Config, token, method, url, content string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(content))
	if err != nil {
		return "", err
	}
	if token != "" {
		q.Header.Set("Authorization", "Bearer "+token)
	}

	r, err := (&http.Transport{TLSClientConfig: config.Clone(), DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		return "", err
	}
	defer r.Body.Close()

	body, err := io.ReadAll(r.Body)
	if err == nil && r.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s: %s", r.Status, body)
	}
	return string(body), err
}
