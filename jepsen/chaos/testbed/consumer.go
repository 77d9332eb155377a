//go:build linux

package testbed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/consumers"
	"chorale/jepsen/history"
)

// Consumers are processes, so that faults can kill and freeze them. The tool starts its own binary again with
// consumerVariable set, and init runs the consumer instead of main. Its events come back through a pipe, as JSON.

// ConsumerNames lists the consumers of a cluster. The first has the default timeout for its leases. The others have
// ShortTimeout, so that short faults outlast it. The last one uses JoinGroup instead of Consume.
// That one commits even if it knows that its lease is lost, so the cluster must fence it.
var ConsumerNames = []string{"c1", "c2", "c3"}

// ShortTimeout is the timeout of all consumers but the first.
const ShortTimeout = 2 * time.Second

// consumerVariable holds a consumerJob. It turns any program with this package into a consumer.
const consumerVariable = "CHAOS_CONSUMER"

type consumerJob struct {
	Member    consumers.Member
	Addresses []string
	CA, Token string
}

func init() {
	if job := os.Getenv(consumerVariable); job != "" {
		if err := runConsumer(job); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// runConsumer works until its standard input ends. It writes its events to the standard output.
func runConsumer(encoded string) error {
	var job consumerJob
	if err := json.Unmarshal([]byte(encoded), &job); err != nil {
		return err
	}

	dialer, err := traffic.NewDialer(job.CA, job.Token)
	if err != nil {
		return err
	}
	c, err := dialer.Dial(job.Addresses...)
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()

	job.Member.Report = func(e consumers.Event) {
		_ = json.NewEncoder(os.Stdout).Encode(e) // one write; if it fails, the tool has ended
	}
	return job.Member.Run(ctx, c)
}

// consumer controls a process that is a member of a consumer group. Package consumers has the work that it does.
type consumer struct {
	*Program
	rec *traffic.Record

	// These belong to the newest process. They change only when a fault ends.
	job   consumerJob
	stdin io.Closer
}

// StartConsumers starts the consumers. They record their events and errors in rec. The cluster must not be attached.
func (c *Cluster) StartConsumers(rec *traffic.Record, w history.Work) error {
	rec.Work(w)
	for i, name := range ConsumerNames {
		k := &consumer{rec: rec, job: consumerJob{CA: c.Dialer.CA, Token: c.Dialer.Token}}
		k.job.Member = consumers.Member{Work: w, Manual: i == len(ConsumerNames)-1}
		if i > 0 {
			k.job.Member.Timeout = ShortTimeout
		}
		for _, n := range c.Nodes {
			k.job.Addresses = append(k.job.Addresses, n.proc.API)
		}

		var err error
		k.Program, err = c.newProgram(name, k.launchMember)
		if err != nil {
			return err
		}
		c.consumers = append(c.consumers, k)
		if err := k.Start(); err != nil {
			return err
		}
	}
	return nil
}

// AwaitConsumers waits until the consumers have caught up; see consumers.Await.
func (c *Cluster) AwaitConsumers(ctx context.Context) error {
	var running []string
	for _, k := range c.consumers {
		if k.Runs() {
			running = append(running, k.job.Member.Name)
		}
	}

	first := c.consumers[0]
	return consumers.Await(ctx, c.Client, &first.rec.Recorder, first.job.Member.Work, running)
}

// StopConsumers asks the consumers to stop, and waits for them. If ctx ends first, it kills them.
func (c *Cluster) StopConsumers(ctx context.Context) (err error) {
	for _, k := range c.consumers {
		if p := k.running(); p != nil && k.stdin.Close() == nil && !wait.For(ctx, p.ended) {
			err = errors.Join(err, fmt.Errorf("%s doesn't stop: %w", k.job.Member.Name, ctx.Err()))
		}
		k.Kill()
	}
	return err
}

func (k *consumer) launchMember() (*process, error) {
	member := fmt.Sprintf("%s.%d", k.Name, k.starts)
	k.job.Member.Name = member
	encoded, err := json.Marshal(k.job)
	if err != nil {
		return nil, err
	}

	life, kill := context.WithCancel(context.Background())
	p := &process{cmd: exec.CommandContext(life, "/proc/self/exe"), kill: kill, ended: make(chan struct{})}
	p.signal = func(s syscall.Signal) { _ = p.cmd.Process.Signal(s) } // it may just have exited
	p.cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	p.cmd.Env = append(p.cmd.Env, consumerVariable+"="+string(encoded))
	var stderr bytes.Buffer
	p.cmd.Stderr = &stderr

	k.stdin, err = p.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}

	if err := launch(k.host, p.cmd); err != nil {
		return nil, err
	}

	go func() {
		defer close(p.ended)
		for events := json.NewDecoder(stdout); ; {
			var e consumers.Event
			if events.Decode(&e) != nil {
				break
			}
			e.Record(&k.rec.Recorder)
		}

		if err := p.cmd.Wait(); err != nil && life.Err() == nil {
			k.rec.Fail(fmt.Errorf("the consumer %s exited: %w: %.2000s", member, err, strings.TrimSpace(stderr.String())))
		}
	}()
	return p, nil
}
