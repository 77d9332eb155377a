//go:build linux

package soak

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

const startTimeout = 2 * time.Minute

// prometheus is a process that scrapes the nodes, and evaluates the alert rules.
// A soak has load but no faults, so any alert that fires is recorded as a problem for the judge.
type prometheus struct {
	Options
	address string
	stop    func()
}

// startPrometheus returns when the rules have been evaluated with the metrics of all nodes.
func startPrometheus(ctx context.Context, o Options) (*prometheus, error) {
	config, err := writeConfig(o)
	if err != nil {
		return nil, err
	}
	addresses, err := procs.FreePorts(1)
	if err != nil {
		return nil, err
	}
	log, err := os.Create(filepath.Join(o.Dir, "prometheus.log"))
	if err != nil {
		return nil, err
	}
	defer log.Close() // the process has its own file descriptor

	cmd := exec.CommandContext(ctx, "prometheus", "--config.file", config, "--web.listen-address", addresses[0],
		"--storage.tsdb.path", filepath.Join(o.Dir, "prometheus"))
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := netns.Start(cmd); err != nil {
		return nil, err
	}

	running, exited := context.WithCancel(context.Background())
	go func() {
		_ = cmd.Wait() // the log has the reason
		exited()
	}()
	p := &prometheus{Options: o, address: addresses[0], stop: func() {
		_ = cmd.Process.Kill() // it may have exited
		<-running.Done()
	}}

	if err := p.awaitReady(running); err != nil {
		if running.Err() != nil {
			err = errors.New("it has exited")
		}
		p.stop()
		return nil, fmt.Errorf("%w: see %s", err, log.Name())
	}
	return p, nil
}

// writeConfig returns the path of a new configuration file. It has JSON, which is valid YAML.
func writeConfig(o Options) (string, error) {
	rules, err := filepath.Abs(o.Rules)
	if err != nil {
		return "", err
	}
	var targets []string
	for _, n := range o.Nodes {
		targets = append(targets, n.HTTP)
	}

	type object = map[string]any
	job := object{"job_name": "chorale", "static_configs": []object{{"targets": targets}}}
	if n := o.Nodes[0]; n.Dialer.TLS != nil { // all nodes accept the same credentials
		ca, err := filepath.Abs(n.Dialer.CA)
		if err != nil {
			return "", err
		}
		job["scheme"] = n.scheme()
		job["tls_config"] = object{"ca_file": ca}
		job["authorization"] = object{"credentials": n.Dialer.Token}
	}

	config, err := json.Marshal(object{
		"global":         object{"scrape_interval": sampleEvery.String(), "evaluation_interval": sampleEvery.String()},
		"rule_files":     []string{rules},
		"scrape_configs": []object{job},
	})
	if err != nil {
		return "", err
	}

	file := filepath.Join(o.Dir, "prometheus.yaml")
	return file, os.WriteFile(file, config, 0o600)
}

func (p *prometheus) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	if err := wait.Retry(ctx, time.Second, func() error { return p.checkTargets(ctx) }); err != nil {
		return err
	}

	scraped := time.Now()
	return wait.Retry(ctx, time.Second, func() error {
		rules, err := p.rules(ctx)
		for _, r := range rules {
			if r.LastEvaluation.Before(scraped) {
				return fmt.Errorf("the rule %s hasn't been evaluated", r.Name)
			}
		}
		return err
	})
}

// poll adds the current state of the rules to the evidence.
func (p *prometheus) poll(ctx context.Context, a *judge.Alerts) error {
	rules, err := p.rules(ctx)
	if err != nil {
		return err
	}

	a.Rules = len(rules)
	for _, r := range rules {
		for _, text := range r.problems() {
			if !slices.ContainsFunc(a.Problems, func(n history.Note) bool { return n.Text == text }) {
				a.Problems = append(a.Problems, history.Note{At: p.Now(), Text: text})
				p.Logf("%s", text)
			}
		}
	}

	// Silent rules prove nothing while they get no metrics.
	if err := p.checkTargets(ctx); err != nil {
		return err
	}
	a.Polls = append(a.Polls, p.Now())
	return nil
}

// rule is the state of a rule, as the API of Prometheus returns it.
type rule struct {
	Name           string
	LastError      string
	LastEvaluation time.Time
	Alerts         []struct {
		State  string
		Labels json.RawMessage
	}
}

func (r rule) problems() (texts []string) {
	if r.LastError != "" {
		texts = append(texts, fmt.Sprintf("%s can't be evaluated: %s", r.Name, r.LastError))
	}
	for _, alert := range r.Alerts {
		if alert.State == "firing" {
			texts = append(texts, fmt.Sprintf("%s fires: %s", r.Name, alert.Labels))
		}
	}
	return texts
}

func (p *prometheus) rules(ctx context.Context) (rules []rule, err error) {
	var data struct{ Groups []struct{ Rules []rule } }
	err = p.call(ctx, "rules", &data)
	for _, g := range data.Groups {
		rules = append(rules, g.Rules...)
	}
	return rules, err
}

// checkTargets returns an error unless the last scrape of each node has succeeded.
func (p *prometheus) checkTargets(ctx context.Context) error {
	var data struct{ Result []any }
	if err := p.call(ctx, "query?query=up==1", &data); err != nil {
		return err
	}
	if len(data.Result) < len(p.Nodes) {
		return fmt.Errorf("only %d of %d nodes were scraped", len(data.Result), len(p.Nodes))
	}
	return nil
}

// call decodes the field "data" of an answer of the API.
func (p *prometheus) call(ctx context.Context, path string, data any) error {
	body, err := get(ctx, "http://"+p.address+"/api/v1/"+path, traffic.Dialer{})
	if err != nil {
		return err
	}
	return json.Unmarshal(body, &struct{ Data any }{data})
}
