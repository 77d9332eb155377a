package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

// startPrometheus starts a Prometheus that scrapes both clusters, and evaluates the unchanged alert rules.
func (r *rig) startPrometheus(ctx context.Context) error {
	if r.alerts == "" {
		return nil
	}
	type object = map[string]any
	job := func(name string, c *procs.Cluster, token string) object {
		return object{
			"job_name": name, "scheme": "https", "tls_config": object{"ca_file": caOf(c)},
			"authorization":  object{"credentials": r.tokens[token]},
			"static_configs": []object{{"targets": addresses(c, httpOf)}},
		}
	}
	rules, err := os.ReadFile(r.alerts)
	if err != nil {
		return err
	}
	config, err := json.Marshal(object{ // JSON is YAML
		"global":         object{"scrape_interval": "15s", "evaluation_interval": "15s"},
		"rule_files":     []string{"alerts.yaml"},
		"scrape_configs": []object{job("chorale", r.cluster, "prometheus"), job("chorale-target", r.target, "target")},
	})
	if err != nil {
		return err
	}
	file := filepath.Join(r.data, "prometheus.yaml")
	ports, err := procs.FreePorts(1)
	err = errors.Join(err, os.WriteFile(file, config, 0o600),
		os.WriteFile(filepath.Join(r.data, "alerts.yaml"), rules, 0o600))
	if err != nil {
		return err
	}
	r.alertsURL = "http://" + ports[0] + "/api/v1/rules"
	cmd := exec.Command("prometheus", "--config.file", file, "--web.listen-address", ports[0],
		"--storage.tsdb.path", filepath.Join(r.data, "prometheus"))
	r.prometheus, err = r.spawn("prometheus.out", cmd)
	if err != nil {
		return err
	}
	r.say("Prometheus is at http://%s", ports[0])
	return wait.Retry(ctx, retryEvery, func() error { return r.readAlerts(ctx) })
}

// readAlerts passes the pending and the firing alerts to the journal.
func (r *rig) readAlerts(ctx context.Context) error {
	if r.prometheus == nil {
		return nil
	}
	body, err := r.get(ctx, r.alertsURL, "")
	if err != nil {
		return err
	}
	return r.noteAlerts(body)
}

// looksBack has the alerts that the planned faults may cause, and for how long their rules remember a fault.
var looksBack = map[string]time.Duration{
	"ChoraleFrequentElections": 30 * time.Minute,
	"ChoraleGroupStuck":        time.Minute,
	"ChoralePublishesFail":     5 * time.Minute,
	"ChoralePublishesSlow":     5 * time.Minute,
}

// noteAlerts reads an answer of Prometheus's /api/v1/rules.
func (j *journal) noteAlerts(body []byte) error {
	var answer struct {
		Data struct {
			Groups []struct {
				Rules []struct {
					Name, Health, LastError string
					Alerts                  []struct {
						State       string
						Annotations struct{ Summary string }
					}
				}
			}
		}
	}
	if err := json.Unmarshal(body, &answer); err != nil {
		return err
	}
	evaluated := 0
	for _, group := range answer.Data.Groups {
		for _, rule := range group.Rules {
			switch rule.Health {
			case "ok":
				evaluated = 1
			case "err":
				j.note(kindWrong, rule.Name, rule.LastError, j.now())
			}
			for _, alert := range rule.Alerts {
				kind := kindPending
				if alert.State == "firing" {
					kind = kindAlert
				}
				j.note(kind, rule.Name, alert.Annotations.Summary, j.now()-looksBack[rule.Name])
			}
		}
	}
	j.did("look at the alerts", evaluated)
	return nil
}

// get returns the body of a successful response.
func (r *rig) get(ctx context.Context, url, secret string) ([]byte, error) {
	return fetch(ctx, r.web, url, secret)
}

func fetch(ctx context.Context, c *http.Client, url, secret string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	r, err := send(c, q, secret)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	return io.ReadAll(r.Body)
}

// send sends a request with a token. A status other than 200 and 201 is an error.
func send(c *http.Client, q *http.Request, secret string) (*http.Response, error) {
	if secret != "" {
		q.Header.Set("Authorization", "Bearer "+secret)
	}
	r, err := c.Do(q)
	if err != nil || r.StatusCode == http.StatusOK || r.StatusCode == http.StatusCreated {
		return r, err
	}
	defer r.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(r.Body, 500)) // the status says enough
	return nil, fmt.Errorf("status %d: %s", r.StatusCode, bytes.TrimSpace(body))
}
