//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/certs"
	"chorale/internal/human"
	"chorale/internal/textfile"
	"chorale/jepsen/chaos"
	"chorale/jepsen/chaos/report"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"

	"github.com/spf13/cobra"
)

// setup holds the flags that say where scenarios run. Only the credentials for an attached cluster can also come from
// the environment. Its addresses never do, so the tool can't break a cluster by accident.
type setup struct {
	chaos.Options
	attach     []string
	hooks, out string
	tls        certs.Files
	app        testbed.Application
	json       bool
}

// Each report shows a command that repeats its run. The variable repeated lists the flags that are
// copied into that command.
var repeated = []string{
	"load", "check", "binary", "other", "attach", "hooks", "tls-ca", "tls-cert", "tls-key", "settle", "alerts",
}

func (s *setup) addFlags(cmd *cobra.Command) {
	s.Settle = time.Minute
	f := cmd.Flags()
	f.SortFlags = false
	f.StringVar(&s.Binary, "binary", "", "the chorale `file` to test (default: next to this program, or in PATH)")
	f.StringVar(&s.Other, "other", "", "a chorale `file` of another version, for the upgrade fault")
	f.Var(cli.PositiveDuration(&s.Settle), "settle", "how long the cluster may take to recover")
	f.StringVar(&s.Alerts, "alerts", "", "`file` with Prometheus rules that must not fire during the soak")
	f.StringVar(&s.out, "out", "chaos-runs", "`directory` for reports and logs")
	f.BoolVar(&s.json, "json", false, "print JSON")
	f.StringArrayVar(&s.app.Exec, "exec", nil, "run your own `command`; see 'chorale-chaos help application'")
	f.StringVar(&s.app.Load, "load", "", "`command` that gives your application work until the faults end")
	f.StringVar(&s.app.Check, "check", "", "`command` that checks your application after the faults")
	f.Var(&cli.Addresses{List: &s.attach}, "attach", "test this cluster; see 'chorale-chaos help attach'")
	f.StringVar(&s.hooks, "hooks", "", "`file` with commands that control the attached cluster")
	f.StringVar(&s.tls.CA, "tls-ca", "", "`file` with the attached cluster's CA (default: CHORALE_TLS_CA)")
	f.StringVar(&s.tls.Cert, "tls-cert", "", "`file` with a client certificate for the attached cluster")
	f.StringVar(&s.tls.Key, "tls-key", "", "`file` with the private key of --tls-cert")
	cli.AddYes(cmd)
}

// refuse returns a usage error if one of the flags is set.
func refuse(cmd *cobra.Command, why string, flags ...string) error {
	for _, name := range flags {
		if cmd.Flags().Changed(name) {
			return cli.Usagef("--%s %s", name, why)
		}
	}
	return nil
}

// prepare completes the options from the flags. Unless the cluster is attached, it then runs the whole command again in
// private namespaces. In the original process, it returns the exit code of that run as an error.
func (s *setup) prepare(cmd *cobra.Command) (err error) {
	s.Progress = func(at time.Duration, text string) {
		fmt.Fprintf(cmd.ErrOrStderr(), "%7.1f s  %s\n", at.Seconds(), text)
	}

	if err := cmp.Or(s.prepareApplication(cmd), s.checkAlerts()); err != nil {
		return err
	}

	if len(s.attach) > 0 {
		if err := refuse(cmd, "has no effect with --attach", "binary", "other", "nodes"); err != nil {
			return err
		}
		return s.prepareAttach(cmd.Context())
	}
	if err := refuse(cmd, "needs --attach", "hooks", "tls-ca", "tls-cert", "tls-key"); err != nil {
		return err
	}

	if s.Binary == "" {
		self, _ := os.Executable()
		s.Binary, err = exec.LookPath(filepath.Join(filepath.Dir(self), "chorale"))
		if err != nil {
			s.Binary, err = exec.LookPath("chorale")
		}
		if err != nil {
			return cli.Usagef("there is no chorale next to this program or in PATH: use --binary")
		}
	}

	for _, binary := range []*string{&s.Binary, &s.Other} {
		if *binary != "" {
			*binary, _ = filepath.Abs(*binary) // if it fails, so does LookPath
			if _, err := exec.LookPath(*binary); err != nil {
				return &cli.UsageError{Err: err}
			}
		}
	}
	return enter()
}

// checkAlerts finds mistakes before the run, because Prometheus starts only after the faults.
func (s *setup) checkAlerts() error {
	if s.Alerts == "" {
		return nil
	}
	if _, err := os.Stat(s.Alerts); err != nil {
		return cli.Usagef("--alerts: %w", err)
	}
	if _, err := exec.LookPath("prometheus"); err != nil {
		return cli.Usagef("--alerts needs prometheus, which isn't in PATH: install it, or leave out the flag")
	}
	return nil
}

func (s *setup) prepareApplication(cmd *cobra.Command) error {
	switch {
	case len(s.app.Exec) == 0:
		return refuse(cmd, "needs --exec", "load", "check")
	case strings.TrimSpace(s.app.Check) == "":
		return cli.Usagef("--exec needs --check, or the run would prove nothing: see 'chorale-chaos help application'")
	}

	s.Application = &s.app
	return nil
}

// prepareCredentials finds the credentials for the attached cluster in the same way as the command chorale. The
// application gets them as variables, because it sees neither the user's contexts nor the config file.
func (s *setup) prepareCredentials(ctx context.Context) (traffic.Dialer, error) {
	connection, err := cli.ConnectionTo(s.attach, s.tls)
	if err != nil {
		return traffic.Dialer{}, err
	}
	o, err := connection.WithCredentials(client.Options{})
	if err != nil {
		return traffic.Dialer{}, err
	}

	token := o.Token
	if signedIn := o.TokenSource != nil && connection.TokenFile == ""; signedIn { // with "chorale login"
		if token, err = o.TokenSource(ctx); err != nil {
			return traffic.Dialer{}, err
		}
	}
	for flag, value := range map[string]string{
		"token":      token,
		"token-file": connection.TokenFile,
		"tls-ca":     connection.TLS.CA,
		"tls-cert":   connection.TLS.Cert,
		"tls-key":    connection.TLS.Key,
	} {
		if value != "" {
			s.app.Env = append(s.app.Env, cli.EnvName(flag)+"="+value)
		}
	}
	return traffic.Dialer{TLS: o.TLS, Token: o.Token, TokenSource: o.TokenSource}, nil
}

func (s *setup) prepareAttach(ctx context.Context) error {
	dialer, err := s.prepareCredentials(ctx)
	if err != nil {
		return err
	}

	var text string
	if s.hooks != "" {
		if text, err = textfile.Read(s.hooks, textfile.SettingsBytes); err != nil {
			return &cli.UsageError{Err: err}
		}
	}
	hooks, err := testbed.ParseHooks(text)
	if err != nil {
		return cli.Usagef("%s: %w", s.hooks, err)
	}

	dir, err := filepath.Abs(filepath.Dir(s.hooks))
	s.Attach = &testbed.Attachment{Addresses: s.attach, Hooks: hooks, HooksDir: dir, Dialer: dialer}
	return err
}

// confirm asks before the first run on an attached cluster.
func (s *setup) confirm(cmd *cobra.Command) error {
	if s.Attach == nil {
		return nil
	}
	return cli.Confirm(cmd,
		fmt.Sprintf("Publish test messages to the cluster at %s, and break it?", strings.Join(s.attach, ", ")))
}

// run runs a planned scenario in a new directory, and saves the result there. The data directories remain if an
// invariant has failed or is unknown. Like chaos.Run, it can return both a run and an error.
func (s *setup) run(cmd *cobra.Command, plan scenario.Scenario) (r *report.Run, dir string, err error) {
	if err := os.MkdirAll(s.out, 0o755); err != nil {
		return nil, "", err
	}
	if dir, err = os.MkdirTemp(s.out, time.Now().Format("20060102-150405-")); err != nil {
		return nil, "", err
	}

	r, err = chaos.Run(cmd.Context(), plan, dir, s.Options)
	if r == nil {
		return nil, dir, fmt.Errorf("%w\nThe logs are in %s", err, dir)
	}

	r.Command = s.command(cmd, filepath.Join(dir, report.ScenarioFile))
	if err == nil && r.Judgment.Outcome == judge.Passed {
		err = chaos.RemoveData(dir)
	}
	s.link(dir)
	return r, dir, errors.Join(err, r.Save(dir))
}

// link makes "latest" point to a run. It ignores errors, because the link is only a convenience.
func (s *setup) link(dir string) {
	latest := filepath.Join(s.out, "latest")
	if rel, err := filepath.Rel(s.out, dir); err == nil {
		_ = os.Remove(latest)
		_ = os.Symlink(rel, latest)
	}
}

// command returns the command that runs a scenario file in the same way.
func (s *setup) command(cmd *cobra.Command, file string) string {
	// Name the program as the user did, because it may not be in PATH.
	words := []string{human.Word(os.Args[0]), "run", human.Word(file)}
	for _, line := range s.app.Exec {
		words = append(words, "--exec", human.Word(line))
	}
	for _, name := range repeated {
		if f := cmd.Flag(name); f.Value.String() != f.DefValue {
			words = append(words, "--"+name, human.Word(f.Value.String()))
		}
	}
	return strings.Join(words, " ")
}
