package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"chorale/jepsen/procs"
)

// child is a process that runs beside the nodes.
type child struct {
	cmd      *exec.Cmd
	stopping atomic.Bool
	exited   chan struct{}
}

// spawn starts a process, and appends its output to a file in the run's directory. The lines of a file whose name ends
// with ".log" go into the journal. If the process ends before stop is called, that ends the run.
func (r *rig) spawn(file string, cmd *exec.Cmd) (*child, error) {
	log, err := os.OpenFile(filepath.Join(r.dir, file), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Stderr = log
	if cmd.Stdout == nil {
		cmd.Stdout = log
	}
	if err := launch(cmd); err != nil {
		return nil, err
	}
	c := &child{cmd: cmd, exited: make(chan struct{})}
	go func() {
		defer close(c.exited)
		if err := cmd.Wait(); !c.stopping.Load() {
			r.abort(fmt.Errorf("%s has exited (%v): see %s", filepath.Base(cmd.Path), err, file))
		}
	}()
	return c, nil
}

// stop does nothing for nil.
func (c *child) stop() {
	if c == nil {
		return
	}
	c.stopping.Store(true)
	_ = c.cmd.Process.Signal(syscall.SIGTERM) // it fails if the process has exited
	defer time.AfterFunc(patience, func() { c.cmd.Process.Kill() }).Stop()
	<-c.exited
}

// environment returns the variables for a client with a token.
func (r *rig) environment(token string) []string {
	env := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	return append(env, "CHORALE_TOKEN="+r.tokens[token], "CHORALE_TLS_CA="+caOf(r.cluster))
}

func caOf(c *procs.Cluster) string { return c.Certs.Files("").CA }

// addresses returns one kind of address of all nodes.
func addresses(c *procs.Cluster, of func(*procs.Node) string) (all []string) {
	for _, n := range c.Nodes {
		all = append(all, of(n))
	}
	return all
}

func apiOf(n *procs.Node) string  { return n.API }
func httpOf(n *procs.Node) string { return n.HTTP }

// chorale runs a command as the operator.
func (r *rig) chorale(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, r.binary, args...)
	cmd.Env = append(r.environment("operator"), "CHORALE_ADDR="+strings.Join(addresses(r.cluster, apiOf), ","))
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	err := launch(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		last := output.Bytes()[max(0, output.Len()-1000):]
		return fmt.Errorf("chorale %s: %w: %s", args[0], err, bytes.TrimSpace(last))
	}
	return nil
}
