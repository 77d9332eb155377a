//go:build linux

package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
)

// A run also tests backups. It updates and verifies one backup again and again during the faults, and restores it in
// the end. The judge gets the restored messages.

// backupPause is the time between two backups.
const backupPause = 2 * time.Second

// FirstSeq is where a restored or recovered stream continues. By default, chorale derives that from the clock, and
// refuses if the fault clock has left timestamps in the future.
const FirstSeq = "1000000000000"

func (c *Cluster) backupDir() string { return filepath.Join(c.options.Dir, "backup") }

// binary returns the path of the node's current binary. An upgrade changes it.
func (n *Node) binary() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.proc.Binary
}

// command runs chorale with the tool's token instead of the user's variables and contexts, and returns its output.
func (c *Cluster) command(ctx context.Context, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, c.Nodes[0].binary(), args...)
	var errs strings.Builder
	cmd.Stderr = &errs
	cmd.SysProcAttr = ownGroup()

	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	config, _ := filepath.Abs(c.options.Dir) // if it fails, so does the command
	cmd.Env = append(cmd.Env, "XDG_CONFIG_HOME="+config)
	cmd.Env = append(cmd.Env, c.Dialer.Env()...)
	if c.options.Objects {
		cmd.Env = append(cmd.Env, bucketKeys...)
	}

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("chorale %s: %w: %s", args[0], err, strings.TrimSpace(errs.String()))
	}
	return out, nil
}

// backUp updates the backup, and verifies it. A fault may make the update fail, but the earlier backup must
// then still be intact.
func (c *Cluster) backUp(ctx context.Context) error {
	var addresses []string
	for _, n := range c.Nodes {
		addresses = append(addresses, n.proc.API)
	}
	_, failed := c.command(ctx, "backup", c.backupDir(), "--addr", strings.Join(addresses, ","))
	if failed != nil && len(c.backups) == 0 { // there is nothing to verify yet
		return failed
	}

	var b judge.Backup
	out, err := c.command(context.WithoutCancel(ctx), "backup", "verify", c.backupDir(), "--json")
	if err == nil {
		err = json.Unmarshal(out, &struct {
			Seq *uint64 `json:"seq"`
		}{&b.Seq})
	}
	b.At = c.options.Now()
	if err != nil {
		b.Damage = err.Error()
	}

	c.backups = append(c.backups, b)
	return failed
}

// KeepBackup regularly updates and verifies a backup, until ctx ends.
func (c *Cluster) KeepBackup(ctx context.Context) {
	for pause := backupPause / 2; wait.Sleep(ctx, pause); pause = backupPause {
		_ = c.backUp(ctx) // it may fail during a fault
	}
}

// RestoreBackup updates the backup for the last time, starts a new cluster of one node from it, and reads all messages.
// It also returns all verifications of the backup. Call it after KeepBackup has returned, with the result of Inspect.
func (c *Cluster) RestoreBackup(ctx context.Context, nodes []judge.Node) (out judge.Restored, _ []judge.Backup) {
	for _, n := range nodes {
		if n.Unchecked != "" { // the cluster hasn't recovered, so a failed backup would prove nothing
			return judge.Restored{Unchecked: n.Name + " couldn't be inspected"}, c.backups
		}
	}

	if err := admin.Eventually(ctx, func() error { return c.backUp(ctx) }); err != nil {
		return judge.Restored{Unchecked: err.Error()}, c.backups
	}

	switch err := c.restore(ctx, &out); {
	case ctx.Err() != nil:
		out.Unchecked = errors.Join(err, ctx.Err()).Error()
	case err != nil:
		out.Error = err.Error()
	}
	return out, c.backups
}

func (c *Cluster) restore(ctx context.Context, out *judge.Restored) error {
	n, err := c.newNode("restored", c.network.spareHost)
	if err != nil {
		return err
	}

	p := n.proc
	p.Binary = c.Nodes[0].binary()
	// Without arguments, Rejoin clears the addresses to join. So the node doesn't contact the old cluster.
	p.Rejoin()
	_, err = c.command(ctx, "restore", c.backupDir(), "--id", p.Name, "--data", p.Dir, "--first-seq", FirstSeq)
	if err != nil {
		return err
	}

	if err := p.Start(); err != nil {
		return err
	}
	defer p.Kill()
	if err := p.AwaitReady(ctx, 0); err != nil {
		return err
	}

	rec := traffic.NewRecord(c.options.Root, c.Dialer)
	_, err = rec.Session(ctx, rec.FinalReader(1), true, p)
	for _, r := range rec.History().Reads {
		out.Messages = append(out.Messages, r.Messages...)
	}
	return err
}
