package netns

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"

	"github.com/vishvananda/netlink"
)

// Enter's child process exits with this code if it can't create a network in its namespace.
const unable = 125

// Enter runs the program again as a child process in new network and mount namespaces, with the same arguments. In the
// parent, it returns the child's exit code and true. In the child, it returns false. It also returns false
// if the system doesn't allow namespaces; Missing then returns the reason. Call Enter before anything else,
// from the main goroutine.
//
// In its own namespaces, the child can create devices and mounts without affecting the machine, and leaves none behind.
// It recognizes itself by an environment variable.
func Enter() (code int, ran bool) {
	if os.Getenv(variable) != "" {
		probe()
		return 0, false
	}

	runtime.LockOSThread() // the child is killed when the thread that started it ends
	defer runtime.UnlockOSThread()
	for _, flags := range namespaces() {
		err := runChild(restarted(flags))
		var exit *exec.ExitError
		switch {
		case err == nil:
			return 0, true
		case errors.As(err, &exit) && exit.ExitCode() != unable:
			return max(exit.ExitCode(), 1), true // -1 after a signal
		}
		missing = fmt.Errorf("create a network namespace: %w", explain(err))
	}
	return 0, false
}

// explain says why the system has refused a namespace, and what to do.
func explain(err error) error {
	if errors.Is(err, syscall.ENOSPC) { // its own text suggests a full disk
		err = errors.New("the sysctl limit user.max_user_namespaces or user.max_net_namespaces is reached")
	}
	return fmt.Errorf("%w: run as root, or allow user namespaces", err)
}

// StopSignals returns the signals that ask a program to end. SIGHUP isn't among them under nohup.
func StopSignals() []os.Signal {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signals
}

// runChild runs cmd and passes the StopSignals on to it. It doesn't pass on SIGINT, because a terminal sends
// Ctrl-C to the child too.
func runChild(cmd *exec.Cmd) error {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, StopSignals()...)
	defer close(signals)
	defer signal.Stop(signals)

	if err := cmd.Start(); err != nil {
		return err
	}

	go func() {
		for s := range signals {
			if s != os.Interrupt {
				_ = cmd.Process.Signal(s) // it may have exited
			}
		}
	}()
	return cmd.Wait()
}

// namespaces returns the sets of namespaces to try. Root doesn't need a user namespace, and may not be
// allowed to create one.
func namespaces() []uintptr {
	out := []uintptr{syscall.CLONE_NEWNET | syscall.CLONE_NEWUSER}
	if os.Geteuid() == 0 {
		out = []uintptr{syscall.CLONE_NEWNET, out[0]}
	}
	return out
}

// restarted returns a command that runs this program again in new namespaces.
func restarted(flags uintptr) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), variable+"=1")
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr

	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: flags, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL,
	}
	if flags&syscall.CLONE_NEWUSER != 0 {
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	return cmd
}

// probe enables the loopback device and creates a small trial network. It exits the process if either step fails.
func probe() {
	fatal := func(why ...any) {
		fmt.Fprintln(os.Stderr, "in a network namespace:", fmt.Sprint(why...))
		os.Exit(unable)
	}
	if err := loopback(); err != nil {
		fatal(err)
	}

	n := New(fatal)
	defer n.Close()
	n.Host()
}

// loopback enables the loopback device, which is off in a new namespace.
func loopback() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("the loopback device: %w", err)
	}
	if err := netlink.LinkSetUp(lo); err != nil {
		return fmt.Errorf("enable the loopback device: %w", err)
	}
	return nil
}
