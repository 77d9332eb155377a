//go:build linux

// Package soak watches a cluster that runs under load and without faults. It samples the resources that nodes and
// clients can leak, and lets a real Prometheus evaluate alert rules. Package judge gives the verdicts.
package soak

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
)

const (
	sampleEvery    = 5 * time.Second
	requestTimeout = 30 * time.Second
)

// Node is a node on this machine. It must run with --pprof.
type Node struct {
	Name   string
	HTTP   string         // address
	Dir    string         // data directory
	PID    func() int     // returns 0 while the node is down
	Dialer traffic.Dialer // has the CA and the token
}

// Options describe a soak.
type Options struct {
	Nodes    []Node
	Duration time.Duration
	Rules    string // a file with alert rules; "" starts no Prometheus
	Dir      string // for the profiles and the files of Prometheus
	Now      func() time.Duration
	Logf     func(format string, args ...any)
}

// Run watches the nodes for o.Duration, or until ctx ends. It fails only if Prometheus doesn't start. If samples are
// missing, the judge notices that.
func Run(ctx context.Context, o Options) (*judge.Soak, error) {
	s := &judge.Soak{}

	var p *prometheus
	if o.Rules != "" {
		s.Alerts = &judge.Alerts{}

		var err error
		p, err = startPrometheus(ctx, o)
		if err != nil && ctx.Err() != nil {
			return s, nil // the run has ended early, and must still be judged
		}
		if err != nil {
			return nil, fmt.Errorf("start Prometheus: %w", err)
		}
		defer p.stop()
	}

	o.saveProfiles(ctx, "start")
	before := pids(o.Nodes)
	s.Began = o.Now()

	wait.Until(ctx, sampleEvery, func() bool {
		if values, err := measure(ctx, o.Nodes); err != nil {
			o.Logf("can't sample the resources: %v", err)
		} else {
			s.Usage = append(s.Usage, judge.Usage{At: o.Now(), Values: values})
		}

		if p != nil {
			if err := p.poll(ctx, s.Alerts); err != nil {
				o.Logf("can't check the alerts: %v", err)
			}
		}
		return o.Now()-s.Began >= o.Duration
	})

	s.Ended = o.Now()
	s.Restarted = !slices.Equal(before, pids(o.Nodes))
	o.saveProfiles(ctx, "end")
	return s, nil
}

func pids(nodes []Node) (out []int) {
	for _, n := range nodes {
		out = append(out, n.PID())
	}
	return out
}

// profiles has the paths that show the cause of a leak, by the names of their files.
var profiles = map[string]string{
	"heap.pprof":     "/debug/pprof/heap?gc=1",
	"goroutines.txt": "/debug/pprof/goroutine?debug=1",
	"metrics.txt":    "/metrics",
}

func (o Options) saveProfiles(ctx context.Context, moment string) {
	for _, n := range o.Nodes {
		for suffix, path := range profiles {
			name := fmt.Sprintf("%s-%s-%s", n.Name, moment, suffix)
			body, err := n.get(ctx, path)
			if err == nil {
				err = os.WriteFile(filepath.Join(o.Dir, name), body, 0o600)
			}
			if err != nil && ctx.Err() == nil {
				o.Logf("can't save %s: %v", name, err)
			}
		}
	}
}

func (n Node) scheme() string {
	if n.Dialer.TLS == nil {
		return "http"
	}
	return "https"
}

func (n Node) get(ctx context.Context, path string) ([]byte, error) {
	return get(ctx, n.scheme()+"://"+n.HTTP+path, n.Dialer)
}

// get returns the body of a successful response.
func get(ctx context.Context, url string, credentials traffic.Dialer) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	if credentials.Token != "" {
		request.Header.Set("Authorization", "Bearer "+credentials.Token)
	}

	// This transport ignores the user's proxy, which can't reach the private network.
	direct := &http.Transport{TLSClientConfig: credentials.TLS, DisableKeepAlives: true}
	response, err := (&http.Client{Transport: direct, Timeout: requestTimeout}).Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("get %s: %s", request.URL, response.Status)
	}
	return io.ReadAll(response.Body)
}
