//go:build linux

package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/wallclock"
	"chorale/jepsen/check/judge"
	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

// Node is a node of the cluster. It is safe for concurrent use, so faults can overlap: each call of Kill,
// Stop or PowerOff needs its own call of Start, and the node runs again after the last one. Pause and
// Resume pair up in the same way.
//
// In an attached cluster, which the tool hasn't started, the user's shell commands (hooks) replace the signals. Faults
// must not overlap there, because a hook such as "docker unpause" fails if the node has restarted meanwhile.
type Node struct {
	Name string // the machine's name, and the node's first ID

	cluster *Cluster
	client  *client.Client
	host    *netns.Host // nil without namespaces
	// mayRefuse is true if a fault has given the node a reason to refuse its data directory. Edit resets it.
	mayRefuse atomic.Bool

	mu     sync.Mutex // guards the fields below
	proc   *procs.Node
	disk   *faultfs.Disk // nil while it isn't mounted
	newID  string        // replaces Name as the ID after ChangeID
	hidden string        // the address of the API after Cluster.Hide
	closed bool
	undo   func() error // in an attached cluster, it runs the hook that ends the current fault

	// The numbers of active faults. An effect lasts until its number is 0 again.
	downs       int // they keep the process down
	pauses      int // they freeze it, even after a restart
	fatalFaults int // they allow it to exit
	nameFaults  int // they break its name server

	// The current process.
	mayExit bool  // it stays true after the fault, because the exit can come later
	logged  int64 // the size of the log when it started

	// The whole run.
	exits  int      // how often a process has ended by itself
	edited []string // the data files that the directory had after a call of Edit
}

// ID returns the ID under which the cluster knows the node.
func (n *Node) ID() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return cmp.Or(n.newID, n.Name)
}

// Dir returns the path of the data directory. Use Edit to access it.
func (n *Node) Dir() string { return n.proc.Dir }

// PID returns the ID of the node's process, or 0 while it is down.
func (n *Node) PID() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.proc.Running() {
		return 0
	}
	return n.proc.PID()
}

// HTTP returns the node's HTTP address.
func (n *Node) HTTP() string { return n.proc.HTTP }

// Kill sends SIGKILL.
func (n *Node) Kill() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.down("kill")
}

// Stop sends SIGTERM, and waits until the node has stopped.
func (n *Node) Stop() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.down("stop")
}

// down ends the process with the hook kill or stop, or with the corresponding signal.
func (n *Node) down(how string) (err error) {
	n.downs++
	switch n.reap(); {
	case n.cluster.attached():
		n.undo, err = n.cluster.config.Attach.inject(how, "start", n, nil)
	case !n.proc.Running():
	case how == "stop":
		n.proc.Stop()
		if text, panicked := n.lastWords(); panicked {
			n.recordExit(text, false)
		}
	default:
		_ = n.proc.Kill() // it may just have exited
	}
	return err
}

// PowerOff kills the node, and lets its disk lose unsynced changes.
func (n *Node) PowerOff(loss faultfs.Loss, rng *rand.Rand) (unsynced faultfs.Unsynced, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := n.down("kill"); err != nil {
		return unsynced, err
	}
	return n.unmount(loss, rng)
}

func (n *Node) unmount(loss faultfs.Loss, rng *rand.Rand) (unsynced faultfs.Unsynced, err error) {
	if n.disk != nil {
		unsynced, err = n.disk.PowerOff(loss, rng)
		n.disk = nil
	}
	return unsynced, err
}

// Start undoes Kill, Stop or PowerOff.
func (n *Node) Start() error {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.downs--
	if n.downs > 0 {
		return nil
	}

	if n.cluster.attached() {
		return n.undo()
	}
	if n.proc.Running() { // after a drain that has failed
		return nil
	}
	return n.start()
}

func (n *Node) start() (err error) {
	if n.disk == nil && n.cluster.options.FUSE {
		n.disk, err = faultfs.Mount(n.proc.Dir)
	}
	if err != nil {
		return err
	}

	if info, err := os.Stat(n.proc.LogFile); err == nil {
		n.logged = info.Size()
	}
	n.mayExit = n.fatalFaults > 0
	if err := n.proc.Start(); err != nil || n.pauses == 0 {
		return err
	}
	return n.proc.Signal(syscall.SIGSTOP)
}

// Pause sends SIGSTOP.
func (n *Node) Pause() error { return n.pause(1, syscall.SIGSTOP) }

// Resume undoes Pause.
func (n *Node) Resume() error { return n.pause(-1, syscall.SIGCONT) }

func (n *Node) pause(by int, s syscall.Signal) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	before := n.pauses
	switch n.pauses += by; {
	case before != 0 && n.pauses != 0, n.downs > 0: // another fault keeps it paused, or down
	case n.cluster.attached() && by > 0:
		n.undo, err = n.cluster.config.Attach.inject("pause", "resume", n, nil)
	case n.cluster.attached():
		err = n.undo()
	case n.proc.Running():
		_ = n.proc.Signal(s) // it may just have exited
	}
	return err
}

// AllowExit allows the node to exit, though not to panic. This applies to the current process, and to each process that
// starts before the returned function is called.
func (n *Node) AllowExit() (end func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.fatalFaults++
	n.mayExit = true
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.fatalFaults--
	}
}

// forbidExit undoes the effect of AllowExit on the current process. Call it after the function that AllowExit has
// returned.
func (n *Node) forbidExit() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reap()
	n.mayExit = n.fatalFaults > 0
}

// Disk adds a rule that makes calls to the node's disk fail or hang. hit is closed at the first such call, and remove
// returns their number. A reboot removes the rule. Disk has no effect if the machine is off.
func (n *Node) Disk(r faultfs.Rule) (hit <-chan struct{}, remove func() int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.disk == nil {
		return nil, func() int { return 0 }
	}
	return n.disk.Add(&r)
}

// Edit calls edit with the data directory of a node that is down.
// It first unmounts the faulty disk without any loss, because the tool could deadlock on a mount that it serves itself.
// It remembers the data files, so that the final inspection doesn't blame their damage on the node.
func (n *Node) Edit(edit func(dir string) error) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, err := n.unmount(faultfs.Keep, nil); err != nil {
		return err
	}

	n.mayRefuse.Store(false)
	err := edit(n.proc.Dir)

	files, _ := fs.Glob(os.DirFS(n.proc.Dir), "*/*.seg") // the pattern is valid
	for _, name := range files {
		n.edited = append(n.edited, path.Base(name))
	}
	return err
}

// wasEdited reports whether a fault may have damaged a data file.
func (n *Node) wasEdited(file string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.edited, file)
}

// UseOther chooses the binary for the next start.
func (n *Node) UseOther(other bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.proc.Binary = n.cluster.config.Binary
	if other {
		n.proc.Binary = n.cluster.config.Other
	}
}

// ShiftClock sets the difference between the wall clock of the node's process and the real time, in whole seconds. A
// new process has the real time again.
func (n *Node) ShiftClock(offset time.Duration) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reap()
	if !n.proc.Running() {
		return nil
	}
	return wallclock.Shift(n.proc.PID(), offset)
}

// Log returns what the node has logged. An attached node has no log.
func (n *Node) Log() string {
	b, _ := n.proc.Log()
	return string(b)
}

// HasLogged reports whether the node's most recent process has logged the text.
func (n *Node) HasLogged(text string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return strings.Contains(n.latestLog()+"\n", text)
}

// supervise restarts the node at once, whatever has ended it, unless a fault keeps it down. Like systemd, Compose and
// Kubernetes, it doesn't reboot the machine or change a setting. It returns when the node is closed.
func (n *Node) supervise(ctx context.Context) {
	wait.Until(ctx, sampleEvery, func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.reap()
		if !n.proc.Running() && n.downs == 0 {
			if err := n.start(); err != nil {
				n.recordExit(err.Error(), false)
			}
		}
		return n.closed
	})
}

// reap checks whether the process has exited by itself, and records such an exit. A node may exit to ask for a restart.
// The caller holds n.mu.
func (n *Node) reap() {
	if !n.proc.Running() {
		return
	}
	select {
	case <-n.proc.Exited():
		_ = n.proc.Kill() // only waits
		text, panicked := n.lastWords()
		asked := strings.Contains(n.latestLog(), "restart the node to repair its raft log")
		n.recordExit(text, (n.mayExit || asked) && !panicked)
	default:
	}
}

var panicLine = regexp.MustCompile(`(?m)^(panic: |fatal error: |unexpected fault).*`)

// latestLog returns what the node's most recent process has logged.
func (n *Node) latestLog() string {
	log := n.Log()
	return strings.TrimSpace(log[min(n.logged, int64(len(log))):])
}

// lastWords returns the log line that says why the node's most recent process exited.
func (n *Node) lastWords() (text string, panicked bool) {
	log := n.latestLog()
	if line := panicLine.FindString(log); line != "" {
		return line, true
	}
	return log[strings.LastIndex(log, "\n")+1:], false
}

func (n *Node) recordExit(text string, allowed bool) {
	n.exits++
	n.cluster.recordExit(fmt.Sprintf("%s exited: %s", n.Name, text), allowed)
}

func (c *Cluster) recordExit(text string, allowed bool) {
	exit := judge.Exit{Note: history.Note{At: c.options.Now(), Text: text}, Allowed: allowed}
	c.mu.Lock()
	c.exits = append(c.exits, exit)
	c.mu.Unlock()
	if !allowed {
		c.options.Crashed(exit.Text)
	}
}

func (n *Node) close() (err error) {
	if n.client != nil {
		n.client.Close()
	}
	if !n.cluster.attached() {
		// An empty edit unmounts the disk.
		err = errors.Join(n.Kill(), n.Edit(func(string) error { return nil }))
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	return err
}
