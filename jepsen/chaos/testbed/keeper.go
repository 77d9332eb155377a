//go:build linux

package testbed

import (
	"bufio"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"chorale/internal/wait"

	"golang.org/x/sys/unix"
)

// runKeeper is the helper process that runs one command of an application, and passes the tool's signals on to all the
// processes of that command. Its arguments are the command's name and its line. Each byte of its input is the number
// of a signal, and the end of its input kills the command. It returns the command's exit code.
//
// Signals to a process group would miss the worker in "timeout 60 worker" or "setsid worker", and a mark in the
// environment would be lost by "env -i worker". But the keeper is a subreaper: Linux makes it the parent of each orphan
// below it. So even a daemon that has forked twice remains its descendant.
func runKeeper(args []string) int {
	name, line := args[0], args[1]
	shell := exec.Command("sh", "-c", line)
	shell.Stdout, shell.Stderr = os.Stdout, os.Stderr
	shell.SysProcAttr = ownGroup() // "kill 0" in the command must not hit the keeper

	// Like all children of the tool, the keeper starts with the setting to die with it.
	err := cmp.Or(unix.Prctl(unix.PR_SET_PDEATHSIG, 0, 0, 0, 0), unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
	if err == nil {
		err = shell.Start()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return cannotRun
	}

	code := make(chan int, 2)
	allEnded := make(chan struct{})
	go func() {
		defer close(allEnded)
		reapAll(shell.Process.Pid, name != checkName, code)
	}()
	go func() {
		for input := bufio.NewReader(os.Stdin); ; {
			number, err := input.ReadByte()
			if err != nil {
				code <- signaled + int(syscall.SIGKILL)
				return
			}
			signalDescendants(os.Getpid(), syscall.Signal(number))
		}
	}()

	defer killDescendants(allEnded)
	return <-code
}

// killWait limits the wait for killed processes. One that hangs in the kernel, or belongs to another user, never ends.
const killWait = 10 * time.Second

// killDescendants kills the descendants of this process, and waits until allEnded is closed.
func killDescendants(allEnded <-chan struct{}) {
	for deadline := time.Now().Add(killWait); !wait.Closed(allEnded) && time.Now().Before(deadline); {
		signalDescendants(os.Getpid(), syscall.SIGKILL)
		select {
		case <-allEnded:
		case <-time.After(100 * time.Millisecond): // the search misses a process whose parent ends meanwhile
		}
	}
}

// The exit codes of shells.
const (
	cannotRun  = 126
	signaled   = 128 // plus the number of the signal
	terminated = signaled + int(syscall.SIGTERM)
)

func exitCode(status syscall.WaitStatus) int {
	if status.Signaled() {
		return signaled + int(status.Signal())
	}
	return status.ExitStatus()
}

// reapAll waits for all children of this process. It sends one exit code, as soon as the command has ended.
//
// A command ends with its shell, unless daemons is true and the shell has succeeded or got SIGTERM. The shell may then
// have left a daemon, or a process that still handles that signal. So the last process to end decides, unless SIGTERM
// has ended it: a script that ends with "kill $helper" hasn't failed.
func reapAll(shell int, daemons bool, ended chan<- int) {
	code, sent := 0, false
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case err == syscall.EINTR:
			continue
		case err != nil: // no child is left
			if !sent {
				ended <- code
			}
			return
		case pid == shell || exitCode(status) != terminated:
			code = exitCode(status)
		}

		goesOn := daemons && (code == 0 || code == terminated)
		if pid == shell && !goesOn && !sent {
			ended <- code
			sent = true
		}
	}
}
