//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"chorale/client"
	clientadmin "chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/check/judge"
)

// Application is the user's application, as shell commands. It takes the place of the tool's consumers.
// With it, users test their own code under faults. A Program is a process that faults can kill, pause and cut off.
type Application struct {
	Exec  []string // each is a Program, which runs until the check has ended
	Load  string   // runs until the faults have ended, or ""
	Check string   // runs once; it exits with 0 if the application has done its work correctly
	Env   []string // further variables for all commands
}

// The names of the commands that no fault hits.
const (
	loadName  = "load"
	checkName = "check"
)

const (
	// restartWait is the time between a failure of a command and its next start.
	restartWait = 500 * time.Millisecond
	// startTime is how long a command must run before it counts as started. A wrong path or flag ends it sooner.
	startTime = 2 * time.Second
	// maxFailures is how often a command may fail before the first fault.
	maxFailures = 5
	// stopWait is how long a command may take to handle SIGTERM after the check.
	stopWait = 2 * time.Second
	// outputBytes is how much of the end of a command's output goes into the report.
	outputBytes = 4 << 10
)

// RunningApplication is an Application in one run.
type RunningApplication struct {
	cluster  *Cluster
	env      []string
	notef    func(format string, args ...any)
	commands []*command
	before   uint64 // the last seq of the stream before the application started, and later before the faults
}

// command is one command of an application.
type command struct {
	*Program
	app      *RunningApplication
	stopped  atomic.Bool // the tool has asked it to end
	failures atomic.Int32
	result   judge.Command // each process updates it before it counts as ended
	phases   []judge.Phase // guarded by mu
	inputs   inputs        // only counted for the commands of Application.Exec
}

// StartApplication starts the commands of Config.Application, except for the check. python is the directory of the
// Python client, or "". notef is called when a command ends by itself.
func (c *Cluster) StartApplication(
	ctx context.Context, python string, notef func(string, ...any),
) (*RunningApplication, error) {
	config := c.config.Application
	a := &RunningApplication{cluster: c, notef: notef}
	err := a.countFromNow(ctx)

	for i, name := range c.config.Programs() {
		err = errors.Join(err, a.add(name, config.Exec[i]))
	}
	if config.Load != "" {
		err = errors.Join(err, a.add(loadName, config.Load))
	}
	if err := errors.Join(err, a.add(checkName, config.Check)); err != nil {
		return nil, err
	}

	a.env, err = a.environment(python)
	if err != nil {
		return nil, err
	}

	for _, k := range a.commands {
		if k.Name != checkName {
			err = errors.Join(err, k.Start())
			c.watching.Go(func() { k.sample(c.watch) })
		}
	}
	for _, k := range a.programs() {
		c.watching.Go(func() {
			for wait.Sleep(c.watch, inputSampleEvery) {
				k.sampleInputs(c.watch)
			}
		})
	}
	return a, err
}

// programs returns the commands of Application.Exec.
func (a *RunningApplication) programs() []*command {
	return a.commands[:len(a.cluster.config.Application.Exec)]
}

func (a *RunningApplication) add(name, line string) (err error) {
	k := &command{app: a, result: judge.Command{Name: name, Line: line}}
	k.Program, err = a.cluster.newProgram(name, k.launchShell)
	a.commands = append(a.commands, k)
	return err
}

// command returns the command with the given name, or nil.
func (a *RunningApplication) command(name string) *command {
	for _, k := range a.commands {
		if k.Name == name {
			return k
		}
	}
	return nil
}

// environment creates the application's directory, and returns its variables. The user's own settings and contexts for
// Chorale are left out, because they may lead to a real cluster.
func (a *RunningApplication) environment(python string) ([]string, error) {
	c := a.cluster
	run, err := filepath.Abs(c.options.Dir)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(run, "application")
	bin := filepath.Join(run, "bin")
	if err := os.Mkdir(dir, 0o750); err != nil {
		return nil, err
	}

	env := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	set := func(name, separator string, values ...string) {
		values = slices.DeleteFunc(values, func(v string) bool { return v == "" })
		env = append(env, name+"="+strings.Join(values, separator))
	}

	var apis, https []string
	for _, p := range c.Procs() {
		apis = append(apis, p.API)
		https = append(https, p.HTTP)
	}
	env = append(env, "CHAOS_DIR="+dir, "XDG_CONFIG_HOME="+run, "PYTHONUNBUFFERED=1")
	set("CHORALE_ADDR", ",", apis...)
	for _, k := range a.commands {
		address := "127.0.0.1"
		if k.host != nil {
			address = k.host.Addr().String()
		}
		env = append(env, "CHAOS_"+strings.ToUpper(k.Name)+"="+address)
	}

	if python != "" {
		set("PYTHONPATH", ":", os.Getenv("PYTHONPATH"), python)
	}
	if c.config.Attach == nil {
		set("CHAOS_HTTP", " ", https...)
		set("PATH", ":", bin, os.Getenv("PATH"))
		err = errors.Join(os.Mkdir(bin, 0o750), os.Symlink(c.config.Binary, filepath.Join(bin, "chorale")))
	}
	return append(env, c.config.Application.Env...), err
}

func (k *command) logFile() string { return filepath.Join(k.cluster.options.Dir, k.Name+".log") }

func (k *command) launchShell() (*process, error) {
	log, err := os.OpenFile(k.logFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	// The keeper runs the shell. It reads the signals from its input, and kills the command when the input ends.
	life, kill := context.WithCancel(context.Background())
	p := &process{cmd: helperCommand(keeperName, k.Name, k.result.Line), kill: kill, ended: make(chan struct{})}
	p.started = k.cluster.options.Now()
	p.cmd.Env = append(slices.Clone(k.app.env), "CHAOS_NAME="+k.Name)
	p.cmd.Stdout, p.cmd.Stderr = log, log
	signals, err := p.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	p.signal = func(s syscall.Signal) { _, _ = signals.Write([]byte{byte(s)}) } // the keeper may just have exited
	context.AfterFunc(life, func() { signals.Close() })

	if err := launch(k.host, p.cmd); err != nil {
		return nil, err
	}

	go func() {
		began := time.Now()
		err := p.cmd.Wait()
		killed := life.Err() != nil || k.stopped.Load()
		k.record(err, killed, time.Since(began))
		close(p.ended)
		if !killed {
			k.supervise(life, p, err)
		}
	}()
	return p, nil
}

// sample records the phases of the command until ctx ends.
func (k *command) sample(ctx context.Context) {
	wait.Until(ctx, sampleEvery, func() bool {
		state := k.state()
		now := k.cluster.options.Now()

		k.mu.Lock()
		defer k.mu.Unlock()
		last := len(k.phases) - 1
		if last >= 0 {
			k.phases[last].Ended = now
		}
		if last < 0 || k.phases[last].State != state {
			k.phases = append(k.phases, judge.Phase{State: state, Began: now, Ended: now})
		}
		return false
	})
}

// record notes how a process has ended.
func (k *command) record(err error, killed bool, lifetime time.Duration) {
	k.result.Starts++
	loadFinished := err == nil && k.Name == loadName
	k.result.Ran = k.result.Ran || lifetime >= startTime || loadFinished

	switch {
	case killed:
	case err == nil:
		k.result.Exit = judge.Success
	default:
		k.result.Exit = err.Error()
		k.failures.Add(1)
	}
}

// supervise starts the command again if its process has failed, unless a fault kills the program first.
func (k *command) supervise(life context.Context, p *process, failure error) {
	if !wait.Sleep(life, restartWait) {
		return
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case k.process != p || k.Name == checkName || k.stopped.Load():
	case failure == nil:
		k.app.notef("%s has finished", k.Name)
	default:
		k.app.notef("%s starts again after %v: %s", k.Name, failure, k.lastLine())
		if err := k.start(); err != nil {
			k.app.notef("%v", err)
		}
	}
}

// output returns the end of what the command has printed.
func (k *command) output() string {
	f, err := os.Open(k.logFile())
	if err != nil {
		return "" // it has never started
	}
	defer f.Close()
	return tail(f)
}

// tail returns the end of a file with the output of a command.
func tail(f *os.File) string {
	size, _ := f.Seek(0, io.SeekEnd)
	end, _ := io.ReadAll(io.NewSectionReader(f, max(size-outputBytes, 0), outputBytes))
	return strings.ToValidUTF8(strings.TrimSpace(string(end)), "")
}

func (k *command) lastLine() string {
	output := k.output()
	return output[strings.LastIndex(output, "\n")+1:]
}

// AwaitWork waits for the application's first input. Earlier faults would prove nothing about it. One command is enough
// for that, so AwaitWork also gives the others time to connect.
func (a *RunningApplication) AwaitWork(ctx context.Context) error {
	for {
		missing := a.inputSince(ctx, 0).MissingInput()
		if missing == "" {
			a.awaitConnections(ctx)

			// The input so far has met no fault. Waiting for the connections may have used up ctx.
			return a.countFromNow(context.WithoutCancel(ctx))
		}

		timedOut := !wait.Sleep(ctx, sampleEvery)
		for _, k := range a.commands {
			if failures := k.failures.Load(); failures >= maxFailures || (timedOut && failures > 0) {
				return fmt.Errorf("%s, and %s has failed: %s", missing, k.Name, k.lastLine())
			}
		}
		if timedOut {
			return fmt.Errorf("%s within --settle, so the run couldn't pass. %s", missing, judge.InputRemedy)
		}
	}
}

// awaitConnections waits until each program that faults can hit has connected to the cluster, or keeps failing. If ctx
// ends first, the run goes on, because it may have only faults of nodes.
func (a *RunningApplication) awaitConnections(ctx context.Context) {
	for _, k := range a.programs() {
		done := func() bool { return k.connected() || k.failures.Load() >= maxFailures }
		if !done() {
			a.notef("waiting for a process of %s to connect to the cluster", k.Name)
			wait.Until(ctx, connectionPoll, done)
		}
	}
}

// StopLoad sends SIGTERM to the load, and waits for it. If ctx ends first, it kills the load.
func (a *RunningApplication) StopLoad(ctx context.Context) {
	if k := a.command(loadName); k != nil {
		k.stop(ctx)
	}
}

// stop ends the command for good. It sends SIGTERM and waits, but kills the command if ctx ends first.
func (k *command) stop(ctx context.Context) {
	k.stopped.Store(true)
	if p := k.running(); p != nil {
		p.signal(syscall.SIGTERM)
		wait.For(ctx, p.ended)
	}
	k.Kill()
}

// AwaitGroups waits until no consumer group has unhandled messages.
func (a *RunningApplication) AwaitGroups(ctx context.Context) error {
	return admin.Eventually(ctx, func() error {
		for g, err := range a.cluster.Client.Groups(ctx, client.DescribeOptions{Lag: true}) {
			if err != nil {
				return err
			}
			if g.Lag == nil {
				return fmt.Errorf("the lag of the group %s is unknown: %v", g.Name, g.LagError)
			}
			if g.Lag.Messages.High > 0 {
				return fmt.Errorf("the group %s has up to %d unhandled messages", g.Name, g.Lag.Messages.High)
			}
		}
		return nil
	})
}

// Check runs the check until ctx ends, and then ends the application. Input counts from the time firstFault.
func (a *RunningApplication) Check(ctx context.Context, firstFault time.Duration) (*judge.Application, error) {
	for _, k := range a.programs() {
		k.sampleInputs(ctx)
	}
	out := a.inputSince(ctx, firstFault)

	check := a.command(checkName)
	if err := check.Start(); err != nil {
		return nil, err
	}
	if p := check.running(); p != nil {
		wait.For(ctx, p.ended)
	}

	// SIGTERM comes first, because a client such as "docker run" passes it on to a worker that the tool can't kill.
	stopping, cancel := context.WithTimeout(ctx, stopWait)
	defer cancel()
	wait.All(func(f func()) { go f() }, len(a.commands), func(i int) { a.commands[i].stop(stopping) })

	for _, k := range a.commands {
		k.result.Output = k.output()
		k.result.Subscribed = k.inputs.subscribedSince(firstFault)
		k.result.Received = k.inputs.since(firstFault)

		k.mu.Lock()
		k.result.Phases = slices.Clone(k.phases)
		k.mu.Unlock()

		if k == check {
			out.Check = k.result
		} else {
			out.Commands = append(out.Commands, k.result)
		}
	}
	return out, nil
}

// inputSince returns evidence that has only the fields Topics and Inputs.
func (a *RunningApplication) inputSince(ctx context.Context, start time.Duration) *judge.Application {
	topics, _ := a.countTopics(ctx) // 0 after an error, which can't make the run pass
	evidence := &judge.Application{Topics: topics}
	for _, k := range a.programs() {
		evidence.Inputs += k.inputs.since(start)
	}
	return evidence
}

// countFromNow makes countTopics ignore the messages that exist now.
func (a *RunningApplication) countFromNow(ctx context.Context) error {
	status, err := clientadmin.New(a.cluster.Client).Status(ctx, "")
	a.before = status.GetLastSeq()
	return err
}

// countTopics returns how many topics have new messages, apart from the tool's and Chorale's own topics.
func (a *RunningApplication) countTopics(ctx context.Context) (n int, _ error) {
	root := a.cluster.options.Root
	for t, err := range a.cluster.Client.Topics(ctx) {
		if err != nil {
			return 0, err
		}
		if t.LastSeq > a.before && !strings.HasPrefix(t.Name, root+"/") && !strings.HasPrefix(t.Name, "_") {
			n++
		}
	}
	return n, nil
}
